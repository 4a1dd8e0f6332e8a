//! The detection of a backlog from the bytes of the watch, for a source that gets no [proofs](super::proofs).
//!
//! Without progress responses, a cursor below etcd's revision says nothing, because only other keys may have changed.
//! A response that takes long to arrive does show that the source lacks changes. For example, 4 MB of missed events
//! need 40 s at 100 kB/s, and the source is behind from the first second on.

use std::future::{pending, poll_fn};
use std::task::Poll;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::silence::Silence;

/// A response that arrives for this long begins a backlog. A pause of this length between responses ends it.
const GRACE: Duration = Duration::from_secs(1);

/// Whether one watch is working through a backlog.
pub(super) struct Backlog {
    /// When the last response was complete. Later bytes belong to the next response.
    last_response: Instant,
    /// When the first bytes of the next response were noticed.
    arriving_since: Option<Instant>,
    is_behind: bool,
}

impl Backlog {
    /// Create it after the watch's [`Silence`], whose start would otherwise count as bytes.
    pub(super) fn new() -> Self {
        Self {
            last_response: Instant::now(),
            arriving_since: None,
            is_behind: false,
        }
    }

    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Notes a complete response. etcd splits a long backlog, so more may follow until the source `has_caught_up`.
    pub(super) fn note_response(&mut self, has_caught_up: bool) {
        self.last_response = Instant::now();
        self.arriving_since = None;
        self.is_behind &= !has_caught_up;
    }

    /// Waits until a backlog begins or ends. Cancel safe.
    ///
    /// Poll it after the watch, in the same task: it relies on the watch's waker to learn of new bytes.
    pub(super) async fn changed(&mut self, silence: &Silence) {
        let last_response = self.last_response;
        let is_arriving = || silence.since() > last_response;
        if self.is_behind {
            silence.lasts(GRACE).await;
            if is_arriving() {
                // The link has paused within a response, so changes are still missing.
                return pending().await;
            }
            self.is_behind = false;
            return;
        }
        poll_fn(|_| {
            if is_arriving() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        let since = self.arriving_since.get_or_insert_with(Instant::now);
        sleep(GRACE.saturating_sub(since.elapsed())).await;
        self.is_behind = true;
    }
}
