//! The state machine that decides a source's next request to etcd. It has no socket, clock or task.
//!
//! The driver asks [`Machine::call`] for a request, sends it, and passes the response to the matching method. It
//! then publishes the result of [`Machine::take_updates`].
//!
//! - The *range* is the set of keys that the source follows. A *list* reads all of them at one revision.
//! - The *cursor* is the revision up to which the machine has every change. Only a whole transaction, a progress
//!   notification or a list moves it. Other response headers do not, because a watch may be behind its header. The public
//!   `Cursor`, which a consumer stores, adds the prints that prove this revision's history.
//! - A *probe* is the linearizable read that starts each connection.
//! - A *history* is etcd's sequence of revisions. It *diverges* if it no longer matches the published changes,
//!   usually because a backup was restored. A *reset* then ends the hub, and the machine starts over.
//! - The *anchor* is the last published transaction. A resumed watch must repeat it. The machine compares their hashes,
//!   which are called [prints](super::prints).
//! - An *epoch* names one history in the hub's bookmarks.
//! - A *difference* is the set of changes between the cached keys and a new list.
//!
//! For example, the last event was at revision 7, and progress has moved the cursor to 9. After a reconnect, the
//! watch starts at 7 rather than 10. If etcd sends the same transaction, the machine drops it and is live again. If
//! etcd sends another transaction, the history has diverged. The probe alone cannot detect this: a restored backup
//! keeps the cluster ID, and its revision may have passed 9.
//!
//! | state | waits for | usual next state |
//! | --- | --- | --- |
//! | `Connecting` | a probe | at first `Listing` or `Proving`; later `Opening`, or `Verifying` without a usable anchor |
//! | `Proving` | the keys at the stored cursor of an earlier run | `Listing` |
//! | `Listing` | the next page of keys | `Verifying` |
//! | `Verifying` | the key count and the newest keys at the cursor | `Opening`; `Listing` if the cursor is compacted |
//! | `CheckingDelete` | the key count before an anchor with a delete | `Verifying`; `Listing` if that revision is compacted |
//! | `Opening` | a new watch | `Live` |
//! | `Live` | watch responses | `Connecting` after a failure; `Listing` after a compaction; `Searching` after an oversized message |
//! | `Searching` | the keys whose values exceed the message limit | `Listing` |

mod anchor;
#[cfg(test)]
mod harness;
mod left_out;
mod list;
mod proof;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod upstream;

use std::collections::BTreeMap;
use std::mem;

use bytes::Bytes;
use kvwatch::mirror::Snapshot;
use kvwatch::source::Update;
use kvwatch::{Change, PrevValue, Revision};

use super::cache::{Cache, Digest, SourceCache};
use super::copies::{detached, own};
use super::cursor::Position;
use super::error::{Divergence, ValueTooLarge};
use super::prints::{Print, Prints};
use super::recent::RecentPuts;
use crate::wire::etcdserverpb::{ResponseHeader, WatchResponse};
use crate::wire::mvccpb::{Event, KeyValue, event::EventType};
pub(super) use list::Begin;
use list::Listing;
use proof::Proof;

/// The most revisions that a watch starts before the cursor. etcd scans every revision from the start of a watch,
/// so beyond this distance it is cheaper to verify the keys.
const MAX_ANCHOR_DISTANCE: Revision = 10_000;

/// The options that affect the machine's decisions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Config {
    /// Converts a key of etcd into the value that watchers get.
    pub(super) encode: fn(&KeyValue) -> Bytes,
    /// Whether previous values are published.
    pub(super) prev_values: bool,
    pub(super) cache: SourceCache,
    /// Whether to publish a diverged history as a difference rather than reset. That requires etcd's revision to be
    /// above the cursor.
    pub(super) resyncs: bool,
}

/// The request that the driver sends next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Call {
    /// Connect to a member, and probe it.
    Connect,
    /// Read a page of the range, from this key on. Revision 0 is the newest.
    List {
        from: Option<Bytes>,
        revision: Revision,
        keys_only: bool,
    },
    /// Count the keys. Revision 0 is the newest.
    Count { revision: Revision },
    /// Count the keys at `revision`, and read the keys in `names`.
    Verify {
        revision: Revision,
        names: Vec<Bytes>,
    },
    /// Open a watch from this revision on.
    Open { start: Revision },
    /// Wait for the next response of the watch.
    Receive,
    /// Find the values that were put after this revision, and do not fit into a message.
    Search { after: Revision },
}

/// The cluster ID, Raft term and revision from a linearizable read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub(super) cluster: u64,
    pub(super) term: u64,
    pub(super) revision: Revision,
}

impl Probe {
    pub(super) fn of(header: &ResponseHeader) -> Self {
        Self {
            cluster: header.cluster_id,
            term: header.raft_term,
            revision: header.revision.cast_unsigned(),
        }
    }
}

