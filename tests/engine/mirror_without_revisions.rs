//! Mirrors of a store that has no revisions, so that the engine numbers its commits.

use std::collections::VecDeque;
use std::sync::Arc;

use kvwatch::mirror::{
    MirrorDriver, Snapshot, SnapshotReader, SnapshotRequest, StateEvent, StateWatcher, Step,
};
use kvwatch::{Builder, Change, Dispatcher, Mirror, Publisher, Revision, Selector};
use kvwatch_tests::inline_engine;
use parking_lot::Mutex;

/// A revision that a store may take from the clock.
const CLOCK: Revision = 56_000_000_000_000;

/// A store with at most one row, whose value only grows.
struct Store {
    value: Option<u32>,
    publisher: Publisher,
    /// The number that the store gives to a read.
    number: fn(&SnapshotRequest) -> Revision,
    /// The work of other threads at the start of the next reads.
    during_reads: VecDeque<fn(&mut Store)>,
    reads: u32,
}

impl Store {
    fn write(&mut self) {
        let value = self.value.map_or(1, |value| value + 1);
        self.value = Some(value);
        let change = Change::put("k", value.to_string());
        self.publisher.publish(change).unwrap();
    }

    fn write_thrice(&mut self) {
        (0..3).for_each(|_| self.write());
    }

    /// Leaves by `?` under a permit.
    fn refuse(&mut self) {
        drop(self.publisher.reserve().unwrap());
    }
}

struct Reader(Arc<Mutex<Store>>);

impl SnapshotReader for Reader {
    type Error = String;

    async fn read(&mut self, request: SnapshotRequest) -> Result<Snapshot, String> {
        let mut store = self.0.lock();
        store.reads += 1;
        if let Some(work) = store.during_reads.pop_front() {
            work(&mut store);
        }
        let mut snapshot = Snapshot::at((store.number)(&request));
        snapshot.extend(store.value.map(|value| ("k", value.to_string())));
        Ok(snapshot)
    }
}

struct App {
    store: Arc<Mutex<Store>>,
    mirror: Mirror,
    driver: MirrorDriver<Reader>,
    events: StateWatcher,
    /// The values that the consumer of `events` has seen.
    seen: Vec<u32>,
    _dispatcher: Dispatcher,
}

impl App {
    fn new(builder: Builder, number: fn(&SnapshotRequest) -> Revision) -> Self {
        let (publisher, hub, _dispatcher) = inline_engine(builder);
        let store = Arc::new(Mutex::new(Store {
            value: Some(0),
            publisher,
            number,
            during_reads: VecDeque::new(),
            reads: 0,
        }));
        let (mirror, driver) = Mirror::watch(&hub, "k", Reader(Arc::clone(&store))).unwrap();
        Self {
            store,
            events: mirror.watch_state("k").unwrap(),
            seen: Vec::new(),
            mirror,
            driver,
            _dispatcher,
        }
    }

    /// Runs the driver and the consumer in turns. Both must reach the store's value, and never go back.
    #[track_caller]
    fn assert_follows(&mut self) {
        loop {
            let step = self.driver.try_step().unwrap();
            while let Ok(event) = self.events.try_recv() {
                let value = match event {
                    StateEvent::State(view) => view.get("k").cloned(),
                    StateEvent::Change(event) => event.value_bytes(),
                };
                self.seen.extend(value.map(|value| parse(&value)));
            }
            if step == Step::Idle {
                break;
            }
        }
        let view = self.mirror.view().unwrap();
        let stored = self.store.lock().value;
        assert_eq!(view.get("k").map(|value| parse(value)), stored);
        assert_eq!(view.revision(), self.mirror.hub().revision());
        assert_eq!(self.seen.last().copied(), stored);
        assert!(self.seen.is_sorted(), "{:?}", self.seen);
    }
}

fn parse(value: &[u8]) -> u32 {
    str::from_utf8(value).unwrap().parse().unwrap()
}

fn follows_refused_writes(builder: Builder, number: fn(&SnapshotRequest) -> Revision) {
    let mut app = App::new(builder, number);
    app.assert_follows();
    for _ in 0..3 {
        app.store.lock().refuse();
        app.store.lock().write();
        app.assert_follows();
    }
}

#[test]
fn follows_a_store_that_counts_fewer_commits() {
    follows_refused_writes(Builder::new(), |request| request.at_least() / 2);
}

#[test]
fn follows_rows_at_revision_zero() {
    follows_refused_writes(Builder::new(), |_| 0);
}

#[test]
fn follows_rows_at_the_requested_revision() {
    for start in [0, CLOCK] {
        let builder = Builder::new().start_revision(start);
        follows_refused_writes(builder, SnapshotRequest::at_least);
    }
}

#[test]
fn no_value_goes_back_beside_a_writer() {
    for start in [0, CLOCK] {
        let builder = Builder::new().start_revision(start);
        let mut app = App::new(builder, SnapshotRequest::at_least);
        app.store.lock().write();
        app.store.lock().during_reads.push_back(Store::write_thrice);
        app.assert_follows();
        assert_eq!(app.store.lock().reads, 1);
    }
}

#[test]
fn no_value_goes_back_after_interrupted_read() {
    let mut app = App::new(Builder::new(), SnapshotRequest::at_least);
    app.store.lock().during_reads.push_back(|store| {
        store.write_thrice();
        store.refuse();
        store.write();
    });
    app.assert_follows();
    assert_eq!(app.seen[0], 4, "the first read is shown");
}

#[test]
fn reads_once_after_evicted_events() {
    let builder = Builder::new().history_events(8).queue_capacity(1);
    let mut app = App::new(builder, SnapshotRequest::at_least);
    app.assert_follows();
    (0..20).for_each(|_| app.store.lock().write());
    app.store.lock().during_reads = [Store::write_thrice as fn(&mut Store); 5].into();
    app.assert_follows();
    assert_eq!(app.store.lock().reads, 2);
}

#[test]
fn follows_an_empty_table() {
    for start in [0, CLOCK] {
        let builder = Builder::new().start_revision(start);
        let mut app = App::new(builder, SnapshotRequest::at_least);
        app.store.lock().value = None;
        app.assert_follows();
        app.store.lock().refuse();
        let other = Change::put("other", "1");
        app.store.lock().publisher.publish(other).unwrap();
        app.assert_follows();
        app.store.lock().write();
        app.assert_follows();
    }
}

#[test]
fn mirror_without_a_store_may_start_late() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    publisher.publish(Change::put("a", "1")).unwrap();
    let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    let both = [Change::put("b", "1"), Change::put("c", "1")];
    publisher.publish_transaction(both).unwrap();
    while driver.try_step().unwrap() != Step::Idle {}
    assert_eq!(mirror.view().unwrap().len(), 3);
}

#[test]
fn error_about_revision_zero_names_the_remedy() {
    let mut app = App::new(Builder::new().start_revision(CLOCK), |_| 0);
    let message = app.driver.try_step().unwrap_err().to_string();
    assert!(
        message.contains("`Snapshot::at(request.at_least())`"),
        "{message}"
    );
}
