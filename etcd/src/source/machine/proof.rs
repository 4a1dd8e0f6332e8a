//! Reads that check etcd's history where no anchor can.
//!
//! The *newest keys* are the existing keys with the highest `mod_revision`. To *verify* a revision, the machine
//! reads the key count and the newest keys at that revision, and compares both with its own records. A *proof* does
//! the same for the stored cursor of an earlier run. That cursor has only a hash of the newest keys, so the proof
//! first lists the range to find their names.
//!
//! For example, a cursor says that revision 9 had 3 keys, and that the newest was written at 7. The proof lists the
//! keys at 9, and finds `b` with `mod_revision` 7. It then reads `b` and the count. If the hash and the count
//! match, the new hub keeps the earlier epoch, and old bookmarks stay valid.

use bytes::Bytes;
use kvwatch::Revision;

use super::{Call, MAX_ANCHOR_DISTANCE, Machine, State};
use crate::source::cache::{Cache, SourceCache, Stamp};
use crate::source::copies::own;
use crate::source::cursor::Cursor;
use crate::source::error::Divergence;
use crate::source::prints::KeysPrint;
use crate::source::recent::RecentPuts;
use crate::wire::etcdserverpb::RangeResponse;
use crate::wire::mvccpb::KeyValue;

/// The progress of checking a stored cursor against etcd.
#[derive(Debug)]
pub(super) struct Proof {
    earlier: Cursor,
    /// The key from which the next page is read. `None` before the first.
    from: Option<Bytes>,
    /// The names of the newest keys found so far.
    names: Vec<Bytes>,
    /// Whether `names` is complete.
    has_names: bool,
    /// The keys that were read, if the hub starts with them.
    keys: Option<Cache>,
}

impl Proof {
    pub(super) fn of(earlier: Cursor, keeps_keys: bool) -> Self {
        let position = &earlier.position;
        // There are no names to find if the range was empty, or if the earlier run knew no newest keys. It then
        // stored a `newest` above its revision, which no key can match.
        let has_names = position.count == 0 || position.newest > position.revision;
        Self {
            has_names,
            keys: (keeps_keys && !has_names).then(|| Cache::new(SourceCache::Keys)),
            earlier,
            from: None,
            names: Vec::new(),
        }
    }

    pub(super) fn call(&self) -> Call {
        let revision = self.earlier.position.revision;
        if self.has_names {
            let names = self.names.clone();
            return Call::Verify { revision, names };
        }
        Call::List {
            from: self.from.clone(),
            revision,
            keys_only: true,
        }
    }

    /// Collects the names of the newest keys from a page.
    pub(super) fn with_page(mut self, page: &RangeResponse) -> Self {
        let newest = self.earlier.position.newest;
        let is_newest = |kv: &&_| Stamp::of(kv).changed >= newest;
        let names = page.kvs.iter().filter(is_newest).map(|kv| own(&kv.key));
        self.names.extend(names);
        if let Some(keys) = &mut self.keys {
            page.kvs.iter().for_each(|kv| keys.add_name(kv));
        }
        self.from = next_page(page);
        self.has_names = !page.more;
        self
    }
}

impl Machine {
    /// The names of the newest keys, as far as they are known.
    pub(super) fn newest_names(&self) -> Vec<Bytes> {
        match &self.recent {
            Some(recent) => recent.last_names(),
            None => self.cache.changed_at(self.newest),
        }
    }

    /// Handles the response to [`Call::Verify`].
    pub(in crate::source) fn verified(&mut self, answer: &RangeResponse) {
        let (newest, count) = (KeysPrint::of(&answer.kvs), answer.count.cast_unsigned());
        if let State::Proving(proof) = &mut self.state {
            let Cursor { epoch, position } = proof.earlier;
            if newest != position.newest_keys || count != position.count {
                // etcd has another history. No hub exists yet, so the source starts with a new epoch.
                return self.begin_now();
            }
            self.epoch = Some(epoch);
            return match proof.keys.take() {
                Some(keys) => self.start_with(position.revision, keys),
                None => self.list(),
            };
        }
        let is_same = match &self.recent {
            Some(recent) => recent.last().1 == newest,
            None => {
                // A list has just ended, and there are no hashes to compare. Compare revisions instead, and record
                // these keys for the next check, because the watch only brings later changes.
                let mut recent = RecentPuts::after(self.newest.saturating_sub(1));
                answer.kvs.iter().for_each(|kv| recent.put(kv));
                self.recent = Some(recent);
                let is_listed = |kv: &KeyValue| self.cache.get(&kv.key) == Some(Stamp::of(kv));
                answer.kvs.iter().all(is_listed)
            }
        };
        if !is_same || count != self.cache.count() {
            let revision = self.cursor;
            return self.diverge(Divergence::Rewritten { revision });
        }
        self.state = State::Opening {
            start: self.watch_start(),
            anchor: None,
        };
    }

    /// The revision at which a watch without an anchor starts.
    ///
    /// If possible, this is right after the last event rather than after the cursor. The published history has no
    /// event between the two, so any event there reveals a divergence.
    fn watch_start(&self) -> Revision {
        let after = self.cursor + 1;
        let last = self.prints.last().map_or(self.cursor, |last| last.0);
        if self.cursor - last > MAX_ANCHOR_DISTANCE {
            // Scanning that many revisions would cost etcd too much.
            return after;
        }
        // etcd would cancel a watch that starts before its last compaction.
        (last + 1).max(self.compacted).min(after)
    }
}

/// The smallest key after this page: its last key followed by a zero byte.
pub(super) fn next_page(page: &RangeResponse) -> Option<Bytes> {
    let last = page.kvs.last()?;
    Some([&last.key[..], &[0]].concat().into())
}
