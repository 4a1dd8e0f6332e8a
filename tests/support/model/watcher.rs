//! The model's view of one watcher.

use std::collections::VecDeque;
use std::task::{Context, Poll, Waker};

use kvwatch::{Change, EndReason, Lagged, Revision, TryRecvError, Watcher};

use super::history::ModelHistory;
use super::{ReceiveMode, WatchSpec};
use crate::record::{Item, Trace};
use crate::selector::passes;

/// A watcher, with what the model knows about it.
pub(super) struct ModelWatcher {
    pub(super) watcher: Watcher,
    pub(super) trace: Trace,
    pub(super) spec: WatchSpec,
    /// The number of queued events of each transaction. Kept for watchers that cancel only.
    pub(super) queued: VecDeque<usize>,
    /// Whether the watcher started in the past and may not have caught up yet.
    pub(super) catching_up: bool,
    /// The last revision at the watcher's last lag for evicted events.
    pub(super) head_at_lag: Revision,
    /// The last revision of that lag.
    pub(super) end_of_lag: Revision,
    /// The revision of the last read, or the end of the lag that has followed a stale one.
    pub(super) read: Revision,
    /// The highest revision at which the lag for that read may end, while that lag may still come.
    pub(super) stale_up_to: Option<Revision>,
    pub(super) ended: Option<EndReason>,
}

impl ModelWatcher {
    /// Notes a lag for evicted events, and returns the revision up to which the engine may extend it.
    pub(super) fn extended_end(
        &mut self,
        lagged: Lagged,
        history: &ModelHistory,
        head: Revision,
    ) -> Revision {
        let floor = history.floor;
        let written = head - self.head_at_lag;
        let passed = lagged.first - 1 - self.end_of_lag;
        let evicted = floor.saturating_sub(lagged.first);
        let cost = written.saturating_sub(passed).max(evicted);
        let end = (history.oldest_start(floor + 2 * cost) - 1).min(self.head_at_lag);
        self.head_at_lag = head;
        self.end_of_lag = lagged.last;
        end
    }

    pub(super) fn receive(&mut self, mode: ReceiveMode) -> Result<Item, TryRecvError> {
        // A receive takes the whole queue, so that a watcher that cancels has room again.
        if self.watcher_is_dry() {
            self.queued.clear();
        }
        match mode {
            ReceiveMode::Try => self
                .watcher
                .try_recv()
                .map(|event| Item::Event((&event).into())),
            ReceiveMode::Batch => {
                let batch = self.watcher.try_recv_batch();
                batch.map(|batch| Item::Batch(batch.iter().map(Into::into).collect()))
            }
            ReceiveMode::Poll => match self
                .watcher
                .poll_recv(&mut Context::from_waker(Waker::noop()))
            {
                Poll::Ready(received) => Ok(Item::Event((&received?).into())),
                // A step of catching up may return nothing although more follows.
                Poll::Pending => Ok(Item::Event((&self.watcher.try_recv()?).into())),
            },
        }
    }

    /// Whether every event taken out of the queue has been received.
    fn watcher_is_dry(&self) -> bool {
        self.watcher.len() == self.queued.iter().sum::<usize>()
    }

    /// Updates the expectations of a watcher that cancels.
    pub(super) fn expect(&mut self, revision: Revision, changes: &[Change]) {
        let wanted = |change: &&Change| {
            self.spec.selector.matches(change.key()) && passes(self.spec.filter, change)
        };
        let matching = changes.iter().filter(wanted).count();
        let concerned = self.spec.cancels && !self.catching_up && revision >= self.trace.start;
        if matching == 0 || !concerned || self.ended.is_some() {
            return;
        }
        let queued: usize = self.queued.iter().sum();
        if queued == 0 || queued + matching <= self.spec.capacity {
            self.queued.push_back(matching);
        } else {
            self.ended = Some(EndReason::Overflow);
        }
    }

    /// Compares the end of the watcher, which is defined at any time.
    pub(super) fn compare(&mut self) -> Result<(), String> {
        // The model does not see when a catch-up ends. From then on the watcher can overflow.
        if self.catching_up && self.spec.cancels {
            self.ended = self.watcher.end_reason();
        }
        if self.watcher.end_reason() != self.ended {
            return Err(format!(
                "{:?} ended with {:?}, and {:?} was due",
                self.spec,
                self.watcher.end_reason(),
                self.ended
            ));
        }
        Ok(())
    }

    /// The progress of a watcher that has received everything up to `last`.
    pub(super) fn final_progress(&self, last: Revision) -> Revision {
        last.max(self.trace.start - 1).max(self.read)
    }

    /// Checks a watcher without a queued event: it has received everything.
    pub(super) fn check_empty(&mut self, last: Revision) -> Result<(), String> {
        let progress = self.watcher.progress();
        self.trace.items.push(Item::Progress(progress));
        if progress == self.final_progress(last) {
            Ok(())
        } else {
            Err(format!("it is empty at {last} with progress {progress}"))
        }
    }
}
