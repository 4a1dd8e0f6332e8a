//! Lists of the range, and the differences that they publish.
//!
//! A *list* reads all keys at one revision, page by page. The first list fills the cache and sets the hub's start
//! revision. Later lists replace events that the watch cannot deliver, usually after a compaction. They publish the
//! *difference* between the cache and the listed keys as one transaction.
//!
//! For example, the cache has `a` and `b` at cursor 7, and etcd has compacted up to 20. The list at 20 has `a`,
//! unchanged, and `c`. The difference puts `c` and deletes `b` at revision 20. If a difference is unknown or too
//! large, watchers get a plain lag instead.

use std::cmp::Ordering;
use std::mem;

use bytes::Bytes;
use kvwatch::source::Update;
use kvwatch::{Change, Revision};

use super::proof::{Proof, next_page};
use super::{Machine, Probe, State};
use crate::source::cache::{Cache, SourceCache, Stamp};
use crate::source::copies::detached;
use crate::source::cursor::Cursor;
use crate::source::error::{Divergence, ValueTooLarge};
use crate::source::prints::Prints;
use crate::wire::etcdserverpb::{RangeResponse, ResponseHeader};
use crate::wire::mvccpb::KeyValue;

/// The most changes in a difference. This bounds memory, because a difference is a single transaction.
pub(super) const MAX_DIFFERENCE: usize = 100_000;

/// The revision at which the engine starts.
#[derive(Clone, Copy, Debug)]
pub(in crate::source) enum Begin {
    /// The newest.
    Now,
    /// This many revisions before the newest.
    Before(Revision),
    /// The `lowest` bookmark of an earlier run's consumers, if etcd still has the history of the `earlier` cursor.
    /// That cursor must cover the `highest` bookmark.
    Resume {
        earlier: Cursor,
        lowest: Revision,
        highest: Revision,
    },
    /// The given revision.
    At(Revision),
}

/// A list that is being read.
#[derive(Debug)]
pub(super) struct Listing {
    /// 0 stands for the newest revision, until the first page tells its number.
    pub(super) revision: Revision,
    /// The key at which the next page starts. `None` before the first page.
    pub(super) from: Option<Bytes>,
    keys: Cache,
    /// The puts of the difference. Collection stops at one more than [`MAX_DIFFERENCE`], which marks an overflow.
    changes: Vec<Change>,
    /// Set if the history is already known to have diverged.
    divergence: Option<Divergence>,
    /// The cluster ID and Raft term of the last page.
    cluster: Option<(u64, u64)>,
    /// The values that do not fit into a message.
    left_out: Vec<ValueTooLarge>,
    /// Whether the difference would need an oversized value. The list then needs no values for a difference.
    pub(super) misses_value: bool,
}

impl Listing {
    fn new(revision: Revision, keys: Cache, divergence: Option<Divergence>) -> Self {
        Self {
            revision,
            from: None,
            keys,
            changes: Vec::new(),
            divergence,
            cluster: None,
            left_out: Vec::new(),
            misses_value: false,
        }
    }

    /// Records the oversized values that a search has found before this list.
    pub(super) fn leave_out(&mut self, too_large: Vec<ValueTooLarge>) {
        self.misses_value = !too_large.is_empty();
        self.left_out = too_large;
    }

    /// Notes a page's header. The first page fixes the revision for all later pages.
    fn start(&mut self, header: Option<&ResponseHeader>) {
        if let Some(header) = header {
            let Probe {
                cluster,
                term,
                revision,
            } = Probe::of(header);
            self.cluster = Some((cluster, term));
            if self.revision == 0 {
                self.revision = revision;
            }
        }
    }
}

