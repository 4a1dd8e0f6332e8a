//! The share of a server that one user may take.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use kvwatch::{LogPause, Selector, SelectorPart};
use parking_lot::Mutex;

use super::refusal::Refusal;
use crate::admission::open_files;

/// The default limit on the streams of a feed.
pub(super) const MAX_STREAMS: usize = 10_000;
/// The names of users are JSON, or start with `unnamed`.
const VISITORS: &str = "visitors";
/// The estimated memory that all visitors may take at that limit.
const VISITOR_BYTES: u128 = 512 << 20;
/// The estimated memory of a stream with its connection.
const STREAM_BYTES: usize = 32 * 1024;
/// The request, the grant, the watcher and the index may each hold a selector's keys.
const KEY_COPIES: usize = 4;
/// A connection keeps its read buffer, which starts at this size and doubles until the request fits.
const READ_BUFFER_BYTES: usize = 8 * 1024;

/// A user, and the limits for all of their streams together.
#[derive(Clone, Debug)]
pub struct Quota {
    /// Identifies the user, also in the log.
    pub user: Arc<str>,
    /// A stream counts once for each `progress` that it asks for per second.
    pub streams: usize,
    /// The estimated memory of the streams and their selectors.
    pub bytes: usize,
}

impl Quota {
    /// The estimated memory of a selector in the hub's index, without its keys.
    pub const SELECTOR_BYTES: usize = 768;

    /// The quota that all requests without a token share. It leaves half of the streams and open files to users.
    #[must_use]
    pub fn for_visitors() -> Self {
        Self::for_visitors_among(MAX_STREAMS)
    }

    /// The same quota for a feed with another limit on its streams.
    #[must_use]
    pub fn for_visitors_among(max_streams: usize) -> Self {
        let bytes = VISITOR_BYTES * max_streams as u128 / MAX_STREAMS as u128;
        Self {
            user: VISITORS.into(),
            streams: open_files::limit().min(max_streams as u64) as usize / 2,
            bytes: bytes.try_into().unwrap_or(usize::MAX),
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    streams: usize,
    bytes: usize,
}

impl Cost {
    /// The cost of a request whose parameters are not known yet.
    pub(super) fn for_request(
        granted: &Selector,
        extra_bytes: usize,
        request_bytes: usize,
    ) -> Self {
        let buffer_growth = (2 * request_bytes).saturating_sub(READ_BUFFER_BYTES);
        Self {
            streams: 1,
            bytes: STREAM_BYTES + buffer_growth + size(granted) + extra_bytes,
        }
    }

    /// The further cost of watching other keys than the granted ones, and of `progress` at this interval.
    pub(super) fn for_parameters<'a>(
        other_keys: impl Iterator<Item = &'a Selector>,
        interval: Duration,
    ) -> Self {
        let per_second = 1_000_u128.div_ceil(interval.as_millis().max(1));
        Self {
            streams: per_second as usize - 1,
            bytes: other_keys.map(size).sum(),
        }
    }
}

fn size(keys: &Selector) -> usize {
    let length = |part| match part {
        SelectorPart::Exact(key) | SelectorPart::Prefix(key) | SelectorPart::FromKey(key) => {
            key.len()
        }
        SelectorPart::Range(start, end) => start.len() + end.len(),
        _ => 0,
    };
    keys.parts()
        .map(|part| Quota::SELECTOR_BYTES + KEY_COPIES * length(part))
        .sum()
}

/// The usage of each connected user.
#[derive(Default)]
pub(super) struct Accounts {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    used: HashMap<Arc<str>, Cost>,
    refusals: u64,
    log: LogPause,
}

impl Accounts {
    /// Charges a user, unless that exceeds their quota.
    pub(super) fn charge(
        self: &Arc<Self>,
        quota: Option<&Quota>,
        cost: Cost,
    ) -> Result<Option<Charge>, Refusal> {
        let Some(quota) = quota else {
            return Ok(None);
        };
        let mut state = self.state.lock();
        let mut total = state.used.get(&quota.user).copied().unwrap_or_default();
        total.streams += cost.streams;
        total.bytes += cost.bytes;
        let Some(message) = excess(total, quota) else {
            state.used.insert(Arc::clone(&quota.user), total);
            return Ok(Some(Charge {
                accounts: Arc::clone(self),
                user: Arc::clone(&quota.user),
                cost,
            }));
        };
        state.refusals += 1;
        let logs = state.log.is_over();
        drop(state);
        if logs {
            tracing::warn!(user = %quota.user, "{message}");
        }
        Err(Refusal::new(
            StatusCode::TOO_MANY_REQUESTS,
            "denied",
            message,
        ))
    }

    pub(super) fn refusals(&self) -> u64 {
        self.state.lock().refusals
    }

    pub(super) fn visitor_streams(&self) -> usize {
        let state = self.state.lock();
        state.used.get(VISITORS).map_or(0, |used| used.streams)
    }
}

fn excess(
    total: Cost,
    Quota {
        user,
        streams,
        bytes,
    }: &Quota,
) -> Option<String> {
    if &**user == VISITORS && (total.streams > *streams || total.bytes > *bytes) {
        return Some(format!(
            "all visitors together may have {streams} streams and {bytes} bytes (--max-streams): retry later, or log in"
        ));
    }
    if total.streams > *streams {
        return Some(format!(
            "a user may have {streams} streams (--max-user-streams), and each counts once per `progress` in a second: \
             close some, or ask for a longer interval"
        ));
    }
    (total.bytes > *bytes).then(|| {
        format!(
            "a user's streams may take {bytes} bytes (--max-user-memory), but would take {} with this one: close others, send \
             fewer selectors and headers, or grant fewer groups",
            total.bytes
        )
    })
}

/// A cost that its user bears until it is dropped.
pub(super) struct Charge {
    accounts: Arc<Accounts>,
    user: Arc<str>,
    cost: Cost,
}

impl Drop for Charge {
    fn drop(&mut self) {
        let used = &mut self.accounts.state.lock().used;
        if let Some(total) = used.get_mut(&self.user) {
            total.streams -= self.cost.streams;
            total.bytes -= self.cost.bytes;
            if total.streams == 0 && total.bytes == 0 {
                used.remove(&self.user);
            }
        }
    }
}
