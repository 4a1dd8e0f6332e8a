//! The state of a receiver between two receives.

use std::task::{Context, Poll, Waker};

/// The number of items after which a task yields, as it does with a [`Watcher`](crate::Watcher).
const ITEMS_PER_TURN: u16 = 256;

/// The state of a receiver between two receives.
#[derive(Debug)]
pub struct ReceiveState {
    /// The stream has yielded its last item.
    pub terminated: bool,
    /// The waker of the last poll, if that had no item. Otherwise one that does nothing.
    pub waiting: Waker,
    /// The number of items that a task has received since it last waited or yielded.
    in_a_row: u16,
}

impl Default for ReceiveState {
    fn default() -> Self {
        Self {
            terminated: false,
            waiting: Waker::noop().clone(),
            in_a_row: 0,
        }
    }
}

impl ReceiveState {
    /// Records the outcome of a poll.
    pub fn polled(&mut self, cx: &Context<'_>, is_ready: bool) {
        if is_ready {
            self.waiting.clone_from(Waker::noop());
        } else {
            self.waiting.clone_from(cx.waker());
            self.in_a_row = 0;
        }
    }

    /// Counts a receive of a task. Pending, with the task woken, if it must yield first.
    pub fn poll_turn(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.in_a_row < ITEMS_PER_TURN {
            self.in_a_row += 1;
            return Poll::Ready(());
        }
        self.in_a_row = 0;
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}
