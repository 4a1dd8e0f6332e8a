//! What one client may read.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use kvwatch::{Bookmark, Hub, Selector};

use super::refusal::Refusal;
use super::terms::{Selection, Terms, WindowRequest};
use crate::protocol::query::Query;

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
    pub(super) terms: Arc<AssertUnwindSafe<Terms>>,
}

impl Grant {
    /// Permits these keys, for as long as the client stays connected.
    pub fn new(keys: impl Into<Selector>) -> Self {
        Self {
            keys: keys.into(),
            lifetime: None,
            terms: Arc::default(),
        }
    }

    /// Ends the stream after this time. The client then reconnects, is authorized again, and resumes without a gap.
    pub fn expires_in(mut self, lifetime: Duration) -> Self {
        self.lifetime = Some(lifetime);
        self
    }

    /// Adds what only the `kvwatch` command needs.
    #[doc(hidden)]
    pub fn with_terms(mut self, terms: Terms) -> Self {
        self.terms = Arc::new(AssertUnwindSafe(terms));
        self
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.terms
            .lease
            .as_ref()
            .is_some_and(|lease| lease.is_revoked())
    }

    /// The keys that `hello` names for a watch of these.
    pub(super) fn announced<'a>(&'a self, watched: &'a Selector) -> &'a Selector {
        self.terms
            .lease
            .as_ref()
            .map_or(watched, |lease| lease.announced())
    }

    pub(super) fn own_epoch(&self) -> Option<u64> {
        self.terms.lease.as_ref().map(|lease| lease.epoch())
    }

    /// The keys to watch for a request.
    pub(super) fn select(&self, query: &Query, hub: &Hub) -> Result<Selection, Refusal> {
        let Some(windows) = &self.terms.windows else {
            return self.select_keys(query.keys.as_ref(), query.prev, hub);
        };
        if !query.state {
            return Err(Refusal::bad_request(
                "`last` chooses the rows of a state: add state=true",
            ));
        }
        let requested = Selector::any(query.keys.iter().cloned().chain([windows.keys()]));
        let mut selection = self.select_keys(Some(&requested), true, hub)?;
        let request = WindowRequest {
            whole: query.keys.as_ref(),
            starts: query.window.as_deref(),
            wants_prev: query.prev,
        };
        let narrowed = windows.narrow(selection.translator, request);
        selection.translator = Some(narrowed.map_err(Refusal::bad_request)?);
        Ok(selection)
    }

    fn select_keys(
        &self,
        requested: Option<&Selector>,
        wants_prev: bool,
        hub: &Hub,
    ) -> Result<Selection, Refusal> {
        let forbidden = |message| {
            if self.terms.is_visitor {
                let message = "none of these keys is public: send `Authorization: Bearer TOKEN`";
                return Refusal::new(StatusCode::UNAUTHORIZED, "denied", message);
            }
            Refusal::new(StatusCode::FORBIDDEN, "forbidden", message)
        };
        if let Some(lease) = &self.terms.lease {
            let requested = requested.unwrap_or(lease.announced());
            return lease
                .select(&self.keys, requested, wants_prev)
                .map_err(forbidden);
        }
        let followed = hub.followed_keys();
        match requested {
            None if self.keys.covers(followed) => Ok(followed.clone().into()),
            None if self.keys.parts().next().is_some() => Ok(self.keys.clone().into()),
            Some(keys) if self.keys.covers(keys) => Ok(keys.clone().into()),
            _ => {
                let message = "the client may not read all of these keys: ask for fewer, or name none to get the permitted ones";
                Err(forbidden(message))
            }
        }
    }

    /// Converts a client's bookmark to one of the hub. The error is the reason for a `reset`.
    pub(super) fn resume(&self, after: Bookmark, query: &Query) -> Result<Bookmark, &'static str> {
        if self.terms.windows.is_some() && query.window.is_none() {
            return Err("new_window");
        }
        let Some(since) = self.terms.since else {
            return Ok(after);
        };
        if after.epoch != self.own_epoch().unwrap_or(since.epoch) {
            return Err("other_epoch");
        }
        if after.revision < since.revision {
            return Err("new_grant");
        }
        Ok(Bookmark {
            epoch: since.epoch,
            ..after
        })
    }
}
