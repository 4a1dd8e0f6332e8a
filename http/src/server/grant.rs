//! What one client may read.

use std::time::Duration;

use kvwatch::Selector;

/// The keys that a client may read, and for how long: the result of [`Feed::authorize`](crate::Feed::authorize).
///
/// A request for other keys gets status 403. A request without a selector gets these keys.
///
/// ```
/// use kvwatch::Selector;
/// use kvwatch_http::Grant;
/// use std::time::Duration;
///
/// let keys = Selector::any([Selector::prefix("users/ada/"), Selector::exact("motd")]);
/// let grant = Grant::new(keys).expires_in(Duration::from_secs(900));
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Grant {
    pub(super) keys: Selector,
    pub(super) lifetime: Option<Duration>,
}

impl Grant {
    /// Permits these keys, for as long as the client stays connected.
    pub fn new(keys: impl Into<Selector>) -> Self {
        Self {
            keys: keys.into(),
            lifetime: None,
        }
    }

    /// Ends the stream after this time. The client then reconnects, is authorized again, and resumes without a gap.
    pub fn expires_in(mut self, lifetime: Duration) -> Self {
        self.lifetime = Some(lifetime);
        self
    }
}
