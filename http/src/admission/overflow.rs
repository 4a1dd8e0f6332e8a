//! The few connections that a full process keeps open, to refuse them or to answer their probes.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// How long a client has for its request: normally, and while others wait for its slot.
const PATIENCE: Duration = Duration::from_secs(1);
const PATIENCE_IN_A_CROWD: Duration = Duration::from_millis(100);

/// How often a listener without a free slot checks again.
const RETRY: Duration = Duration::from_millis(2);

// Descriptors belong to the process, so all its listeners share the slots.
static TAKEN: AtomicU64 = AtomicU64::new(0);
static CROWDED: Notify = Notify::const_new();

/// Waits until fewer than `slots` are taken. Meanwhile, connections give theirs up early.
pub(super) async fn make_room(slots: u64) {
    while TAKEN.load(Relaxed) >= slots {
        CROWDED.notify_waiters();
        sleep(RETRY).await;
    }
}

/// The slot of a connection that arrived while the process was full.
#[derive(Debug)]
pub struct Overflow {
    accepted: Instant,
}

impl Overflow {
    pub(super) fn new() -> Self {
        TAKEN.fetch_add(1, Relaxed);
        let accepted = Instant::now();
        Self { accepted }
    }

    /// Runs `work` while the connection may keep its slot.
    pub async fn limit<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let expired = async {
            sleep_until(self.accepted + PATIENCE_IN_A_CROWD).await;
            self.needed().await;
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = expired => None,
        }
    }

    /// Completes when another connection needs the slot, or this one's time is over.
    pub(super) async fn needed(&self) {
        let _over = timeout_at(self.accepted + PATIENCE, CROWDED.notified()).await;
    }
}

impl Drop for Overflow {
    fn drop(&mut self) {
        TAKEN.fetch_sub(1, Relaxed);
    }
}
