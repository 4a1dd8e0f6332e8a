//! A store in memory that publishes its commits itself, from a thread or from a task.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::Poll;

use fastrand::Rng;
use futures::executor::block_on;
use futures::{FutureExt, StreamExt, stream};
use kvwatch::mirror::{Mirror, MirrorDriver, Snapshot, SnapshotReader, SnapshotRequest};
use kvwatch::{
    Bookmark, Change, EndReason, Hub, Lineage, Lossy, Publisher, Replay, ReplayError,
    ReplayRequest, Replayed, Revision, Selector, Writer,
};
use kvwatch_tests::{HANG, put};
use parking_lot::Mutex;

use crate::options::Options;
use crate::replica::{self, Receiver, Update};
use crate::runner::note;
use crate::store::{Feature, State, Store, apply, difference};

#[derive(Clone, Default)]
struct Data {
    state: State,
    revision: Revision,
    log: Vec<(Revision, Vec<Change>)>,
    /// The last revision that was removed from the log.
    trimmed: Revision,
    lineage: Lineage,
}

#[derive(Clone, Default)]
pub(crate) struct Disk(Arc<Mutex<Data>>);

impl Replay for Disk {
    fn oldest(&self) -> Revision {
        self.0.lock().trimmed + 1
    }

    /// Reads one transaction per step.
    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        let data = self.0.lock();
        if request.from <= data.trimmed {
            let oldest = data.trimmed + 1;
            return Err(ReplayError::Compacted { oldest });
        }
        let wanted = request.from..=request.to;
        let next = data.log.iter().find(|entry| wanted.contains(&entry.0));
        Ok(Replayed {
            upto: next.map_or(request.to, |entry| entry.0),
            transactions: Vec::from_iter(next.cloned()),
        })
    }
}

impl SnapshotReader for Disk {
    type Error = Infallible;

    async fn read(&mut self, _: SnapshotRequest) -> Result<Snapshot, Infallible> {
        let data = self.0.lock();
        let mut snapshot = Snapshot::at(data.revision);
        snapshot.extend(data.state.clone());
        Ok(snapshot)
    }
}

pub(crate) struct Plain<const IS_ASYNC: bool> {
    store: Disk,
    backup: Data,
    publisher: Option<Publisher>,
    writer: Writer,
    own: Vec<Revision>,
    /// The revisions that the running process has not published one by one.
    unpublished: BTreeSet<Revision>,
    /// The last revision whose publish was refused or cancelled, or reported as lost.
    refused: Revision,
    shutdown_reason: EndReason,
    /// The state before commits that only a resync will publish.
    before_jump: Option<State>,
    rng: Rng,
}

impl<const IS_ASYNC: bool> Plain<IS_ASYNC> {
    fn publisher(&mut self) -> &mut Publisher {
        self.publisher.as_mut().expect("it runs")
    }

    pub(crate) fn driver(&mut self, keys: Selector) -> MirrorDriver<Disk> {
        let hub = self.publisher().hub();
        let mirror = Mirror::watch(&hub, keys, self.store.clone());
        mirror.unwrap().1
    }

    fn publish(&mut self, revision: Revision, changes: Vec<Change>) {
        let (is_own, way) = (self.rng.u8(..3) == 0, self.rng.u8(..6));
        note(format_args!("  way {way}, own: {is_own}"));
        let publish = if IS_ASYNC {
            publish_in_task
        } else {
            publish_on_thread
        };
        let publisher = self.publisher.as_mut().expect("it runs");
        if is_own {
            // The ways that always publish.
            publish(
                &mut publisher.by(&self.writer),
                way % 3,
                (revision, changes),
            );
            self.own.push(revision);
        } else if !publish(publisher, way, (revision, changes)) {
            self.unpublished.insert(revision);
            self.refused = revision;
        }
    }

    /// Publishes the difference that a jump has made, in the name of the writer, which must still get it.
    fn resync(&mut self) {
        let Some(before) = self.before_jump.take() else {
            return;
        };
        let data = self.store.0.lock();
        let (revision, changes) = (data.revision, difference(&before, &data.state));
        drop(data);
        note(format_args!("  resync {revision}"));
        let mut publisher = self.publisher.as_mut().expect("it runs").by(&self.writer);
        if IS_ASYNC {
            block_on(publisher.resync_async(revision, changes)).unwrap();
        } else {
            publisher.resync(revision, changes).unwrap();
        }
    }
}

