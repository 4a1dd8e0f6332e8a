//! The keys that a *crowd* watches: so many watchers that the publisher should not fill their queues.
//!
//! A crowd is the watchers of one part: one key, prefix or range, or everything. [Parked](super::parking) watchers do not
//! count, because dispatching does not visit them. Like the [interest](super::interest), the filter may match a key that
//! has no crowd. No guarantee depends on it, because it only chooses the thread that dispatches.

use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::registry::interest::Interest;
use crate::registry::key_hash::KeyHasher;
use crate::selector::Part;
use crate::sync::IN_CHECKER;

/// The least number of watchers in a crowd, for a publisher on a plain thread. That thread wakes fewer tasks itself, and
/// a stream of events reaches them much sooner that way.
pub(crate) const CROWD: usize = if IN_CHECKER { 3 } else { 257 };

/// The same for a publisher on one of tokio's workers. On a busy runtime, its own wakes reach a smaller crowd much
/// sooner than those of the dispatcher's thread.
pub(crate) const LARGE_CROWD: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Crowds {
    /// Contains the large crowds too.
    pub(crate) all: CrowdFilter,
    pub(crate) large: CrowdFilter,
}

impl Crowds {
    /// The filter that a part enters with this many watchers, and leaves with fewer.
    #[inline(always)]
    pub(super) fn starting_at(&self, watchers: usize) -> Option<&CrowdFilter> {
        match watchers {
            CROWD => Some(&self.all),
            LARGE_CROWD => Some(&self.large),
            _ => None,
        }
    }
}

/// The parts that have a crowd of some size. It changes under the registry's write lock.
#[derive(Debug, Default)]
pub(crate) struct CrowdFilter {
    parts: AtomicUsize,
    /// Allocated for the first crowd, because most engines never have one.
    keys: OnceLock<Interest>,
}

impl CrowdFilter {
    #[inline(always)]
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.load(Relaxed) == 0
    }

    /// Whether a crowd may want this key.
    pub(crate) fn wants(&self, hasher: &KeyHasher, key: &[u8]) -> bool {
        self.keys.get().is_some_and(|keys| keys.wants(hasher, key))
    }

    pub(super) fn add(&self, hasher: &KeyHasher, part: &Part, hash: u32) {
        self.keys
            .get_or_init(Interest::new)
            .raise(hasher, part, hash);
        self.parts.fetch_add(1, Relaxed);
    }

    pub(super) fn remove(&self, hasher: &KeyHasher, part: &Part, hash: u32) {
        self.keys
            .get_or_init(Interest::new)
            .lower(hasher, part, hash);
        self.parts.fetch_sub(1, Relaxed);
    }
}