impl Machine {
    /// Starts the first list, or the proof that must precede it when the source resumes.
    pub(super) fn begin(&mut self) {
        match self.begin {
            // A proof is possible only in the same cluster, and only if etcd has reached the stored cursor. It says
            // nothing about bookmarks above that cursor.
            Begin::Resume {
                earlier,
                lowest,
                highest,
            } if self.cluster.map(|cluster| cluster.0) == Some(earlier.position.cluster)
                && (highest..=self.probed).contains(&earlier.position.revision) =>
            {
                // The proof lists keys without values at the stored cursor. If the hub needs exactly those keys, it
                // reuses them and saves a second list.
                let is_start =
                    lowest == earlier.position.revision && self.config.cache == SourceCache::Keys;
                self.state = State::Proving(Proof::of(earlier, is_start));
            }
            Begin::Resume { .. } => self.begin_now(),
            Begin::Before(revisions) => {
                // Fix the revision now, so that a retry starts at the same one.
                self.begin = Begin::At(self.probed.saturating_sub(revisions));
                self.list();
            }
            Begin::Now | Begin::At(_) => self.list(),
        }
    }

    /// Gives up resuming, because the earlier run's history cannot be proved, and starts at the newest revision.
    pub(super) fn begin_now(&mut self) {
        self.begin = Begin::Now;
        self.list();
    }

    /// Starts a list at the newest revision. Only the first list can be in the past, as [`Begin`] demands.
    pub(super) fn list(&mut self) {
        // etcd takes revision 0 for the newest, so a start in the past is at least 1.
        let revision = match self.begin {
            Begin::At(revision)
            | Begin::Resume {
                lowest: revision, ..
            } if self.cursor == 0 => revision.max(1),
            _ => 0,
        };
        self.list_at(revision, None);
    }

    /// Lists the keys of a diverged history, to publish the difference.
    pub(super) fn list_other_history(&mut self, divergence: Divergence) {
        if self.cursor == 0 {
            // Nothing is published yet, so there is no state to compare with.
            return self.reset(divergence);
        }
        tracing::error!(%divergence, "etcd's history was replaced");
        self.list_at(0, Some(divergence));
    }

    pub(super) fn list_at(&mut self, revision: Revision, divergence: Option<Divergence>) {
        let keys = Cache::new(self.config.cache);
        self.state = State::Listing(Listing::new(revision, keys, divergence));
    }

    /// Starts the hub with the keys that the proof has read.
    pub(super) fn start_with(&mut self, revision: Revision, keys: Cache) {
        let listing = Listing::new(revision, keys, None);
        self.finish_list(listing);
    }

    /// Handles a read that etcd has refused because its revision is compacted.
    pub(in crate::source) fn read_compacted(&mut self) {
        match self.state {
            // The stored cursor is compacted, so nothing can prove its history.
            State::Proving(_) => return self.begin_now(),
            // The compaction may have removed the anchor's delete. Compare the keys at the cursor instead.
            State::CheckingDelete { .. } => return self.list_at(self.cursor, None),
            _ => {}
        }
        if let Begin::At(revision)
        | Begin::Resume {
            lowest: revision, ..
        } = self.begin
        {
            // The start is too far in the past. The error does not name the oldest revision that etcd has, so halve
            // the distance with each attempt.
            let revisions = self.probed.saturating_sub(revision) / 2;
            self.begin = match revisions {
                0 => Begin::Now,
                _ => Begin::At(self.probed - revisions),
            };
        }
        self.list();
    }

    /// Handles the response to [`Call::Count`](super::Call::Count). Without a cache, a count replaces the list.
    pub(in crate::source) fn counted(&mut self, answer: &RangeResponse) {
        let count = answer.count.cast_unsigned();
        let mut listing = match mem::take(&mut self.state) {
            State::Listing(listing) => listing,
            State::CheckingDelete { anchor, is_missing } => {
                return self.counted_before(anchor, is_missing, count);
            }
            _ => return,
        };
        listing.start(answer.header.as_ref());
        listing.keys = Cache::counted(count);
        // A count names no keys, so only keys that change after it can be verified later.
        self.newest = listing.revision + 1;
        self.finish_list(listing);
    }

