//! The work that a follower adds to, whatever the command does. That is each mode but `--slot`.

use std::cell::RefCell;
use std::ops::DerefMut;
use std::time::Instant;

use kvwatch::Batch;
use kvwatch::mirror::View;
use kvwatch::source::Source;
use tokio::sync::Notify;
use tokio::time::timeout_at;

use super::probe::{Link, Probe};
use super::work::{Feed, Work};
use crate::error::Error;
use crate::follow::{AT_START, Gap, Intake, Midway, Output, UNFINISHED};
use crate::source::Origin;

pub(super) trait FollowedWork: Work + Output {
    /// The time at which the command should start. `None` while nothing waits.
    fn due(&self) -> Option<Instant>;

    /// Continues where the last start of `--once` has ended. All lines have arrived, and no run has begun.
    fn resume(&mut self, _: &Midway) -> Result<(), Error> {
        Ok(())
    }
}

/// The runner's side of the work.
pub(super) struct Followed<'a> {
    pub(super) work: &'a RefCell<dyn FollowedWork>,
    pub(super) is_once: bool,
    /// `None` once `--once` has waited for it.
    pub(super) follower_ended: Option<&'a Notify>,
    pub(super) last_start: Midway,
}

impl Feed for Followed<'_> {
    type Work = dyn FollowedWork;

    async fn wait(&mut self) -> Result<bool, Error> {
        if self.is_once {
            // All work up to the present comes first, and then nothing needs to settle.
            if let Some(ended) = self.follower_ended.take() {
                ended.notified().await;
                self.work.borrow_mut().resume(&self.last_start)?;
            }
            return Ok(self.work.borrow().due().is_some());
        }
        let changed = self.work.borrow_mut().schedule().changed();
        loop {
            let due = self.work.borrow().due();
            match due {
                None => changed.notified().await,
                Some(due) if due > Instant::now() => {
                    _ = timeout_at(due.into(), changed.notified()).await;
                }
                Some(_) => return Ok(true),
            }
        }
    }

    fn work(&mut self) -> impl DerefMut<Target = Self::Work> {
        self.work.borrow_mut()
    }
}

/// The follower's side of the work, which also tells the probe.
pub(super) struct Inlet<'a> {
    pub(super) work: &'a RefCell<dyn FollowedWork>,
    pub(super) probe: &'a Probe,
    /// Whether the command expects each change. `--whole-state` and `--incremental` repair a gap by themselves.
    pub(super) counts_resets: bool,
}

impl Inlet<'_> {
    fn add<T>(&self, add: impl FnOnce(&mut dyn FollowedWork) -> T) -> T {
        let mut work = self.work.borrow_mut();
        let added = add(&mut *work);
        self.probe.note_waiting(work.rows());
        added
    }

    /// Counts a reset that replaces changes. A start with a state or without `--position` has missed none,
    /// and an unfinished state is only a retry.
    fn count_reset(&self, reason: &str) {
        if self.counts_resets && ![AT_START, UNFINISHED].contains(&reason) {
            self.probe.note_reset();
        }
    }
}

impl Output for Inlet<'_> {
    fn has_waiting(&self) -> bool {
        self.work.borrow().has_waiting()
    }

    fn note_watch(&mut self, source: &Source, origin: &Origin) {
        self.probe.note_link(Link::Source(source.clone()));
        self.work.borrow_mut().note_watch(source, origin);
    }

    fn reset(&mut self, reason: &str, gap: Gap) -> Result<(), Error> {
        self.count_reset(reason);
        self.add(|work| work.reset(reason, gap))
    }

    fn state(&mut self, reason: &str, view: &View, origin: &Origin) -> Result<(), Error> {
        self.count_reset(reason);
        self.add(|work| work.state(reason, view, origin))
    }

    fn changes(&mut self, batch: &Batch<'_>, origin: &Origin) -> Result<Intake, Error> {
        self.add(|work| work.changes(batch, origin))
    }
}
