//! Collects the JSON text of a streamed response, so that it becomes one HTTP chunk.
//!
//! etcd sends one chunk per response, and clients such as etcd3gw parse each chunk by itself. A line stays in
//! memory until its client has read it, so long lines share a budget. Beyond it they go out in pieces.

use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The bytes that a line may have without a share of the budget.
const ALWAYS_WHOLE: usize = 64 * 1024;

/// The bytes of the long lines of all streams.
#[derive(Clone, Debug)]
pub(super) struct LineBudget(Arc<Semaphore>);

impl LineBudget {
    pub(super) fn new(bytes: usize) -> Self {
        Self(Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS))))
    }
}

/// The text of a line that was not sent yet.
#[derive(Debug, Default)]
pub(super) struct Line {
    text: Vec<u8>,
    share: Option<OwnedSemaphorePermit>,
}

impl Line {
    pub(super) fn push(&mut self, text: String) {
        if self.text.is_empty() {
            self.text = text.into_bytes();
        } else {
            self.text.reserve_exact(text.len());
            self.text.extend_from_slice(text.as_bytes());
        }
    }

    /// Makes space for `more` bytes. Returns `false` if the budget is used up.
    pub(super) fn reserve(&mut self, more: usize, budget: &LineBudget) -> bool {
        let needed = self.text.len() + more;
        let held = self
            .share
            .as_ref()
            .map_or(0, OwnedSemaphorePermit::num_permits);
        if needed <= held.max(ALWAYS_WHOLE) {
            return true;
        }
        let capacity = needed + needed / 4;
        let share = u32::try_from(capacity - held).ok();
        let share = share.and_then(|more| Arc::clone(&budget.0).try_acquire_many_owned(more).ok());
        let Some(mut share) = share else {
            return false;
        };
        if let Some(held) = self.share.take() {
            share.merge(held);
        }
        self.share = Some(share);
        self.text.reserve_exact(capacity - self.text.len());
        true
    }

    /// Takes the text, which keeps its share until the connection drops it.
    pub(super) fn take(&mut self) -> Bytes {
        Bytes::from_owner(mem::take(self))
    }
}

impl AsRef<[u8]> for Line {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lines_hold_their_share_until_sent() {
        let budget = LineBudget::new(1_000_000);
        let (mut first, mut second) = (Line::default(), Line::default());
        assert!(first.reserve(700_000, &budget));
        let unsent = first.take();
        assert!(second.reserve(ALWAYS_WHOLE, &budget));
        assert!(!second.reserve(700_000, &budget));
        drop(unsent);
        assert!(second.reserve(700_000, &budget));
    }
}