/// See the table in the module docs.
#[derive(Debug, Default)]
enum State {
    #[default]
    Connecting,
    Proving(Proof),
    Listing(Listing),
    Verifying,
    /// The anchor contains a delete, and has not arrived intact. A compaction may be the reason.
    CheckingDelete {
        anchor: Revision,
        /// True if the watch has skipped or altered the anchor, and false if the watch is only silent.
        is_missing: bool,
    },
    Opening {
        start: Revision,
        anchor: Option<(Revision, Print)>,
    },
    Live {
        /// The transaction that the watch must begin with. `None` once it has arrived, or if none is expected.
        anchor: Option<(Revision, Print)>,
        /// The events of a response whose last fragment has not come.
        fragments: Vec<Event>,
    },
    /// The watch has more to send than fits into a message.
    Searching,
}

pub(super) fn revision_of(event: &Event) -> Revision {
    let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
    revision.cast_unsigned()
}

/// The state of a source.
#[derive(Debug)]
pub(super) struct Machine {
    config: Config,
    begin: Begin,
    /// The epoch of an earlier run, once the history was proved to be the same.
    epoch: Option<u64>,
    /// The cluster's revision at the last probe.
    probed: Revision,
    state: State,
    /// The cluster ID and the highest Raft term seen. `None` until the first probe after a start or reset.
    cluster: Option<(u64, u64)>,
    /// 0 until the first list is complete.
    cursor: Revision,
    /// The most recently written keys. `None` after a list, which may lack values, until `Verifying` reads them.
    recent: Option<RecentPuts>,
    /// The highest `mod_revision` in the last list. If the keys were only counted, the list's revision plus 1: a count
    /// names no keys, so only later changes can be verified.
    newest: Revision,
    /// The last compaction that cancelled a watch without passing the cursor. The next watch must not start below it.
    compacted: Revision,
    /// The number of keys before the anchor, which `CheckingDelete` compares with etcd's count.
    count_before: u64,
    cache: Cache,
    /// The keys whose values do not fit into a message.
    left_out: BTreeMap<Bytes, ValueTooLarge>,
    /// Whether `left_out` has changed since [`Self::take_left_out`].
    left_out_changed: bool,
    prints: Prints,
    updates: Vec<Update>,
    /// Why the hub must end. The driver takes this after the updates.
    pub(super) divergence: Option<Divergence>,
    /// The revision at which the driver starts the next hub.
    pub(super) start: Option<Revision>,
}

impl Machine {
    pub(super) fn new(config: Config, begin: Begin) -> Self {
        Self {
            config,
            begin,
            epoch: None,
            probed: 0,
            state: State::default(),
            cluster: None,
            cursor: 0,
            recent: None,
            newest: 0,
            compacted: 0,
            count_before: 0,
            cache: Cache::new(config.cache),
            left_out: BTreeMap::new(),
            left_out_changed: false,
            prints: Prints::default(),
            updates: Vec::new(),
            divergence: None,
            start: None,
        }
    }

    pub(super) fn cursor(&self) -> Revision {
        self.cursor
    }

    /// 0 until the first probe after a start or reset.
    pub(super) fn cluster_id(&self) -> u64 {
        self.cluster.map_or(0, |cluster| cluster.0)
    }

    /// The values at the cursor, if they are kept and complete.
    pub(super) fn values(&self) -> Option<&Snapshot> {
        let is_complete = self.cursor > 0 && self.left_out.is_empty();
        self.cache.values().filter(|_| is_complete)
    }

    /// Whether etcd's keys match the cache, given their `count` and their highest `mod_revision`, `newest`.
    pub(super) fn matches_cache(&self, count: u64, newest: Revision) -> bool {
        newest <= self.cursor && count == self.cache.count()
    }

    /// A hash of the keys at the cursor, for audits.
    pub(super) fn digest(&self) -> Digest {
        self.cache.digest()
    }

    /// Handles an audit that has found a mismatch between etcd and the published keys.
    pub(super) fn differs(&mut self, revision: Revision) {
        self.diverge(Divergence::Differs { revision });
    }

    /// The epoch of the earlier run, if this run continues its history.
    pub(super) fn epoch(&self) -> Option<u64> {
        self.epoch
    }

    /// The position from which a later run can resume. `None` unless the machine is live.
    pub(super) fn position(&self) -> Option<Position> {
        let cluster = self.cluster.filter(|_| self.is_live())?.0;
        let (newest, newest_keys) = self.recent.as_ref()?.last();
        Some(Position {
            cluster,
            revision: self.cursor,
            count: self.cache.count(),
            newest,
            newest_keys,
        })
    }

