//! Mirrors and state watchers of a store that counts its commits differently from the engine.

use std::convert::Infallible;
use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use futures::executor::block_on;
use kvwatch::mirror::{
    Health, MirrorDriver, MirrorError, Snapshot, SnapshotReader, SnapshotRequest, StateEvent,
    StateWatcher, Step, View,
};
use kvwatch::publishing::Entries;
use kvwatch::source::{Sink, Update};
use kvwatch::{
    Builder, Change, Dispatcher, EndReason, Lineage, Mirror, Publisher, Revision, Selector,
};
use kvwatch_tests::committed::digest;
use kvwatch_tests::{HANG, Rng, in_time, inline_engine, join_in_time, put};

/// The work of other threads during one read. It returns the state that the read finds.
type During = Box<dyn FnOnce(&mut Store) -> Snapshot + Send>;

struct Store {
    /// The state after each commit.
    states: Vec<Snapshot>,
    publisher: Publisher,
    /// A commit that awaits its publish.
    unpublished: Option<Vec<Change>>,
    /// Whether the store passes its revisions to the engine.
    numbers: bool,
    is_in_memory: bool,
    reads: u32,
    during_next_read: Option<During>,
}

impl Store {
    fn state(&self) -> Snapshot {
        self.states.last().unwrap().clone()
    }

    fn commit(&mut self, changes: &[Change]) {
        self.publish();
        let mut state = self.state();
        state.apply(state.revision() + 1, changes);
        self.states.push(state);
        // Many stores publish nothing for a commit that has changed nothing.
        self.unpublished = (self.numbers || !changes.is_empty()).then(|| changes.to_vec());
    }

    fn publish(&mut self) {
        let Some(changes) = self.unpublished.take() else {
            return;
        };
        if self.numbers {
            let transaction = (self.state().revision(), changes);
            self.publisher.publish_transactions([transaction]).unwrap();
        } else {
            self.publisher.publish_transaction(changes).unwrap();
        }
    }

    fn write(&mut self, changes: &[Change]) {
        self.commit(changes);
        self.publish();
    }

    fn assert_is(&self, view: &View) {
        let state = self.state().into_view();
        assert_eq!(Vec::from_iter(view), Vec::from_iter(&state));
    }

    fn assert_was(&self, view: &View) {
        let wanted = digest(view);
        let mut states = self.states.iter().rev();
        let is_state = states.any(|state| digest(&state.clone().into_view()) == wanted);
        assert!(is_state, "the store never had {:?}", Vec::from_iter(view));
    }
}

#[derive(Clone)]
struct Reader(Arc<Mutex<Store>>);

impl SnapshotReader for Reader {
    type Error = Infallible;

    fn read(
        &mut self,
        _: SnapshotRequest,
    ) -> impl Future<Output = Result<Snapshot, Infallible>> + Send {
        let mut store = self.0.lock().unwrap();
        store.reads += 1;
        ready(Ok(match store.during_next_read.take() {
            Some(during) => during(&mut store),
            None => store.state(),
        }))
    }

    fn in_memory(&self) -> Option<Snapshot> {
        let mut store = self.0.lock().unwrap();
        store
            .is_in_memory
            .then(|| match store.during_next_read.take() {
                Some(during) => during(&mut store),
                None => store.state(),
            })
    }
}

/// A store with a mirror of all its keys.
struct Mirrored {
    store: Reader,
    mirror: Mirror,
    driver: MirrorDriver<Reader>,
    _dispatcher: Dispatcher,
}

impl Mirrored {
    /// Starts an engine beside a store that is at `revision`.
    fn new(builder: Builder, revision: Revision) -> Self {
        let (publisher, hub, _dispatcher) = inline_engine(builder);
        let store = Reader(Arc::new(Mutex::new(Store {
            states: vec![Snapshot::at(revision)],
            publisher,
            unpublished: None,
            numbers: false,
            is_in_memory: false,
            reads: 0,
            during_next_read: None,
        })));
        let (mirror, driver) = Mirror::watch(&hub, Selector::all(), store.clone()).unwrap();
        Self {
            store,
            mirror,
            driver,
            _dispatcher,
        }
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.0.lock().unwrap()
    }

    fn during_next_read(&self, work: impl FnOnce(&mut Store) -> Snapshot + Send + 'static) {
        self.store().during_next_read = Some(Box::new(work));
    }

    /// Steps until nothing is left to do. Every view on the way must be a state of the store.
    fn settle(&mut self) {
        while self.driver.try_step().unwrap() != Step::Idle {
            self.store().assert_was(&self.mirror.view().unwrap());
        }
    }

