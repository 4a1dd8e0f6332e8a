//! A value whose changes threads and tasks can wait for.

use std::future::poll_fn;
use std::mem;

use kvwatch_core::{WakerList, wake_tasks};
use parking_lot::Mutex;

/// A value whose changes threads and tasks can wait for.
///
/// The closures run under a lock, so they must neither run nor drop anything of the user's.
pub(super) struct Observed<T> {
    value: Mutex<T>,
    waiters: WakerList,
}

impl<T> Observed<T> {
    pub(super) fn new(value: T) -> Self {
        Self {
            value: Mutex::new(value),
            waiters: WakerList::default(),
        }
    }

    pub(super) fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.value.lock())
    }

    /// Replaces one field, and wakes every waiter.
    pub(super) fn set<F>(&self, field: impl FnOnce(&mut T) -> &mut F, value: F) {
        let old = mem::replace(field(&mut self.value.lock()), value);
        self.notify();
        drop(old);
    }

    /// Wakes every waiter, so that it repeats its check.
    pub(super) fn notify(&self) {
        wake_tasks(self.waiters.take_all());
    }

    /// Waits until `check` returns something.
    pub(super) async fn wait<R>(&self, check: impl Fn(&T) -> Option<R>) -> R {
        let listener = self.waiters.listen(0);
        poll_fn(|cx| listener.poll(cx.waker(), |_| self.read(&check))).await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn cancelled_wait_leaves_no_waker() {
        let observed = Observed::new(None::<u8>);
        assert_eq!(observed.wait(|it| *it).now_or_never(), None);
        assert_eq!(observed.waiters.take_all().count(), 0);
    }
}
