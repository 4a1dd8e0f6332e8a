//! How much of a change log is kept.

use std::time::Duration;

const EVENTS: u64 = 1_000_000;
const BYTES: u64 = 256 << 20;

/// How much of a change log is kept, for watchers that start in the past and for subscriptions that were
/// away.
///
/// The oldest transactions are removed, whole, once the log exceeds any of its limits. It may exceed them by a
/// sixteenth, so that many are removed at once. The newest transaction always stays. By default, the log keeps
/// 1,000,000 events or 256 MiB, whichever is less, of any age.
///
/// In SQLite the writers trim the log, and may cut a transaction. Watchers get a lag in its place.
///
/// ```
/// use kvwatch_log::Retention;
/// use std::time::Duration;
///
/// // A week, but never more than 100,000 events or 64 MiB:
/// let week = Duration::from_secs(7 * 24 * 60 * 60);
/// let retention = Retention::new().events(100_000).bytes(64 << 20).age(week);
/// assert_eq!(retention.max_events(), Some(100_000));
///
/// // A week, however much that is:
/// let retention = Retention::unlimited().age(week);
/// assert_eq!(retention.max_events(), None);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Retention {
    events: Option<u64>,
    bytes: Option<u64>,
    age: Option<Duration>,
}

impl Retention {
    /// The default limits.
    pub const fn new() -> Self {
        Self {
            events: Some(EVENTS),
            bytes: Some(BYTES),
            age: None,
        }
    }

    /// Keeps every transaction, so the database grows with each change. Add the limits that you need.
    pub const fn unlimited() -> Self {
        Self {
            events: None,
            bytes: None,
            age: None,
        }
    }

    /// The maximum number of events. An event is one change of one key.
    pub const fn events(mut self, events: u64) -> Self {
        self.events = Some(events);
        self
    }

    /// The maximum number of bytes in keys, values and previous values. What the database needs for its
    /// pages and indexes comes on top.
    pub const fn bytes(mut self, bytes: u64) -> Self {
        self.bytes = Some(bytes);
        self
    }

    /// The maximum age of a transaction, by the clock of the system.
    pub const fn age(mut self, age: Duration) -> Self {
        self.age = Some(age);
        self
    }

    /// The limit of [`events`](Self::events), if there is one.
    #[must_use]
    pub const fn max_events(&self) -> Option<u64> {
        self.events
    }

    /// The limit of [`bytes`](Self::bytes), if there is one.
    #[must_use]
    pub const fn max_bytes(&self) -> Option<u64> {
        self.bytes
    }

    /// The limit of [`age`](Self::age), if there is one.
    #[must_use]
    pub const fn max_age(&self) -> Option<Duration> {
        self.age
    }

    /// Whether a log with so many events and bytes, whose oldest transaction has this age, exceeds a
    /// limit. For crates that add a database.
    ///
    /// ```
    /// # use kvwatch_log::Retention;
    /// # use std::time::Duration;
    /// let retention = Retention::unlimited().events(2);
    /// assert!(!retention.is_exceeded(2, 1 << 40, Duration::MAX));
    /// assert!(retention.is_exceeded(3, 0, Duration::ZERO));
    /// ```
    #[must_use]
    pub fn is_exceeded(&self, events: u64, bytes: u64, oldest: Duration) -> bool {
        self.events.is_some_and(|max| events > max)
            || self.bytes.is_some_and(|max| bytes > max)
            || self.age.is_some_and(|max| oldest > max)
    }
}

impl Default for Retention {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_counts_alone() {
        let day = Duration::from_secs(86_400);
        let retention = Retention::new().events(10).bytes(100).age(day);
        assert!(!retention.is_exceeded(10, 100, day));
        assert!(retention.is_exceeded(11, 0, Duration::ZERO));
        assert!(retention.is_exceeded(0, 101, Duration::ZERO));
        assert!(retention.is_exceeded(0, 0, day + Duration::from_nanos(1)));
        assert!(!Retention::unlimited().is_exceeded(u64::MAX, u64::MAX, Duration::MAX));
    }
}