    fn assert_follows(&mut self) {
        self.settle();
        let view = self.mirror.view().unwrap();
        self.store().assert_is(&view);
        assert_eq!(view.bookmark(), self.mirror.hub().bookmark());
        assert_eq!(self.mirror.health(), Health::Following);
    }
}

/// Applies the available items to a consumer's state, and returns the number of changes.
fn consume(events: &mut StateWatcher, state: &mut View) -> usize {
    let mut changes = 0;
    while let Ok(event) = events.try_recv() {
        match event {
            StateEvent::State(view) => *state = view,
            StateEvent::Change(event) => {
                state.apply(event.as_ref());
                changes += 1;
            }
        }
    }
    changes
}

fn both(value: &'static str) -> [Change; 2] {
    [Change::put("a", value), Change::put("b", value)]
}

#[test]
fn follows_a_restart_without_start_revision() {
    for builder in [Builder::new(), Builder::new().epoch(1)] {
        follows_a_store_that_counts_ahead(builder);
    }
}

#[test]
fn builder_alone_trusts_no_read() {
    let continued = Builder::new().continues(Lineage::default());
    for builder in [Builder::new(), Builder::new().epoch(1), continued] {
        follows_a_store_that_counts_ahead(builder.start_revision(10));
    }
}

fn follows_a_store_that_counts_ahead(builder: Builder) {
    let mut app = Mirrored::new(builder, 100);
    let mut events = app.mirror.watch_state(Selector::all()).unwrap();
    let mut state = View::default();
    for key in ["a", "b", "c"] {
        app.settle();
        consume(&mut events, &mut state);
        app.store().write(&[put(key)]);
        app.assert_follows();
        assert_eq!(consume(&mut events, &mut state), 1);
        app.store().assert_is(&state);
    }
    assert_eq!(app.store().reads, 1);
}

#[test]
fn read_during_the_first_chunk_keeps_its_revision() {
    let node = Builder::new().epoch(1);
    let single_store = Builder::new().continues(Lineage::default());
    for builder in [node, single_store] {
        let mut app = Mirrored::new(builder.start_revision(10), 10);
        let announced = app.store().publisher.publish_transactions(Entries::new());
        announced.unwrap();
        let chunk = [(11, both("1")), (12, both("2")), (13, both("3"))];
        for (_, changes) in &chunk {
            app.store().commit(changes);
            app.store().unpublished = None;
        }
        app.settle();
        assert_eq!(app.mirror.view().unwrap().bookmark().revision, 13);
        app.store().publisher.publish_transactions(chunk).unwrap();
        app.assert_follows();
        assert_eq!(app.store().reads, 1);
    }
}

#[test]
fn follows_after_a_commit_that_changed_nothing() {
    let mut app = Mirrored::new(Builder::new(), 0);
    app.store().write(&both("1"));
    app.store().write(&[]);
    app.settle();
    app.store().write(&both("2"));
    app.assert_follows();
    assert_eq!(app.store().reads, 1);
}

#[test]
fn distrusts_the_number_of_a_state_in_memory() {
    let mut app = Mirrored::new(Builder::new(), 0);
    app.settle();
    app.store().is_in_memory = true;
    app.store().write(&[]);
    app.store().write(&[put("a")]);
    // The next publish gets the number that this state already has.
    app.during_next_read(|store| {
        let state = store.state();
        store.write(&[put("b")]);
        state
    });
    app.assert_follows();
}

#[test]
fn shows_a_read_once_it_has_caught_up() {
    for ahead in [0, 1, 100] {
        let mut app = Mirrored::new(Builder::new(), ahead);
        app.during_next_read(|store| {
            store.write(&[put("a")]);
            let state = store.state();
            store.write(&[Change::delete("a")]);
            store.write(&[put("b")]);
            state
        });
        assert_eq!(app.driver.step(), Ok(Step::Loaded { revision: 3 }));
        app.assert_follows();
        assert_eq!(app.store().reads, 1);
    }
}

#[test]
fn accepts_a_read_between_commit_and_publish() {
    for (ahead, numbers) in [(0, true), (0, false), (100, false)] {
        let mut app = Mirrored::new(Builder::new(), ahead);
        app.store().numbers = numbers;
        app.store().write(&both("1"));
        app.store().commit(&both("2"));
        app.settle();
        let shown = app.mirror.view().unwrap();
        app.store().assert_is(&shown);
        assert_eq!(shown.revision(), if numbers { 2 } else { 1 });
        app.store().publish();
        app.assert_follows();
        assert_eq!(app.store().reads, 1);
    }
}

/// Replaying revision 1 over this read would undo half of the unpublished transaction.
#[test]
fn never_shows_half_of_an_unpublished_transaction() {
    for ahead in [0, 100] {
        let mut app = Mirrored::new(Builder::new(), ahead);
        app.during_next_read(|store| {
            store.write(&[Change::put("a", "1"), put("c")]);
            store.commit(&both("2"));
            store.state()
        });
        app.settle();
        app.store().publish();
        app.assert_follows();
    }
}