    /// Whether the watch is open and has proved that it continues the history.
    pub(super) fn is_live(&self) -> bool {
        matches!(self.state, State::Live { anchor: None, .. })
    }

    /// Takes the updates to publish. They are held back until a [position](Self::position) covers them, so that a
    /// consumer can store a cursor for every event. A difference therefore waits until the watch is open again.
    pub(super) fn take_updates(&mut self) -> Vec<Update> {
        if self.is_live() || self.divergence.is_some() {
            mem::take(&mut self.updates)
        } else {
            Vec::new()
        }
    }

    /// Whether updates are held back, which leaves the hub behind the cursor.
    pub(super) fn holds_changes(&self) -> bool {
        !self.updates.is_empty()
    }

    /// The request that the current state needs.
    pub(super) fn call(&self) -> Call {
        match &self.state {
            State::Connecting => Call::Connect,
            State::Proving(proof) => proof.call(),
            State::Listing(listing) if self.config.cache == SourceCache::Nothing => Call::Count {
                revision: listing.revision,
            },
            State::Listing(listing) => Call::List {
                from: listing.from.clone(),
                revision: listing.revision,
                // Values are needed for a difference and for a cache of values. The first list has no difference,
                // and neither has a list that skips an oversized value.
                keys_only: (self.cursor == 0 || listing.misses_value)
                    && self.config.cache == SourceCache::Keys,
            },
            State::Verifying => Call::Verify {
                revision: self.cursor,
                names: self.newest_names(),
            },
            State::CheckingDelete { anchor, .. } => Call::Count {
                revision: anchor - 1,
            },
            State::Opening { start, .. } => Call::Open { start: *start },
            State::Live { .. } => Call::Receive,
            State::Searching => Call::Search { after: self.cursor },
        }
    }

    /// Handles a failure of the connection, the watch or a request.
    pub(super) fn broke(&mut self) {
        self.state = State::Connecting;
        if self.cursor == 0 {
            // No hub has started yet. The next connection may reach another history, so the proof of the stored
            // cursor no longer counts.
            self.epoch = None;
        }
    }

    /// Handles the probe of a new connection.
    pub(super) fn probed(&mut self, probe: Probe) {
        self.probed = probe.revision;
        let Some((cluster, term)) = self.cluster else {
            self.cluster = Some((probe.cluster, probe.term));
            return self.begin();
        };
        if probe.cluster != cluster {
            return self.diverge(Divergence::OtherCluster);
        }
        if probe.revision < self.cursor {
            // A linearizable read is never behind, so etcd has lost published revisions. Even with `resyncs` the
            // hub must end, because its revision cannot decrease.
            return self.reset(Divergence::WentBack {
                revision: probe.revision,
                published: self.cursor,
            });
        }
        self.cluster = Some((cluster, term.max(probe.term)));
        if self.cursor == 0 {
            // The connection failed before the first list was complete.
            return self.begin();
        }
        // A lower term suggests a restored backup but does not prove it, so the keys are verified.
        self.resume(probe.term >= term);
    }

    /// Replaces a healthy watch, so that the driver can change its options.
    pub(super) fn reopen(&mut self) {
        self.resume(true);
    }

    /// The number of revisions from `start` to the cluster's revision at the last probe.
    pub(super) fn distance(&self, start: Revision) -> Revision {
        self.probed.saturating_sub(start)
    }

    fn resume(&mut self, trusts_anchor: bool) {
        let near = |revision| self.cursor - revision <= MAX_ANCHOR_DISTANCE;
        self.state = match self.prints.last() {
            Some(anchor) if near(anchor.0) && trusts_anchor => State::Opening {
                start: anchor.0,
                anchor: Some(anchor),
            },
            // The anchor is untrusted or too far back, or no event has arrived since the last list.
            _ => State::Verifying,
        };
    }

    /// Notes that the driver has requested the watch.
    pub(super) fn opened(&mut self) {
        if let State::Opening { anchor, .. } = self.state {
            self.go_live(anchor);
        }
    }

    fn go_live(&mut self, anchor: Option<(Revision, Print)>) {
        let fragments = Vec::new();
        self.state = State::Live { anchor, fragments };
    }

    /// Handles a response of the watch.
    ///
    /// # Errors
    /// Returns etcd's reason if it has cancelled the watch for anything but a compaction.
    pub(super) fn received(&mut self, response: WatchResponse) -> Result<(), String> {
        if response.canceled {
            let compacted = response.compact_revision.cast_unsigned();
            if compacted == 0 {
                self.broke();
                return Err(response.cancel_reason);
            }
            self.watch_compacted(compacted);
            return Ok(());
        }
        // An earlier response may have made the machine abandon this watch.
        let State::Live { fragments, .. } = &mut self.state else {
            return Ok(());
        };
        let is_progress = !response.created && !response.fragment && response.events.is_empty();
        fragments.extend(response.events);
        // A fragment may end within a transaction, so its events wait for the last fragment. The response that
        // confirms a new watch says nothing about its progress.
        if response.fragment || response.created {
            return Ok(());
        }
        let events = mem::take(fragments);
        if is_progress && events.is_empty() {
            let revision = response.header.map_or(0, |header| header.revision);
            self.progress(revision.cast_unsigned());
            return Ok(());
        }
        self.transactions(&events);
        Ok(())
    }

