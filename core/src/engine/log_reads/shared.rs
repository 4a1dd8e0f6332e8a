//! The state that the watchers of one engine share while they read the store's log.

use std::sync::atomic::AtomicBool;

use super::crowd::Crowd;
use super::gathering::Gathering;
use super::recent::RecentSteps;
use super::step::{Step, Wanted};
use super::tickets::Tickets;
use crate::change::Revision;
use crate::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct LogReads {
    pub(super) recent: Mutex<RecentSteps>,
    pub(super) crowd: Mutex<Crowd>,
    pub(super) tickets: Tickets,
    /// Whether the last read found the log unavailable. An outage is logged once.
    pub(super) is_unavailable: AtomicBool,
    /// Whether a job has returned this state to its caller.
    pub(super) lingers: AtomicBool,
}

impl LogReads {
    pub(super) fn find(&self, wanted: &Wanted) -> Option<Step> {
        self.recent.lock().find(wanted)
    }

    /// Like [`find`](Self::find), but joins the steps in which the watcher has few events.
    pub(super) fn gather(&self, wanted: Wanted) -> Option<Step> {
        let mut gathering = Gathering::new(wanted);
        while let Some(step) = self.find(&gathering.wanted) {
            if let Some(complete) = gathering.add(&step) {
                return Some(complete);
            }
        }
        gathering.finish()
    }

    /// Keeps a step that was requested up to `to`. Returns it, or the same step from another thread.
    pub(super) fn keep(&self, wanted: &Wanted, step: Step, to: Revision) -> Step {
        let selectors = self.crowd.lock().measure(&step, to);
        let mut recent = self.recent.lock();
        let found = recent.find(wanted);
        let evicted = found.is_none().then(|| recent.insert(&step, selectors));
        // The store's bytes may run user code when they are dropped.
        drop(recent);
        drop(evicted);
        found.unwrap_or(step)
    }
}