type Entry = (Revision, Vec<Change>);

/// Returns whether the entry was published.
fn publish_on_thread(publisher: &mut Publisher, way: u8, entry: Entry) -> bool {
    match way {
        0 => _ = publisher.publish_transactions([entry]).unwrap(),
        1 => {
            let permit = publisher.reserve_timeout(HANG).unwrap();
            permit.publish_transactions([entry]).unwrap();
        }
        2 => {
            _ = publisher
                .reserve()
                .unwrap()
                .publish_transactions([entry])
                .unwrap();
        }
        3 => {
            let publish = publisher.publish_transactions_async([entry]);
            return futures::FutureExt::now_or_never(publish).is_some_and(|result| result.is_ok());
        }
        4 => {
            let published = publisher.publish_transactions_lossy([entry]);
            return matches!(published.unwrap(), Lossy::Queued(_));
        }
        _ => {
            publisher.lost(entry.0).unwrap();
            return false;
        }
    }
    true
}

/// Returns whether the entry was published.
fn publish_in_task(publisher: &mut Publisher, way: u8, entry: Entry) -> bool {
    match way {
        0 | 1 => _ = block_on(publisher.publish_transactions_async([entry])).unwrap(),
        2 => {
            let permit = block_on(publisher.reserve_async()).unwrap();
            permit.publish_transactions([entry]).unwrap();
        }
        3 | 4 => {
            let polled_once = publisher.publish_transactions_async([entry]).now_or_never();
            return polled_once.map(Result::unwrap).is_some();
        }
        _ => {
            drop(publisher.publish_transactions_async([entry]));
            return false;
        }
    }
    true
}

/// Checks that a closed publisher refuses a change.
fn assert_closed(publisher: &mut Publisher, way: u8) {
    let next = [(publisher.revision() + 1, [put("late")])];
    let is_accepted = match way {
        0 => block_on(publisher.publish_async(put("late"))).is_ok(),
        1 => block_on(publisher.publish_transactions_async(next)).is_ok(),
        2 => block_on(publisher.reserve_async()).is_ok(),
        3 => publisher.publish_lossy(put("late")).is_ok(),
        4 => publisher.publish_transactions(next).is_ok(),
        _ => publisher.try_publish(put("late")).is_ok(),
    };
    assert!(
        !is_accepted,
        "a closed publisher accepts a change (way {way})"
    );
}

impl<const IS_ASYNC: bool> Store for Plain<IS_ASYNC> {
    const FEATURES: &[Feature] = &[
        Feature::Backups,
        Feature::LiveBackup,
        Feature::PartialMirrors,
        Feature::Trim,
        Feature::Lineage,
        Feature::Sequences,
    ];

    fn create(rng: Rng) -> Self {
        Self {
            store: Disk::default(),
            backup: Data::default(),
            publisher: None,
            writer: Writer::new(),
            own: Vec::new(),
            unpublished: BTreeSet::new(),
            refused: 0,
            shutdown_reason: EndReason::ShutDown,
            before_jump: None,
            rng,
        }
    }

    fn start(&mut self, _: usize, options: &Options, _: &[Bookmark]) -> Hub {
        let engine = options.engine().sparse_revisions(true);
        let mut engine = engine.start_revision(self.revision());
        if self.rng.u8(..3) > 0 {
            note(format_args!("  with a replay source"));
            engine = engine.replay(self.store.clone());
        }
        let lineage = self.store.0.lock().lineage.clone();
        let (publisher, hub) = engine.continues(lineage).spawn().unwrap();
        self.store.0.lock().lineage = hub.lineage();
        (self.publisher, self.writer) = (Some(publisher), Writer::new());
        (self.own, self.unpublished, self.before_jump) = Default::default();
        hub
    }

