//! The state of some keys of a source and then their changes, across restores.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use super::mirror::SourceMirror;
use crate::mirror::{StateEvent, StateWatcher, WatchStateError};
use crate::receives::{AfterState, ReceiveState};
use crate::{Bookmark, EndReason, Mirror, RecvError, Selector, WatchError, Watcher};

/// Delivers the state of some keys of a source, and then each change in order: from [`SourceMirror::watch_state`].
///
/// It never reports a lag or a restore: the state comes again instead. It ends with the source, or with the mirror's
/// driver. A slow consumer has the same effects as for [`StateWatcher`].
#[must_use = "a watcher that is dropped is unregistered"]
pub struct SourceStateWatcher {
    mirrors: SourceMirror,
    selector: Selector,
    /// The mirror that was watched last.
    mirror: Option<Mirror>,
    phase: Phase,
    receives: ReceiveState,
}

enum Phase {
    Watching(Box<StateWatcher>),
    /// Waits for the mirror of the next hub, which is `None` if the driver has ended.
    Waiting(NextMirror),
    Ended(EndReason),
}

type NextMirror = AssertUnwindSafe<Pin<Box<dyn Future<Output = Option<Mirror>> + Send + Sync>>>;

impl SourceMirror {
    /// Watches the state of some of the mirrored keys, and then their changes. The watcher keeps the driver running.
    ///
    /// ```
    /// use kvwatch::mirror::StateEvent;
    /// use kvwatch::source::SourceMirror;
    ///
    /// fn print(mirror: &SourceMirror) -> Result<(), Box<dyn std::error::Error>> {
    ///     let mut events = mirror.watch_state("app/port")?;
    ///     loop {
    ///         match events.recv()? {
    ///             StateEvent::State(view) => println!("{:?}", view.get("app/port")),
    ///             StateEvent::Change(event) => println!("{:?}", event.value()),
    ///         }
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// As [`Mirror::watch_state`].
    pub fn watch_state(
        &self,
        selector: impl Into<Selector>,
    ) -> Result<SourceStateWatcher, WatchStateError> {
        let (wanted, mirrored) = (selector.into(), self.keys());
        if !mirrored.covers(&wanted) {
            let mirrored = mirrored.clone();
            return Err(WatchStateError::NotMirrored { wanted, mirrored });
        }
        let mut watcher = SourceStateWatcher {
            mirrors: self.clone(),
            selector: wanted,
            mirror: self.mirror(),
            phase: Phase::Ended(EndReason::Closed),
            receives: ReceiveState::default(),
        };
        watcher.phase = watcher.watch()?;
        Ok(watcher)
    }
}

impl SourceStateWatcher {
    fn watch(&self) -> Result<Phase, WatchStateError> {
        let events = (self.mirror.as_ref()).map(|mirror| mirror.watch_state(&self.selector));
        match events {
            None
            | Some(Err(WatchStateError::Watch(WatchError::Closed(EndReason::SourceReset)))) => {
                Ok(self.wait_for_next())
            }
            Some(events) => Ok(Phase::Watching(Box::new(events?))),
        }
    }

    fn wait_for_next(&self) -> Phase {
        let (mirrors, known) = (self.mirrors.clone(), self.mirror.clone());
        let next = async move { mirrors.mirror_after_async(known.as_ref()).await };
        Phase::Waiting(AssertUnwindSafe(Box::pin(next)))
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
                        self.mirror = Some(mirror);
                        self.watch().unwrap_or_else(refused)
                    }
                    None => Phase::Ended(self.hub_end()),
                },
                Phase::Ended(reason) => return Poll::Ready(Err(RecvError::Closed(*reason))),
            };
        }
    }

    /// The end of a watcher that gets no next mirror.
    fn hub_end(&self) -> EndReason {
        match self.mirror {
            Some(_) => EndReason::SourceReset,
            None => (self.mirrors.source().hub().end_reason()).unwrap_or(EndReason::Closed),
        }
    }

    fn watcher(&mut self) -> Option<&mut Watcher> {
        match &mut self.phase {
            Phase::Watching(events) => events.watcher(),
            Phase::Waiting(_) | Phase::Ended(_) => None,
        }
    }

    fn position(&self) -> Bookmark {
        match (&self.phase, &self.mirror) {
            (Phase::Watching(events), _) => events.bookmark(),
            (_, Some(mirror)) => AfterState::invalid_bookmark(mirror.hub().epoch()),
            (_, None) => AfterState::invalid_bookmark(self.mirrors.source().hub().epoch()),
        }
    }
}

/// Ends a watcher that the next hub has refused. The reset stays its last news.
fn refused(error: WatchStateError) -> Phase {
    tracing::warn!(%error, "the new hub refuses a state watcher");
    Phase::Ended(EndReason::SourceReset)
}

crate::impl_receives!(SourceStateWatcher, StateEvent);

impl fmt::Debug for SourceStateWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceStateWatcher")
            .field("selector", &self.selector)
            .field("mirror", &self.mirror)
            .finish_non_exhaustive()
    }
}