    /// Handles a page of keys. If `too_large` is set, the page holds only that key, without its value.
    pub(in crate::source) fn listed(
        &mut self,
        page: &RangeResponse,
        too_large: Option<ValueTooLarge>,
    ) {
        let mut listing = match mem::take(&mut self.state) {
            State::Listing(listing) => listing,
            State::Proving(proof) => {
                self.state = State::Proving(proof.with_page(page));
                return;
            }
            _ => return,
        };
        listing.start(page.header.as_ref());
        for kv in &page.kvs {
            if self.cursor > 0 && !self.is_published(kv, listing.divergence) {
                let revision = kv.mod_revision.cast_unsigned();
                if revision <= self.cursor && listing.divergence.is_none() {
                    // etcd has a change at or before the cursor that the source never published.
                    return self.diverge(Divergence::Rewritten { revision });
                }
                listing.misses_value |= too_large.is_some();
                // If the list will end in a plain lag anyway, more changes would only waste memory.
                if !listing.misses_value && listing.changes.len() <= MAX_DIFFERENCE {
                    let change = Change::put(detached(&kv.key), (self.config.encode)(kv));
                    let prev = self.cache.prev_value(&kv.key);
                    listing.changes.push(change.with_prev_value(prev));
                }
            }
            if too_large.is_some() {
                listing.keys.add_name(kv);
            } else {
                listing.keys.add(kv, self.config.encode);
            }
        }
        listing.left_out.extend(too_large);
        if page.more {
            listing.from = next_page(page);
            self.state = State::Listing(listing);
        } else {
            self.finish_list(listing);
        }
    }

    /// Whether watchers have this version of a key.
    fn is_published(&self, kv: &KeyValue, divergence: Option<Divergence>) -> bool {
        match (divergence, self.cache.values()) {
            (None, _) => self.cache.get(&kv.key) == Some(Stamp::of(kv)),
            // A diverged history can have other values at the same revisions, so only values can be compared.
            // Without cached values, every key counts as changed.
            (Some(_), Some(values)) => values.get(&kv.key) == Some(&(self.config.encode)(kv)),
            (Some(_), None) => false,
        }
    }

    /// Replaces the cache with the listed keys, and starts the hub or queues the difference.
    fn finish_list(&mut self, listing: Listing) {
        let Listing {
            revision,
            keys,
            mut changes,
            left_out,
            misses_value,
            ..
        } = listing;
        let published = self.cursor;
        let before = mem::replace(&mut self.cache, keys);
        self.replace_left_out(left_out);
        if published == 0 {
            // This is the first list, so there is no earlier state to compare with.
            self.start = Some(revision);
        } else {
            for key in before.keys().filter(|key| self.cache.get(key).is_none()) {
                let prev = before.prev_value(key);
                changes.push(Change::delete(key.clone()).with_prev_value(prev));
            }
            // Within one history, a list is never behind the cursor, and a list at the cursor matches the cache.
            let divergence = listing.divergence.or(match revision.cmp(&published) {
                Ordering::Less => Some(Divergence::WentBack {
                    revision,
                    published,
                }),
                Ordering::Equal if !changes.is_empty() => Some(Divergence::Rewritten { revision }),
                Ordering::Equal | Ordering::Greater => None,
            });
            match divergence {
                // The hub's revisions only grow, so a difference needs a revision above the cursor.
                Some(divergence) if revision <= published => return self.reset(divergence),
                // The hub adopts the new history, which may belong to another cluster.
                Some(_) => self.cluster = listing.cluster,
                None => {}
            }
            // Without the old keys or one of the new values, the difference cannot be computed.
            let is_unknown = self.config.cache == SourceCache::Nothing || misses_value;
            if revision > published && (is_unknown || changes.len() > MAX_DIFFERENCE) {
                self.updates.push(Update::Lost(revision));
            } else if revision > published {
                self.updates.push(Update::Resync(revision, changes));
            }
        }
        self.cursor = revision;
        self.cache.advance(revision);
        if self.config.cache != SourceCache::Nothing {
            self.newest = self.cache.newest();
        }
        // The list has skipped events, so the remembered ones no longer describe the state at the cursor.
        self.prints = Prints::default();
        self.recent = None;
        self.state = State::Verifying;
    }
}