    fn stop(&mut self, _: usize) {
        let mut publisher = self.publisher.take().expect("it runs");
        self.shutdown_reason = if std::mem::take(&mut self.refused) > publisher.revision() {
            EndReason::Unpublished
        } else {
            EndReason::ShutDown
        };
        match (self.rng.u8(..4), IS_ASYNC) {
            (0, _) => return drop(publisher),
            (1, false) => return publisher.reset(HANG).unwrap(),
            (1, true) => return block_on(publisher.reset_async()).unwrap(),
            (_, false) => publisher.close(HANG).unwrap(),
            (2, true) => drop(publisher.close_async()),
            (_, true) => block_on(publisher.close_async()).unwrap(),
        }
        assert_closed(&mut publisher, self.rng.u8(..6));
    }

    fn shutdown_reason(&self) -> EndReason {
        self.shutdown_reason
    }

    fn commit(&mut self, changes: &[Change], _: bool) {
        let mut data = self.store.0.lock();
        // Revisions may skip numbers. A jump always does, or it would be an ordinary transaction.
        let begins_jump = self.before_jump.is_none() && self.rng.u8(..12) == 0;
        if begins_jump {
            self.before_jump = Some(data.state.clone());
        }
        let revision = data.revision + 1 + u64::from(begins_jump || self.rng.u8(..8) == 0);
        data.revision = revision;
        data.log.push((revision, changes.to_vec()));
        for change in changes {
            apply(&mut data.state, change);
        }
        drop(data);
        if self.before_jump.is_none() {
            return self.publish(revision, changes.to_vec());
        }
        self.unpublished.insert(revision);
        if self.rng.bool() {
            self.resync();
        }
    }

    fn fail(&mut self) {
        let publisher = self.publisher.as_mut().expect("it runs");
        let stale = [(publisher.revision(), [put("stale")])];
        let mut publisher = publisher.by(&self.writer);
        match (self.rng.bool(), IS_ASYNC) {
            (true, false) => _ = publisher.publish_transactions(stale).unwrap_err(),
            (true, true) => _ = block_on(publisher.publish_transactions_async(stale)).unwrap_err(),
            (false, false) => publisher.reserve().unwrap().abort(),
            (false, true) => drop(publisher.reserve_async()),
        }
    }

    fn revision(&mut self) -> Revision {
        self.store.0.lock().revision
    }

    fn read_all(&mut self) -> State {
        self.store.0.lock().state.clone()
    }

    fn mirror(&mut self, _: usize, keys: Selector) -> Box<dyn Receiver> {
        replica::from_mirror(self.driver(keys))
    }

    fn typed(&mut self, _: usize, _: Option<Bookmark>) -> Option<Box<dyn Receiver>> {
        let driver = self.driver(Selector::all());
        let mut events = driver.mirror().watch_state(Selector::all()).unwrap();
        let mut mirror = Some(replica::from_mirror(driver));
        Some(replica::from_stream(stream::poll_fn(move |cx| {
            while let Some(Poll::Ready(update)) = mirror.as_mut().map(|mirror| mirror.poll(cx)) {
                mirror.take_if(|_| update.is_none());
            }
            let event = events.poll_next_unpin(cx);
            event.map(|event| Some(event?.map_or_else(Update::error, Update::from)))
        })))
    }

    fn settle(&mut self) {
        if self.publisher.is_some() {
            self.resync();
            let revision = self.revision();
            self.publisher().lost(revision).unwrap();
        }
    }

    fn back_up(&mut self) {
        self.backup = self.store.0.lock().clone();
    }

    fn restore(&mut self) {
        *self.store.0.lock() = self.backup.clone();
    }

    fn trim(&mut self) {
        let published = self.publisher().revision();
        let revision = published.saturating_sub(self.rng.u64(..4));
        note(format_args!("  up to {revision}"));
        let mut data = self.store.0.lock();
        data.trimmed = data.trimmed.max(revision);
        drop(data);
        if self.rng.bool() {
            // It is refused if the history was compacted further before.
            _ = self.publisher().compact(revision);
        }
    }

    fn keeps_prev_value(_: &Options, _: &Change) -> bool {
        true
    }

    fn may_lose(&self, revision: Revision) -> bool {
        self.unpublished.contains(&revision)
    }

    fn writer(&self) -> Option<(&Writer, &[Revision])> {
        Some((&self.writer, &self.own))
    }
}
