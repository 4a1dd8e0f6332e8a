//! The state of some keys of etcd and then their changes, across resets.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use kvwatch::mirror::{StateEvent, StateWatcher, WatchStateError};
use kvwatch::receives::{AfterState, ReceiveState};
use kvwatch::{Bookmark, EndReason, Mirror, RecvError, Selector, WatchError};
use tokio::sync::watch;
use tokio::task::coop::unconstrained;

/// Delivers the state of some keys of etcd, then each change of them, in order: from
/// [`SourceMirror::watch_state`](super::SourceMirror::watch_state).
///
/// A slow consumer and dropping it have the same effects as for [`StateWatcher`]. It never reports a lag: the
/// state comes again instead. It ends once the source has ended, or the mirror's driver was dropped.
#[must_use = "a watcher that is dropped is unregistered"]
pub struct SourceStateWatcher {
    selector: Selector,
    phase: Phase,
    /// The epoch of the hub that was watched last.
    epoch: u64,
    mirrors: watch::Receiver<Mirror>,
    receives: ReceiveState,
}

enum Phase {
    Watching(Box<StateWatcher>),
    /// The hub was reset. Waits for the mirror of the next one, which is `None` if the driver was dropped.
    Waiting(NextMirror),
    Ended(EndReason),
}

type NextMirror = AssertUnwindSafe<Pin<Box<dyn Future<Output = Option<Mirror>> + Send + Sync>>>;

impl SourceStateWatcher {
    pub(super) fn new(
        mirrors: watch::Receiver<Mirror>,
        selector: Selector,
    ) -> Result<Self, WatchStateError> {
        let mirror = mirrors.borrow().clone();
        let mut watcher = Self {
            selector,
            phase: Phase::Ended(EndReason::Closed),
            epoch: mirror.hub().epoch(),
            mirrors,
            receives: ReceiveState::default(),
        };
        watcher.phase = watcher.watch(&mirror)?;
        Ok(watcher)
    }

    fn watch(&self, mirror: &Mirror) -> Result<Phase, WatchStateError> {
        match mirror.watch_state(&self.selector) {
            Err(WatchStateError::Watch(WatchError::Closed(EndReason::SourceReset))) => {
                Ok(self.wait_for_next())
            }
            events => Ok(Phase::Watching(Box::new(events?))),
        }
    }

    fn wait_for_next(&self) -> Phase {
        let (mut mirrors, epoch) = (self.mirrors.clone(), self.epoch);
        let next = async move {
            let next = mirrors.wait_for(|mirror| mirror.hub().epoch() != epoch);
            Some(next.await.ok()?.clone())
        };
        // Without tokio's budget, which a blocking receive would wait for in vain.
        Phase::Waiting(AssertUnwindSafe(Box::pin(unconstrained(next))))
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<StateEvent, RecvError>> {
        loop {
            self.phase = match &mut self.phase {
                Phase::Watching(events) => match ready!(events.poll_recv(cx)) {
                    Err(RecvError::Closed(EndReason::SourceReset)) => self.wait_for_next(),
                    received => return Poll::Ready(received),
                },
                Phase::Waiting(next) => match ready!(next.as_mut().poll(cx)) {
                    Some(mirror) => {
                        self.epoch = mirror.hub().epoch();
                        self.watch(&mirror).unwrap_or_else(refused)
                    }
                    None => Phase::Ended(EndReason::SourceReset),
                },
                Phase::Ended(reason) => return Poll::Ready(Err(RecvError::Closed(*reason))),
            };
        }
    }

    fn position(&self) -> Bookmark {
        match &self.phase {
            Phase::Watching(events) => events.bookmark(),
            Phase::Waiting(_) | Phase::Ended(_) => AfterState::refused(self.epoch),
        }
    }
}

/// Ends a watcher that the next hub has refused. The reset stays its last news.
fn refused(error: WatchStateError) -> Phase {
    tracing::warn!(%error, "the new hub refuses a state watcher");
    Phase::Ended(EndReason::SourceReset)
}

kvwatch::impl_receives!(SourceStateWatcher, StateEvent);

impl fmt::Debug for SourceStateWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceStateWatcher")
            .field("selector", &self.selector)
            .field("epoch", &self.epoch)
            .finish_non_exhaustive()
    }
}
