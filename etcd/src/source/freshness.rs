//! The timing of probes, and the backoff for watches that stall repeatedly.
//!
//! A *probe* is a linearizable read of etcd's revision. The source sends probes periodically, even while events
//! arrive. They have two uses:
//!
//! - Every probe can prove how fresh the hub is. If a probe starts at 12:00:00 and returns 45, a hub that has reached 45
//!   lacks no change from before 12:00:00. [`proofs`](super::proofs) tracks this.
//! - One probe per `silence` is also a *stall check*: `session/stall.rs` uses it to detect a watch that is open, but no
//!   longer delivers changes.
//!
//! `silence` and `stale_after` are options of the source. For example, with a `silence` of 10 s and a `stale_after` of
//! 5 s, a probe starts every second, and every tenth probe is a stall check. Without `stale_after`, a probe starts every
//! 10 s, and each is a stall check.

use std::pin::Pin;
use std::time::{Duration, Instant};

use kvwatch::Revision;
use kvwatch::source::Freshness;
use tokio::time::{sleep_until, timeout};
use tonic::Status;

use super::connection::Connection;

/// The shortest timeout of a probe, so that a very short `silence` does not fail healthy members.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of probes per `stale_after`. With several, one slow probe does not make the source stale.
const PROBES_PER_BOUND: u32 = 5;
/// Keeps a tiny `stale_after` from flooding etcd with probes.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// The longest sleep between two checks for a jump of the clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of silent stall checks that must pass before the source suspects a stall.
///
/// A slow watch looks like a stalled watch. etcd can need minutes for one response, because it reads the previous
/// value of each key separately, and it starts over for a new watch. With a fixed limit, the source would reopen
/// the watch forever. Each stall at the same cursor therefore quadruples the limit: 1, 4, 16, 64 checks.
#[derive(Default)]
pub(super) struct StallBackoff {
    /// The source's revision at the last silent check. Both counts start over when it changes.
    cursor: Revision,
    /// The number of watches that were abandoned as stalled at this cursor.
    stalls: u32,
    /// The number of checks that found the current watch silent at this cursor.
    silences: u32,
}

impl StallBackoff {
    /// Counts a check that found the watch silent. Returns whether the limit is reached.
    pub(super) fn note_silence(&mut self, cursor: Revision) -> bool {
        if self.cursor != cursor {
            *self = Self {
                cursor,
                ..Self::default()
            };
        }
        self.silences = self.silences.saturating_add(1);
        self.silences >= 4_u32.saturating_pow(self.stalls)
    }

    /// Quadruples the limit, because the source abandons a stalled watch.
    pub(super) fn note_stall(&mut self) {
        self.stalls += 1;
    }

    /// Whether a watch has stalled at this cursor, so that the source is known to lack changes.
    pub(super) fn has_stalled_at(&self, cursor: Revision) -> bool {
        self.stalls > 0 && self.cursor == cursor
    }

    /// Gives a new watch the whole limit.
    pub(super) fn note_new_watch(&mut self) {
        self.silences = 0;
    }
}

type PendingProbe = Pin<Box<dyn Future<Output = Result<Revision, Status>> + Send>>;

/// The result of a probe: `revision` covers every change that etcd had committed before `at`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    pub(super) at: Instant,
    pub(super) revision: Revision,
}

/// The start of a probe. A probe proves nothing about changes that etcd commits after its start.
#[derive(Clone, Copy)]
pub(super) struct ProbeStart {
    pub(super) at: Instant,
    /// The same moment as `at`, in the form that the sink takes as a proof.
    pub(super) noted: Freshness,
    /// Whether this probe is also a stall check.
    pub(super) is_stall_check: bool,
    /// The source's cursor at that moment. Later events may pass the probe's revision before its response arrives.
    pub(super) cursor: Revision,
}

/// Sends probes on schedule, one at a time.
pub(super) struct Prober {
    /// The time between two probes.
    interval: Duration,
    /// The time between two stall checks.
    silence: Duration,
    /// When the last stall check started.
    last_check: Instant,
    /// The start of the last probe.
    last: ProbeStart,
    /// The request of the last probe, until it completes.
    pending: Option<PendingProbe>,
}

impl Prober {
    pub(super) fn new(silence: Duration, stale_after: Option<Duration>) -> Self {
        let interval = stale_after.map_or(silence, |bound| bound / PROBES_PER_BOUND);
        let at = Instant::now();
        Self {
            interval: interval.max(MIN_INTERVAL).min(silence),
            silence,
            last_check: at,
            last: ProbeStart {
                at,
                noted: Freshness::now(),
                is_stall_check: false,
                cursor: 0,
            },
            pending: None,
        }
    }

    /// Sends the next probe when it is due, and returns its start and its response.
    ///
    /// Cancel safe: the next call continues a pending probe.
    pub(super) async fn next(
        &mut self,
        connection: &Connection,
        cursor: Revision,
    ) -> (ProbeStart, Result<Revision, Status>) {
        loop {
            if let Some(pending) = &mut self.pending {
                let response = pending.await;
                self.pending = None;
                return (self.last, response);
            }
            let now = Instant::now();
            // A stall check starts on time even if `interval` does not divide `silence`.
            let due = (self.last.at + self.interval).min(self.last_check + self.silence);
            // `Instant` may stand still while the machine is suspended. If the wall clock has jumped ahead of it,
            // the last proof may be hours old, so the next probe starts at once.
            if now < due && !self.last.noted.has_clock_jumped() {
                sleep_until(due.min(now + CLOCK_CHECK_INTERVAL).into()).await;
            } else {
                self.start_probe(connection.clone(), now, cursor);
            }
        }
    }

    /// Drops the pending probe, because the source has left its member.
    pub(super) fn cancel(&mut self) {
        self.pending = None;
    }

    fn start_probe(&mut self, connection: Connection, at: Instant, cursor: Revision) {
        let is_stall_check = at - self.last_check >= self.silence;
        if is_stall_check {
            self.last_check = at;
        }
        self.last = ProbeStart {
            at,
            noted: Freshness::now(),
            is_stall_check,
            cursor,
        };
        // The timeout is `silence`, so that the source leaves a frozen member as early as a stalled watch.
        let limit = self.silence.max(MIN_TIMEOUT);
        let in_time = timeout(limit, async move { connection.revision().await });
        let late = |_| Status::deadline_exceeded("the member does not say where it is");
        self.pending = Some(Box::pin(async move { in_time.await.map_err(late)? }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_stalls_at_one_cursor_wait_longer() {
        let mut backoff = StallBackoff::default();
        let silences = |backoff: &mut StallBackoff, cursor| {
            let silences = (1..).find(|_| backoff.note_silence(cursor));
            backoff.note_stall();
            backoff.note_new_watch();
            silences.unwrap()
        };
        assert_eq!(
            [7; 4].map(|cursor| silences(&mut backoff, cursor)),
            [1, 4, 16, 64]
        );
        assert_eq!(silences(&mut backoff, 8), 1);
    }
}
