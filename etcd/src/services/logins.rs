//! Slows down clients that guess passwords.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::error::RequestError;

/// How long a client waits for the answer to a failed login.
pub(super) const FAILED_LOGIN_DELAY: Duration = Duration::from_secs(1);

/// The most failed logins of a user within one delay. Until the first of them is over, no password
/// of this user is checked, right or wrong: otherwise a client could tell by the time of the answer.
pub(super) const MAX_FAILED_LOGINS: usize = 16;

/// When the delays of one user's failed logins end. They are counted to their end even if the client
/// does not wait for the answer.
#[derive(Debug, Default)]
pub(super) struct FailedLogins(Mutex<VecDeque<Instant>>);

impl FailedLogins {
    /// Checks a password with `check`, unless too many were wrong just now. Counts a `None`.
    pub(super) fn attempt<T>(
        &self,
        check: impl FnOnce() -> Option<T>,
    ) -> Result<Option<T>, RequestError> {
        let mut failed = self.recent()?;
        let checked = check();
        if checked.is_none() {
            failed.push_back(Instant::now() + FAILED_LOGIN_DELAY);
        }
        Ok(checked)
    }

    /// The same for a slow check. It counts as failed while it runs, so parallel checks stay within the limit.
    pub(super) fn attempt_slowly(
        &self,
        check: impl FnOnce() -> bool,
    ) -> Result<bool, RequestError> {
        let end = Instant::now() + FAILED_LOGIN_DELAY;
        self.recent()?.push_back(end);
        let is_right = check();
        if is_right {
            let mut failed = self.0.lock();
            if let Some(own) = failed.iter().position(|other| *other == end) {
                failed.remove(own);
            }
        }
        Ok(is_right)
    }

    /// Whether a password may be checked now.
    pub(super) fn check(&self) -> Result<(), RequestError> {
        self.recent().map(drop)
    }

    /// The failed logins whose delays are not over, unless they are too many.
    fn recent(&self) -> Result<MutexGuard<'_, VecDeque<Instant>>, RequestError> {
        let now = Instant::now();
        let mut failed = self.0.lock();
        while failed.front().is_some_and(|end| *end <= now) {
            failed.pop_front();
        }
        if failed.len() >= MAX_FAILED_LOGINS {
            return Err(RequestError::TooManyRequests);
        }
        Ok(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn passwords_are_checked_again_after_the_delay() {
        let failed = FailedLogins::default();
        for _ in 0..2 {
            for _ in 0..MAX_FAILED_LOGINS {
                assert_eq!(failed.attempt(|| Some(())), Ok(Some(())));
                assert_eq!(failed.attempt(|| None::<()>), Ok(None));
            }
            let refused = failed.attempt(|| -> Option<()> { panic!("no password is checked") });
            assert_eq!(refused, Err(RequestError::TooManyRequests));
            tokio::time::sleep(FAILED_LOGIN_DELAY).await;
        }
    }
}
