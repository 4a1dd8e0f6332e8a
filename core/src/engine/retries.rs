//! Tasks that wait for an unavailable log. The dispatcher's thread is their timer.

use std::time::Instant;

use crate::sync::wait::{Waiter, Wakes};

/// The model checkers have no clock, so they do not know this lock.
#[derive(Debug, Default)]
pub(crate) struct Retries(parking_lot::Mutex<Option<(Instant, Wakes)>>);

impl Retries {
    /// Adds a task, to be woken at `due` or with those that wait already.
    pub(crate) fn add(&self, task: Waiter, due: Instant) {
        let mut retries = self.0.lock();
        let (_, wakes) = retries.get_or_insert_with(|| (due, Wakes::default()));
        wakes.push(Some(task));
    }

    /// Wakes the tasks if they are due. Otherwise returns when they will be.
    pub(crate) fn wake_due(&self) -> Option<Instant> {
        let due = self.0.lock().as_ref()?.0;
        if Instant::now() < due {
            return Some(due);
        }
        self.wake_all();
        None
    }

    pub(crate) fn wake_all(&self) {
        let retries = self.0.lock().take();
        drop(retries);
    }
}
