//! The turns that snapshots take, and when a slow client loses its turn.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flume::{SendTimeoutError, Sender};
use kvwatch_etcd::StoreError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The snapshots that are made at a time; others wait. Each has keys in memory.
const SNAPSHOTS: usize = 2;
/// The bytes per second that a client must read while other snapshots wait for its turn.
const LEAST_RATE: f64 = 4.0 * 1024.0 * 1024.0;
/// How far it may fall behind that rate.
const MOST_SLACK: Duration = Duration::from_secs(5);
/// How long it may read nothing otherwise. Its snapshot takes disk space meanwhile.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);
/// How often a snapshot that waits for its client checks for others.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The turns of one store.
pub(crate) struct Turns {
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
    /// A snapshot is giving up its turn, so the other one can keep its own.
    is_yielding: AtomicBool,
    /// No write to a spool has failed.
    may_spool: AtomicBool,
}

impl Default for Turns {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(SNAPSHOTS)),
            waiting: AtomicUsize::new(0),
            is_yielding: AtomicBool::new(false),
            may_spool: AtomicBool::new(true),
        }
    }
}

impl Turns {
    pub(super) async fn take(self: Arc<Self>) -> Result<Turn, StoreError> {
        self.waiting.fetch_add(1, Relaxed);
        let waiting = Waiting(&self.waiting);
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        drop(waiting);
        self.is_yielding.store(false, Relaxed);
        Ok(Turn {
            _permit: permit.map_err(|_| StoreError::Closed)?,
            turns: self,
            slack: MOST_SLACK,
        })
    }

    /// Whether the caller has to give its turn to a waiting snapshot.
    fn wants_turn(&self) -> bool {
        self.waiting.load(Relaxed) > 0 && !self.is_yielding.swap(true, Relaxed)
    }
}

struct Waiting<'w>(&'w AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// The turn of one snapshot.
pub(super) struct Turn {
    _permit: OwnedSemaphorePermit,
    turns: Arc<Turns>,
    /// How much longer it may wait for its client before that counts as slow.
    slack: Duration,
}

impl Turn {
    /// Sends a part, unless the client has left or loses its turn. `check` must pass before each attempt.
    pub(super) fn send(
        &mut self,
        parts: &Sender<Bytes>,
        mut part: Bytes,
        check: impl Fn() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let start = Instant::now();
        loop {
            check()?;
            let Some(unsent) = self.offer(parts, part)? else {
                return Ok(());
            };
            if start.elapsed() >= LONGEST_PAUSE {
                return Err(too_slow());
            }
            part = unsent;
        }
    }

    /// Like [`send`](Self::send), but returns the part after a short wait.
    pub(super) fn offer(
        &mut self,
        parts: &Sender<Bytes>,
        part: Bytes,
    ) -> Result<Option<Bytes>, StoreError> {
        let earned = Duration::from_secs_f64(part.len() as f64 / LEAST_RATE);
        let start = Instant::now();
        let sent = parts.send_timeout(part, CHECK_INTERVAL);
        self.slack = self.slack.saturating_sub(start.elapsed());
        if self.slack.is_zero() && self.turns.wants_turn() {
            return Err(too_slow());
        }
        match sent {
            Ok(()) => {
                self.slack = MOST_SLACK.min(self.slack + earned);
                Ok(None)
            }
            Err(SendTimeoutError::Timeout(part)) => Ok(Some(part)),
            Err(SendTimeoutError::Disconnected(_)) => Err(StoreError::Closed),
        }
    }

    pub(super) fn may_spool(&self) -> bool {
        self.turns.may_spool.load(Relaxed)
    }

    /// Makes all later snapshots wait for their clients until the server restarts. Called after a write to a spool has
    /// failed, as at a user's disk quota.
    pub(super) fn forbid_spools(&self) {
        self.turns.may_spool.store(false, Relaxed);
    }
}

fn too_slow() -> StoreError {
    tracing::warn!("cancelled a snapshot whose client reads too slowly");
    StoreError::Busy
}
