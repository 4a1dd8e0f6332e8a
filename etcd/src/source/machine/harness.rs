//! The test harness that drives a [`Machine`] against a fake etcd, the [`Upstream`].
//!
//! A test changes the fake etcd, for example with `write` or `compact`, and calls `step` to answer the machine's next request.
//! The harness applies each published update to a map, and asserts that the map equals etcd's keys at that revision.
//! A start or a lag sets the map to etcd's keys, as a mirror's read would.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use kvwatch::source::Update;
use kvwatch::{Change, PrevValue, Revision};

use super::upstream::{Keys, Upstream, Watch};
use super::{Begin, Call, Config, Machine};
use crate::source::{Divergence, SourceCache, ValueTooLarge};
use crate::wire::etcdserverpb::RangeResponse;
use crate::wire::mvccpb::KeyValue;

/// One seeded run of a test: the machine, the fake etcd, and the keys that the machine has published.
pub(super) struct Run {
    pub(super) machine: Machine,
    pub(super) upstream: Upstream,
    pub(super) watch: Option<Watch>,
    pub(super) rng: Rng,
    /// Whether messages have a size limit, which the value [`LARGE`] exceeds.
    pub(super) has_limit: bool,
    /// The chance out of 8, at each receive, that the wait for the anchor times out.
    pub(super) anchor_timeout_eighths: u8,
    /// The state and its revision, between a start and a reset.
    pub(super) published: Option<(Revision, BTreeMap<Bytes, Bytes>)>,
    pub(super) resets: Vec<Divergence>,
    pub(super) resyncs: usize,
    /// The number of changes of the last resync, unless it was a lag.
    pub(super) difference: Option<usize>,
}

fn values(keys: &Keys) -> BTreeMap<Bytes, Bytes> {
    let value = |(key, kv): (&Bytes, &KeyValue)| (key.clone(), kv.value.clone());
    keys.iter().map(value).collect()
}

/// A value that does not fit into a message, where there is a limit.
const LARGE: u8 = 255;

fn too_large(kv: &KeyValue) -> ValueTooLarge {
    ValueTooLarge {
        key: kv.key.clone(),
        revision: kv.mod_revision.cast_unsigned(),
        limit: 0,
    }
}

/// The default options of a source.
pub(super) const DEFAULT_CONFIG: Config = Config {
    encode: |kv| kv.value.clone(),
    prev_values: false,
    cache: SourceCache::Keys,
    resyncs: false,
};

impl Run {
    pub(super) fn new(seed: u64) -> Self {
        Self::with(DEFAULT_CONFIG, seed)
    }

    pub(super) fn with(config: Config, seed: u64) -> Self {
        Self {
            machine: Machine::new(config, Begin::Now),
            upstream: Upstream::new(),
            watch: None,
            rng: Rng::with_seed(seed),
            has_limit: false,
            anchor_timeout_eighths: 1,
            published: None,
            resets: Vec::new(),
            resyncs: 0,
            difference: None,
        }
    }

    /// A live source that has started after twenty random writes.
    pub(super) fn after_twenty_writes(config: Config, seed: u64) -> Self {
        let mut run = Self::with(config, seed);
        for _ in 0..20 {
            run.write();
        }
        run.settle();
        run
    }

    /// Commits a transaction of up to three random puts and deletes.
    pub(super) fn write(&mut self) {
        const KEYS: [&str; 5] = ["k/a", "k/b", "k/c", "k/d", "k/e"];
        let count = self.rng.usize(0..4);
        let mut changes = BTreeMap::new();
        for _ in 0..count {
            let is_large = self.has_limit && self.rng.u8(..8) == 0;
            let value = if is_large {
                LARGE
            } else {
                self.rng.u8(..LARGE)
            };
            // `None` deletes the key.
            let value = self.rng.bool().then_some(value);
            changes.insert(KEYS[self.rng.usize(..KEYS.len())], value);
        }
        self.upstream.write(changes);
    }

    /// Breaks the connection, with its watch and any request.
    pub(super) fn disconnect(&mut self) {
        self.watch = None;
        self.machine.broke();
    }

    /// Compacts etcd up to any revision.
    pub(super) fn compact(&mut self) {
        let revision = self.rng.u64(0..=self.upstream.revision());
        self.upstream.compact(revision);
    }

