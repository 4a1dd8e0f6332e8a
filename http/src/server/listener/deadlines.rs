//! The times at which a connection is closed.

use std::time::Duration;

use tokio::time::Instant;

use super::first_request::FirstRequest;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The bytes that a client must read per write timeout.
const BYTES_PER_TIMEOUT: f64 = 96.0 * 1024.0;
/// The most write timeouts for a blocked write.
const MAX_BLOCKED: u32 = 10;
/// The most write timeouts for unread bytes. They cover the flow control window of an HTTP/2 client.
const MAX_UNREAD: u32 = 120;

/// Longer timeouts could overflow an `Instant`.
const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    pub(super) write: Duration,
    pub(super) idle: Option<Duration>,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            write: Duration::from_secs(30),
            idle: None,
        }
    }
}

/// A client's receive buffer hides its progress until a large part is free, so a blocked write alone does not show
/// that it has stopped. Each byte that the socket takes therefore earns the client time to read it.
///
/// A slow client is still disconnected if its receive buffer is so large that it reads over a megabyte before the server
/// can write again. Linux keeps only about 128 KiB of unsent data in a socket. Elsewhere, the send buffer adds to that amount.
#[derive(Debug)]
pub(super) struct Deadlines {
    timeouts: Timeouts,
    accepted: Instant,
    first_request: Option<FirstRequest>,
    /// When the slowest acceptable client has read everything. Never before the last byte in either direction.
    quiet_from: Instant,
    blocked_since: Option<Instant>,
}

impl Deadlines {
    pub(super) fn new(timeouts: Timeouts, now: Instant) -> Self {
        Self {
            timeouts: Timeouts {
                write: timeouts.write.min(YEAR),
                idle: timeouts.idle.map(|idle| idle.min(YEAR)),
            },
            accepted: now,
            first_request: Some(FirstRequest::START),
            quiet_from: now,
            blocked_since: None,
        }
    }

    pub(super) fn read(&mut self, bytes: &[u8], now: Instant) {
        self.first_request = self.first_request.and_then(|it| it.after_read(bytes));
        self.quiet_from = self.quiet_from.max(now);
    }

    pub(super) fn wrote(&mut self, bytes: usize, now: Instant) {
        self.first_request = self.first_request.and_then(FirstRequest::after_write);
        self.blocked_since = None;
        let timeout = self.timeouts.write;
        let earned = timeout.mul_f64(bytes as f64 / BYTES_PER_TIMEOUT);
        self.quiet_from = (self.quiet_from.max(now) + earned).min(now + timeout * MAX_UNREAD);
    }

    pub(super) fn blocked(&mut self, now: Instant) {
        self.blocked_since.get_or_insert(now);
    }

    /// When to close the connection, unless something happens before.
    pub(super) fn next(&self) -> Option<Instant> {
        let Timeouts { write, idle } = self.timeouts;
        if self.first_request.is_some() {
            return Some(self.accepted + REQUEST_TIMEOUT);
        }
        let Some(since) = self.blocked_since else {
            return idle.map(|idle| self.quiet_from + idle);
        };
        let (earliest, latest) = (since + write, since + write * MAX_BLOCKED);
        Some(self.quiet_from.clamp(earliest, latest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn requested(timeouts: Timeouts) -> (Deadlines, Instant) {
        let now = Instant::now();
        let mut deadlines = Deadlines::new(timeouts, now);
        deadlines.read(b"GET / HTTP/1.1\r\n\r\n", now);
        (deadlines, now)
    }

    #[test]
    fn blocked_write_gets_time_for_sent_bytes() {
        for (kibibytes, allowed) in [(0, 30), (96, 30), (288, 90), (100_000, 300)] {
            let (mut deadlines, now) = requested(Timeouts::default());
            deadlines.wrote(kibibytes * 1024, now);
            assert_eq!(deadlines.next(), None);
            deadlines.blocked(now);
            assert_eq!(deadlines.next(), Some(now + seconds(allowed)));
        }
    }

    #[test]
    fn idle_time_starts_after_the_reading_time() {
        let idle = Some(seconds(60));
        let write = seconds(30);
        let (mut deadlines, now) = requested(Timeouts { write, idle });
        deadlines.wrote(960 * 1024, now);
        assert_eq!(deadlines.next(), Some(now + seconds(360)));
    }

    #[test]
    fn endless_timeouts_do_not_overflow() {
        let (write, idle) = (Duration::MAX, Some(Duration::MAX));
        let (mut deadlines, now) = requested(Timeouts { write, idle });
        deadlines.wrote(1 << 30, now);
        assert!(deadlines.next() > Some(now + YEAR));
    }
}