/// The second read, which settles the first, must not be repeated for as long as another commit runs.
#[test]
fn waits_for_a_commit_without_reading_again() {
    let (publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let publisher = Arc::new(Mutex::new(publisher));
    let writer = Arc::clone(&publisher);
    let mut reads = 0;
    let read = move |_: SnapshotRequest| {
        reads += 1;
        match reads {
            1 => _ = writer.lock().unwrap().publish_transaction(both("1")),
            2 => return Err("the second read comes later"),
            _ => assert_eq!(reads, 3),
        }
        Ok(Snapshot::at(100))
    };
    let (_mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    driver.try_step().unwrap_err();
    let commit = || driver.try_step().map(|step| assert_eq!(step, Step::Idle));
    publisher.lock().unwrap().commit(both("2"), commit).unwrap();
    assert_eq!(driver.try_step(), Ok(Step::Loaded { revision: 2 }));
}

#[test]
fn trusts_a_read_once_the_store_numbers() {
    let mut app = Mirrored::new(Builder::new(), 0);
    let mut events = app.mirror.watch_state(Selector::all()).unwrap();
    let mut state = View::default();
    // A group of commits is readable before the engine has seen any publish.
    let group = [(1, both("1")), (2, both("2"))];
    for (_, changes) in &group {
        app.store().commit(changes);
        app.store().unpublished = None;
    }
    app.settle();
    consume(&mut events, &mut state);
    for transaction in group {
        let published = app.store().publisher.publish_transactions([transaction]);
        published.unwrap();
        app.settle();
        assert_eq!(consume(&mut events, &mut state), 0);
        app.store().assert_is(&app.mirror.view().unwrap());
    }
    app.assert_follows();
    assert_eq!(app.store().reads, 1);
}

#[test]
fn trusts_a_source_before_its_first_publish() {
    let publisher = || Builder::new().spawn().unwrap().0;
    let mut sink = Sink::new(publisher());
    for _ in 0..2 {
        let read = |_: SnapshotRequest| Ok::<_, Infallible>(Snapshot::at(5));
        let (_mirror, mut driver) = Mirror::watch(&sink.source().hub(), "a", read).unwrap();
        assert_eq!(driver.step(), Ok(Step::Loaded { revision: 5 }));
        sink.apply(Update::Start(Box::new(publisher()))).unwrap();
    }
}

#[test]
fn fails_if_a_trusted_number_proves_wrong() {
    // Sparse revisions suggest that the store numbers, but still let the engine do so.
    let mut app = Mirrored::new(Builder::new().sparse_revisions(true), 0);
    app.store().numbers = false;
    (0..5).for_each(|_| app.store().write(&[]));
    app.settle();
    app.store().write(&[put("b")]);
    let error = app.driver.try_step().unwrap_err();
    assert!(matches!(error, MirrorError::WentBack { .. }), "{error}");
    assert!(error.to_string().contains("to each publish"), "{error}");
}

#[test]
fn reloads_a_read_from_within_a_jump() {
    let mut app = Mirrored::new(Builder::new(), 0);
    let mut events = app.mirror.watch_state(Selector::all()).unwrap();
    let mut state = View::default();
    app.store().write(&[put("a")]);
    // The difference never mentions a key that exists only within the jump.
    for change in [put("b"), Change::delete("b"), put("c")] {
        app.store().commit(&[change]);
        app.store().unpublished = None;
        app.settle();
        consume(&mut events, &mut state);
    }
    app.store().publisher.resync(4, [put("c")]).unwrap();
    app.assert_follows();
    consume(&mut events, &mut state);
    app.store().assert_is(&state);
}

#[test]
fn stale_read_loses_nothing() {
    let mut app = Mirrored::new(Builder::new(), 0);
    app.store().numbers = true;
    app.store().write(&[put("a")]);
    app.store().write(&[put("b")]);
    let hub = app.mirror.hub();
    (app.mirror, app.driver) = Mirror::watch(&hub, Selector::all(), app.store.clone()).unwrap();
    app.during_next_read(|store| store.states[1].clone());
    assert_eq!(app.driver.step(), Ok(Step::Loaded { revision: 1 }));
    app.assert_follows();
    assert_eq!(app.store().reads, 1);
}

/// Returns a mirror whose engine has lost a commit that the reader's replica does not have yet.
fn with_store_behind() -> Mirrored {
    let mut app = Mirrored::new(Builder::new(), 0);
    app.store().numbers = true;
    app.store().write(&[put("a")]);
    app.settle();
    app.store().publisher.lost(2).unwrap();
    app
}

fn assert_names_remedy(message: &str) {
    assert!(
        message.contains("a replica that has caught up"),
        "{message}"
    );
}

#[test]
fn pauses_while_the_store_is_behind() {
    for is_async in [false, true] {
        in_time(move || {
            let app = with_store_behind();
            let mut driver = app.driver;
            let driving = thread::spawn(move || {
                if is_async {
                    block_on(driver.run_async())
                } else {
                    driver.run()
                }
            });
            loop {
                // With pauses, this many reads take more than a minute.
                assert!(app.store.0.lock().unwrap().reads < 100, "it never pauses");
                match app.mirror.health() {
                    Health::Failing { reads: 3.., error } => break assert_names_remedy(&error),
                    _ => thread::yield_now(),
                }
            }
            // The store catches up without a publish, as a replica does.
            app.store.0.lock().unwrap().commit(&[put("b")]);
            assert!(app.mirror.wait_for(2, HANG).unwrap().contains_key("b"));
            let closed = app.store.0.lock().unwrap().publisher.close(HANG);
            closed.unwrap();
            assert_eq!(join_in_time(driving), Ok(EndReason::ShutDown));
        });
    }
}

#[test]
fn went_back_names_the_remedy() {
    let mut app = with_store_behind();
    app.store().commit(&[put("b")]);
    app.store().unpublished = None;
    app.store().write(&[put("c")]);
    app.settle();
    app.store().publisher.lost(4).unwrap();
    app.during_next_read(|store| store.states[2].clone());
    let error = app.driver.run().unwrap_err();
    let (revision, applied) = (2, 3);
    assert_eq!(error, MirrorError::WentBack { revision, applied });
    assert_names_remedy(&error.to_string());
}

fn transaction(rng: &mut Rng) -> Vec<Change> {
    let changes = (0..=rng.next_below(3)).map(|_| {
        let key = rng.next_below(6).to_string();
        match rng.next_below(4) {
            0 => Change::delete(key),
            _ => Change::put(key, rng.next_below(1_000_000).to_string()),
        }
    });
    changes.collect()
}

/// Commits a few transactions. The last one may stay unpublished.
fn write_some(store: &mut Store, rng: &mut Rng, drifts: bool) {
    for _ in 0..rng.next_below(4) {
        let changes_nothing = drifts && rng.next_below(5) == 0;
        let changes = if changes_nothing {
            Vec::new()
        } else {
            transaction(rng)
        };
        store.commit(&changes);
    }
    if rng.next_below(2) == 0 {
        store.publish();
    }
}

/// Writes before and after the snapshot of a read. If the store passes its revisions, some reads are stale.
fn busy_read(store: &mut Store, rng: &mut Rng, counts_ahead: bool) -> Snapshot {
    write_some(store, rng, counts_ahead);
    let is_stale = store.numbers && rng.next_below(3) == 0;
    let age = if is_stale { rng.next_below(6) } else { 0 };
    let state = store.states[(store.states.len() - 1).saturating_sub(age as usize)].clone();
    write_some(store, rng, counts_ahead);
    state
}

fn follow_a_random_store(seed: u64) {
    let mut rng = Rng::new(seed);
    let (start, counts_ahead, numbers) = [
        (0, false, true),
        (0, false, false),
        (0, true, false),
        (100, true, false),
    ][seed as usize % 4];
    let history = [0, 16, 1_000][rng.next_below(3) as usize];
    let builder = Builder::new().history_events(history).queue_capacity(8);
    let mut app = Mirrored::new(builder, start);
    app.store().numbers = numbers;
    app.store().is_in_memory = rng.next_below(3) == 0;
    let mut events = app.mirror.watch_state(Selector::all()).unwrap();
    let (mut state, mut shown) = (View::default(), 0);
    for round in 1..=60 {
        write_some(&mut app.store(), &mut rng, counts_ahead);
        let mut during = Rng::new(rng.next_below(u64::MAX));
        app.during_next_read(move |store| busy_read(store, &mut during, counts_ahead));
        for _ in 0..rng.next_below(3) {
            if let Err(error) = app.driver.try_step() {
                assert!(numbers && error.is_retryable(), "{error}");
            }
            if let Some(view) = app.mirror.view() {
                app.store().assert_was(&view);
                assert!(view.revision() >= shown, "the view went back");
                shown = view.revision();
            }
            consume(&mut events, &mut state);
        }
        if round % 10 == 0 {
            app.store().during_next_read = None;
            app.store().publish();
            app.assert_follows();
            consume(&mut events, &mut state);
            app.store().assert_is(&state);
        }
    }
}

#[test]
fn random_stores_equal_their_mirrors() {
    for seed in 0..400 {
        println!("seed {seed}");
        follow_a_random_store(seed);
    }
}