    /// Answers the machine's next request, and checks the resulting updates. A read gives `None` if its revision is compacted.
    pub(super) fn step(&mut self) {
        match self.machine.call() {
            Call::Connect => self.machine.probed(self.upstream.probe()),
            Call::List {
                from,
                revision,
                keys_only,
            } => match self.upstream.list(from, revision) {
                Some(mut page) => {
                    let too_large = (!keys_only)
                        .then(|| self.truncate_at_large_value(&mut page))
                        .flatten();
                    self.machine.listed(&page, too_large);
                }
                None => self.machine.read_compacted(),
            },
            Call::Search { after } => {
                let keys = self.upstream.keys(self.upstream.revision()).values();
                let is_found = |kv: &&KeyValue| kv.mod_revision.cast_unsigned() > after;
                let found = keys.filter(is_found).filter(|kv| self.is_large(kv));
                let found = found.map(too_large).collect();
                self.machine.found(found);
            }
            Call::Count { revision } => match self.upstream.count(revision) {
                Some(answer) => self.machine.counted(&answer),
                None => self.machine.read_compacted(),
            },
            Call::Verify { revision, names } => match self.upstream.verify(revision, &names) {
                Some(mut answer) => {
                    // An oversized value cannot be sent, so its key comes without it.
                    let is_large = |kv: &&mut KeyValue| self.is_large(kv);
                    let large = answer.kvs.iter_mut().filter(is_large);
                    large.for_each(|kv| kv.value.clear());
                    self.machine.verified(&answer);
                }
                None => self.machine.read_compacted(),
            },
            Call::Open { start } => {
                self.watch = Some(self.upstream.open(start, &mut self.rng));
                self.machine.opened();
            }
            Call::Receive
                if self.machine.awaits_anchor()
                    && self.rng.u8(..8) < self.anchor_timeout_eighths =>
            {
                self.machine.anchor_is_late();
            }
            Call::Receive => match &mut self.watch {
                Some(watch) => {
                    for response in self.upstream.send(watch, &mut self.rng) {
                        let kvs = response.events.iter().flat_map(|event| &event.kv);
                        if kvs.into_iter().any(|kv| self.is_large(kv)) {
                            self.machine.message_too_large();
                            break;
                        }
                        self.machine.received(response).expect("no other cancel");
                    }
                }
                None => self.disconnect(),
            },
        }
        self.apply_and_check_updates();
    }

    fn is_large(&self, kv: &KeyValue) -> bool {
        self.has_limit && kv.value == [LARGE][..]
    }

    /// Ends a page before a large value. If that value comes first, the page has only its key, so that the list still advances.
    fn truncate_at_large_value(&self, page: &mut RangeResponse) -> Option<ValueTooLarge> {
        let large = page.kvs.iter().position(|kv| self.is_large(kv))?;
        let length = large.max(1);
        page.more |= page.kvs.len() > length;
        page.kvs.truncate(length);
        let left_out = (large == 0).then(|| too_large(&page.kvs[0]));
        if left_out.is_some() {
            page.kvs[0].value.clear();
        }
        left_out
    }

    /// The large values of etcd now, by key.
    pub(super) fn large_values(&self) -> Vec<ValueTooLarge> {
        let keys = self.upstream.keys(self.upstream.revision()).values();
        keys.filter(|kv| self.is_large(kv)).map(too_large).collect()
    }

    /// Does the driver's job: publishes the updates, and then handles a reset and a start.
    fn apply_and_check_updates(&mut self) {
        for update in self.machine.take_updates() {
            match update {
                Update::Transactions(all) => all.into_iter().for_each(|it| self.apply(it.0, it.1)),
                Update::Resync(revision, changes) => {
                    (self.resyncs, self.difference) = (self.resyncs + 1, Some(changes.len()));
                    self.apply(revision, changes);
                }
                Update::Lost(revision) => {
                    (self.resyncs, self.difference) = (self.resyncs + 1, None);
                    // Mirrors read the keys anew.
                    self.published = Some((revision, values(self.upstream.keys(revision))));
                }
                other => panic!("{other:?} is the driver's"),
            }
            // A consumer must be able to store a position for every published event, unless a reset has just discarded it.
            let position = self.machine.position().map(|position| position.revision);
            let published = self.published.as_ref().map(|it| it.0);
            assert!(self.machine.divergence.is_some() || position >= published);
        }
        if let Some(divergence) = self.machine.divergence.take() {
            self.published = None;
            self.resets.push(divergence);
        }
        if let Some(revision) = self.machine.start.take() {
            assert!(
                self.published.is_none(),
                "a hub has started before the reset of the previous one"
            );
            self.published = Some((revision, values(self.upstream.keys(revision))));
        }
    }

    /// Applies one transaction, which must lead to the keys that etcd had at its revision.
    fn apply(&mut self, revision: Revision, changes: Vec<Change>) {
        let (last, state) = self.published.as_mut().expect("it was started");
        assert!(revision > *last, "{revision} after {last}");
        for change in changes {
            if self.machine.config.prev_values {
                let prev = state.get(change.key()).cloned();
                let prev = match prev {
                    Some(value) if self.has_limit && value == [LARGE][..] => PrevValue::Unavailable,
                    prev => prev.map_or(PrevValue::Absent, PrevValue::Value),
                };
                assert_eq!(change.prev_value(), &prev, "at revision {revision}");
            }
            match change.value() {
                Some(value) => state.insert(change.key().clone(), value.clone()),
                None => state.remove(change.key()),
            };
        }
        *last = revision;
        let was = values(self.upstream.keys(revision));
        assert_eq!(*state, was, "at revision {revision}");
        // The machine's cache is already at the last revision of the batch, so only that one can be compared.
        if self.machine.cursor() == revision
            && let Some(kept) = self.machine.values()
        {
            assert_eq!(kept.revision(), revision);
            let kept = kept.clone().into_view();
            let kept = kept.iter().map(|(key, value)| (key.clone(), value.clone()));
            assert_eq!(kept.collect::<BTreeMap<_, _>>(), was);
        }
    }

    /// Steps until the machine is live and has published etcd's newest revision.
    pub(super) fn settle(&mut self) {
        for _ in 0..1_000 {
            self.step();
            let now = self.upstream.revision();
            if self.published.as_ref().is_some_and(|it| it.0 == now) && self.machine.is_live() {
                return;
            }
        }
        panic!(
            "never live at {}: {:?}",
            self.upstream.revision(),
            self.machine
        );
    }
}
