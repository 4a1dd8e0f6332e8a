//! The order of states and changes, for every receiver that starts with a state.

use std::task::{Context, Poll, ready};

use crate::receives::{EVENTS_PER_POLL, next_poll_reads_history};
use crate::{Bookmark, EndReason, Event, Lagged, RecvError, Revision, Watcher};

/// The next thing that a receiver must deliver.
#[derive(Debug)]
pub enum Next {
    /// A state at this revision or a later one. Report the outcome to [`AfterState`].
    State(Revision),
    /// A change of the last state.
    Change(Event),
}

/// Skips the events that the last state contains, and asks for a new state after a lag.
#[derive(Debug)]
pub struct AfterState {
    watcher: Watcher,
    /// The revision of the last state.
    state_revision: Revision,
    /// The last state may contain commits up to this revision, although its own revision is lower.
    pub(crate) may_contain_up_to: Revision,
    /// The lowest revision of a state that must precede any further event.
    needed: Option<Revision>,
    /// The bookmark while the consumer lacks a state. The watcher's own has moved on.
    held: Option<Bookmark>,
    /// Set if the watcher has ended, and the needed state cannot be read.
    ended: Option<EndReason>,
}

impl AfterState {
    /// Starts with a state.
    #[must_use]
    pub fn new(watcher: Watcher) -> Self {
        let mut new = Self::resuming(watcher);
        new.needed = Some(new.state_revision);
        new.held = Some(Self::invalid_bookmark(new.watcher.bookmark().epoch));
        new
    }

    /// Starts with changes: the consumer has the state before the watcher's start.
    #[must_use]
    pub fn resuming(watcher: Watcher) -> Self {
        Self {
            state_revision: watcher.start_revision() - 1,
            may_contain_up_to: 0,
            watcher,
            needed: None,
            held: None,
            ended: None,
        }
    }

    /// A bookmark that the hub of this epoch and its successors refuse.
    #[must_use]
    pub fn invalid_bookmark(epoch: u64) -> Bookmark {
        let (epoch, revision) = (!epoch, 0);
        Bookmark { epoch, revision }
    }

    /// Polls for the next thing to deliver.
    ///
    /// # Errors
    /// The reason for which the watcher has ended.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Next, EndReason>> {
        if let Some(reason) = self.ended {
            return Poll::Ready(Err(reason));
        }
        for _ in 0..EVENTS_PER_POLL {
            if let Some(revision) = self.needed {
                return Poll::Ready(Ok(Next::State(revision)));
            }
            match ready!(self.watcher.poll_recv(cx)) {
                Ok(event) if event.revision() <= self.state_revision => {}
                Ok(event) => return Poll::Ready(Ok(Next::Change(event))),
                Err(RecvError::Lagged(lagged)) => self.handle_lag(lagged),
                Err(RecvError::Closed(reason)) => return Poll::Ready(Err(reason)),
            }
            if next_poll_reads_history(&self.watcher) {
                break;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn handle_lag(&mut self, lagged: Lagged) {
        // The lowest revision of a state that needs no event of the lag.
        let known = lagged.last + u64::from(lagged.heals);
        let is_healed =
            lagged.heals && self.state_revision.max(self.may_contain_up_to) < lagged.first;
        if known > self.state_revision && !is_healed {
            self.needs_state(lagged.first - 1, known);
        }
    }

    /// Asks for a state at `revision` or later, because changes after `received` cannot be delivered.
    pub fn needs_state(&mut self, received: Revision, revision: Revision) {
        let epoch = self.watcher.bookmark().epoch;
        self.needed = Some(revision);
        let revision = received.max(self.state_revision);
        self.held.get_or_insert(Bookmark { epoch, revision });
    }

    /// Records that the consumer gets the state at this revision.
    pub fn delivered(&mut self, revision: Revision) {
        self.skipped(revision);
        self.held = None;
    }

    /// Records that the consumer gets an error instead of the state at this revision. Its changes follow, but
    /// the bookmark stays.
    pub fn skipped(&mut self, revision: Revision) {
        self.state_revision = revision;
        self.needed = None;
    }

    /// Records that the state could not be read. The next poll asks for it again, unless the watcher has ended.
    pub fn failed(&mut self) {
        self.ended = self.watcher.end_reason();
    }

    /// The position up to which the consumer has everything.
    #[must_use]
    pub fn bookmark(&self) -> Bookmark {
        self.held.unwrap_or_else(|| {
            let Bookmark { epoch, revision } = self.watcher.bookmark();
            let revision = revision.max(self.state_revision);
            Bookmark { epoch, revision }
        })
    }

    /// The watcher.
    pub fn get_ref(&self) -> &Watcher {
        &self.watcher
    }

    /// The watcher. Receiving from it would bypass the state.
    pub fn get_mut(&mut self) -> &mut Watcher {
        &mut self.watcher
    }
}