    /// Handles events that form whole transactions.
    fn transactions(&mut self, events: &[Event]) {
        for transaction in events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
            self.transaction(revision_of(&transaction[0]), transaction);
            if !matches!(self.state, State::Live { .. }) {
                // The transaction has put the history in doubt, so later events must not be published.
                break;
            }
        }
    }

    /// Handles a progress notification: the watch has sent everything up to `revision`.
    fn progress(&mut self, revision: Revision) {
        if let Some((anchor, print)) = self.anchor() {
            // Progress below the anchor comes from a lagging member, which may still send the anchor.
            if revision >= anchor {
                self.anchor_is_missing(anchor, print);
            }
        } else if revision > self.cursor {
            self.cache.advance(revision);
            self.publish(revision, Vec::new());
        }
    }

    fn transaction(&mut self, revision: Revision, events: &[Event]) {
        let print = Print::of(events);
        if let Some((anchor, expected)) = self.anchor() {
            // etcd may repeat revisions from before the anchor. No branch matches those, so they are dropped.
            if revision > anchor {
                self.anchor_is_missing(anchor, expected);
            } else if revision == anchor && print != expected {
                // The events differ. Either the history has diverged, or a compaction has removed deletes.
                self.anchor_is_missing(anchor, expected);
            } else if revision == anchor {
                self.go_live(None);
            }
            return;
        }
        if revision <= self.cursor {
            // etcd repeats revisions after some of its recoveries, and a repeat is dropped. If the events differ
            // from the published ones, or this revision had none, the history has diverged. A revision that is
            // older than all fingerprints cannot be checked.
            if self.prints.covers(revision) && self.prints.get(revision) != Some(print) {
                self.diverge(Divergence::Rewritten { revision });
            }
            return;
        }
        self.count_before = self.cache.count();
        let mut changes = Vec::with_capacity(events.len());
        for event in events {
            let Some(kv) = &event.kv else { continue };
            let change = self.change(event, kv);
            // `recent` must hold only current puts, because `Verifying` compares them with etcd's keys after a reconnect.
            if let Some(recent) = &mut self.recent {
                recent.forget(&kv.key, self.cache.last_change(&kv.key));
                if change.value().is_some() {
                    recent.put(kv);
                }
            }
            self.cache.apply(kv, &change);
            self.clear_left_out(&kv.key);
            changes.push(change);
        }
        self.prints.push(revision, print);
        self.publish(revision, changes);
    }

    fn publish(&mut self, revision: Revision, changes: Vec<Change>) {
        self.cursor = revision;
        let transactions = vec![(revision, changes)];
        self.updates.push(Update::Transactions(transactions));
    }

    /// Converts an event. Call this before applying the event to the cache, which supplies the previous value.
    fn change(&self, event: &Event, kv: &KeyValue) -> Change {
        let key = match self.config.cache {
            // The cache keeps this key, so even a short key must not keep its message in memory.
            SourceCache::Values => own(&kv.key),
            SourceCache::Nothing | SourceCache::Keys => detached(&kv.key),
        };
        let change = if event.r#type == i32::from(EventType::Delete) {
            Change::delete(key)
        } else {
            Change::put(key, (self.config.encode)(kv))
        };
        change.with_prev_value(match &event.prev_kv {
            Some(prev) => PrevValue::Value((self.config.encode)(prev)),
            // Version 1 means that this put has created the key.
            None if kv.version == 1 => PrevValue::Absent,
            None if self.config.prev_values => self.cache.prev_value(&kv.key),
            // The key had a value, but etcd was not asked for it or has compacted it.
            None => PrevValue::Unavailable,
        })
    }

    /// Handles a history that differs from the published one.
    fn diverge(&mut self, divergence: Divergence) {
        if self.config.resyncs {
            self.list_other_history(divergence);
        } else {
            self.reset(divergence);
        }
    }

    /// Ends the hub, and starts over at etcd's newest revision.
    fn reset(&mut self, divergence: Divergence) {
        *self = Self {
            // Updates that are still held back end with the old hub, whose consumers must read everything again.
            updates: self.take_updates(),
            divergence: Some(divergence),
            // The driver must learn that the old hub's oversized values no longer apply.
            left_out_changed: !self.left_out.is_empty(),
            ..Self::new(self.config, Begin::Now)
        };
    }
}
