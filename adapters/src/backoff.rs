//! Delays between retries.

use std::time::Duration;

/// Exponential backoff: the delay before a retry doubles with each failure, up to a limit.
///
/// ```
/// use kvwatch::Backoff;
/// use std::time::Duration;
///
/// let backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// assert_eq!(backoff.delay(1), Duration::from_millis(100));
/// assert_eq!(backoff.delay(3), Duration::from_millis(400));
/// assert_eq!(backoff.delay(99), Duration::from_secs(30));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
}

impl Backoff {
    /// Creates a backoff from its first and its longest delay.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest }
    }

    /// The delay after this many consecutive failures.
    ///
    /// ```
    /// # use kvwatch::Backoff;
    /// # use std::time::Duration;
    /// assert_eq!(Backoff::default().delay(1), Duration::from_millis(100));
    /// assert_eq!(Backoff::default().delay(100), Duration::from_secs(30));
    /// ```
    #[must_use]
    pub fn delay(&self, failures: u32) -> Duration {
        let factor = 1_u32.checked_shl(failures.saturating_sub(1));
        let delay = self.first.saturating_mul(factor.unwrap_or(u32::MAX));
        delay.min(self.longest)
    }
}

/// From 100 ms to 30 s.
impl Default for Backoff {
    fn default() -> Self {
        Self::new(Duration::from_millis(100), Duration::from_secs(30))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_by_doubling_only() {
        let longest = Duration::from_secs(30);
        let none = Backoff::new(Duration::ZERO, longest);
        assert_eq!(none.delay(33), Duration::ZERO);
        let short = Backoff::new(Duration::from_nanos(1), longest);
        assert!((1..99).all(|failures| short.delay(failures + 1) <= 2 * short.delay(failures)));
    }
}
