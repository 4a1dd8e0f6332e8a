//! From a verified token to its grant: the keys, their beginning, and the user's limits.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use axum::http::StatusCode;
use futures_util::FutureExt as _;
use futures_util::future::OptionFuture;
use kvwatch::{LogPause, Selector};
use kvwatch_http::terms::Terms;
use kvwatch_http::{Grant, Quota};
use parking_lot::Mutex;
use serde_json::Value;

use super::claim::Tables;
use super::jwt::{Denial, Verified};
use super::seen::Seen;
use crate::args::{Condition, Serve, VISITOR};
use crate::rules::{self, Grants, LeaseError, claims, intersect};
use crate::source::Origin;

const MAX_STREAMS: usize = 1_000;
const MAX_BYTES: usize = 64 << 20;
/// No limit on memory lowers the limit on groups below this.
const MIN_GROUPS: usize = 10_000;

/// The most groups of one user. More would exceed their memory, so they are not worth deriving.
pub(super) fn max_groups(max_bytes: Option<usize>) -> usize {
    MIN_GROUPS.max(max_bytes.unwrap_or(MAX_BYTES) / Quota::SELECTOR_BYTES)
}

pub(super) struct Users {
    requirements: Vec<Condition>,
    /// The limit on the streams of all clients. The next two limits are per user.
    all_streams: Option<usize>,
    max_streams: Option<usize>,
    max_bytes: Option<usize>,
    hasher: RandomState,
    seen: Mutex<Seen>,
    log: Mutex<LogPause>,
}

impl Users {
    pub(super) fn new(args: &Serve) -> Self {
        Self {
            requirements: args.keys.rules.requirements.clone(),
            all_streams: args.max_streams.map(usize::from),
            max_streams: args.max_user_streams.map(usize::from),
            max_bytes: args.max_user_memory,
            hasher: RandomState::new(),
            seen: Mutex::default(),
            log: Mutex::default(),
        }
    }

    pub(super) fn grant(&self, token: Verified, origin: &Origin) -> Result<(Grant, Terms), Denial> {
        if let Some(unmet) = self
            .requirements
            .iter()
            .find(|condition| !claims::meets(&token.claims, condition))
        {
            // The grant begins anew when the user meets the condition again.
            let user = self.quota(&token.claims, 0).user;
            self.seen.lock().forget(self.hasher.hash_one(&user));
            let reason = format!(
                "the token does not meet `{}`: complete the login, and send its access token",
                unmet.label.line
            );
            return Err((StatusCode::FORBIDDEN, reason));
        }
        let (keys, mut terms) = match &origin.grants {
            Some(rules) => self.by_rules(&token.claims, rules, origin)?,
            None => self.by_claim(&token.claims, origin)?,
        };
        let revoked = OptionFuture::from(terms.revoked);
        let mut key = token.key;
        let ended = async move {
            tokio::select! {
                _ = key.changed() => {}
                Some(()) = revoked => {}
            }
        };
        terms.revoked = Some(ended.boxed().shared());
        Ok((Grant::new(keys).expires_in(token.lifetime), terms))
    }

    pub(super) fn grant_visit(
        &self,
        rules: &Arc<Grants>,
        origin: &Origin,
    ) -> Result<(Grant, Terms), Denial> {
        let (keys, terms) = self.by_rules(&VISITOR, rules, origin)?;
        Ok((Grant::new(keys), terms))
    }

    fn by_rules(
        &self,
        claims: &Value,
        rules: &Arc<Grants>,
        origin: &Origin,
    ) -> Result<(Selector, Terms), Denial> {
        let rows = origin.mirror().and_then(|mirror| mirror.view());
        let claimed = rules.claimed(claims, &rows.unwrap_or_default());
        let values = self.hasher.hash_one(&claimed);
        let quota = self.quota(claims, values);
        let user = self.hasher.hash_one(&quota.user);
        let mut since = self.seen.lock().note(user, values, origin.hub.bookmark());
        let is_visitor = *claims == VISITOR;
        let granted = rules.lease(&claimed, is_visitor, max_groups(self.max_bytes));
        let granted = granted.map_err(|error| self.deny(&error, &quota))?;
        since.revision = since.revision.max(granted.since);
        let terms = Terms {
            revoked: Some(granted.lease.revoked().boxed().shared()),
            is_visitor,
            extra_bytes: granted.groups_of_sets * Quota::SELECTOR_BYTES,
            quota: Some(quota),
            since: Some(since),
            lease: Some(Arc::new(granted.lease)),
            ..Terms::default()
        };
        Ok((granted.keys, terms))
    }

    fn deny(&self, error: &LeaseError, quota: &Quota) -> Denial {
        if matches!(error, LeaseError::InDoubt) {
            return (StatusCode::SERVICE_UNAVAILABLE, error.to_string());
        }
        if self.log.lock().is_over() {
            tracing::warn!(user = %quota.user, "{error}");
        }
        // The error quotes a rule, which may name a set.
        let reason = "the rules give this user too many groups: the server's log has the remedy";
        (StatusCode::FORBIDDEN, reason.to_owned())
    }

    fn by_claim(&self, claims: &Value, origin: &Origin) -> Result<(Selector, Terms), Denial> {
        let keys = claimed_keys(&claims["kvwatch"], origin).map_err(|reason| {
            let reason = format!("the token's claim `kvwatch` grants nothing: {reason}");
            (StatusCode::FORBIDDEN, reason)
        })?;
        let values = self.hasher.hash_one(&keys);
        let quota = self.quota(claims, values);
        // Without `--key`, clients resume across restarts, which this memory does not survive.
        let since = (!origin.keyed.is_empty()).then(|| {
            // An application may sign several tokens for one user, such as one per table.
            let user = self.hasher.hash_one((&quota.user, values));
            self.seen.lock().note(user, values, origin.hub.bookmark())
        });
        let terms = Terms {
            quota: Some(quota),
            since,
            ..Terms::default()
        };
        Ok((keys, terms))
    }

    /// Tokens without `sub` count as one user if they have the same values. Many people may share such a token.
    fn quota(&self, claims: &Value, values: u64) -> Quota {
        if *claims == VISITOR {
            let limit = self.all_streams;
            return limit.map_or_else(Quota::for_visitors, Quota::for_visitors_among);
        }
        let (user, streams, bytes) = match &claims["sub"] {
            Value::Null => (format!("unnamed-{values:x}"), usize::MAX, usize::MAX),
            // JSON escapes what could forge a line of the log.
            sub => (sub.to_string(), MAX_STREAMS, MAX_BYTES),
        };
        Quota {
            user: user.into(),
            streams: self.max_streams.unwrap_or(streams),
            bytes: self.max_bytes.unwrap_or(bytes),
        }
    }
}

fn claimed_keys(claim: &Value, origin: &Origin) -> Result<Selector, String> {
    let claimed = Tables::from_origin(origin).claimed(claim.clone())?;
    let keys = if claimed.is_empty() && claim["rows"].is_array() {
        nothing(origin)
    } else {
        intersect(&Selector::any(claimed), &origin.selector)
    };
    keys.ok_or_else(|| "list served keys in its `rows`, `keys` or `prefixes`".to_owned())
}

/// A served key that never exists.
pub(super) fn nothing(origin: &Origin) -> Option<Selector> {
    rules::nothing(&origin.selector).filter(|_| origin.has_rows)
}
