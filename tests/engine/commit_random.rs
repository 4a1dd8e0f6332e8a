//! Random commits that fail, beside mirrors of their keys and of other keys. A plain map is the oracle.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::mirror::{
    MirrorDriver, Snapshot, SnapshotReader, SnapshotRequest, StateEvent, StateWatcher, Step, View,
};
use kvwatch::{Builder, Change, Hub, Mirror, Publisher, Selector};
use kvwatch_tests::inline_engine;
use parking_lot::Mutex;

const TABLES: [&str; 4] = ["a/", "b/", "c/", "d/"];

struct Store {
    rows: BTreeMap<Bytes, Bytes>,
    publisher: Publisher,
    random: fastrand::Rng,
    /// The failed commits of each table.
    failures: [usize; TABLES.len()],
    /// The reads of each table's mirror.
    reads: [usize; TABLES.len()],
}

impl Store {
    /// Commits up to two changes. A commit that fails or panics may take effect anyway. None fails in the last table.
    fn write(&mut self) {
        let random = &mut self.random;
        let fails = random.u8(..4) == 0;
        let mut changes = Vec::new();
        for _ in 0..random.u8(..3) {
            let table = random.usize(..TABLES.len() - usize::from(fails));
            self.failures[table] += usize::from(fails);
            let key = format!("{}{}", TABLES[table], random.u8(..3));
            changes.push(if random.u8(..4) == 0 {
                Change::delete(key)
            } else {
                Change::put(key, random.u32(..).to_string())
            });
        }
        let commit = || {
            if !fails || random.bool() {
                for change in &changes {
                    match change.value() {
                        Some(value) => self.rows.insert(change.key().clone(), value.clone()),
                        None => self.rows.remove(change.key()),
                    };
                }
            }
            if fails && random.bool() {
                // Unlike `panic!`, this prints nothing.
                resume_unwind(Box::new(()));
            }
            if fails { Err("locked") } else { Ok(()) }
        };
        let call = || self.publisher.commit(changes.clone(), commit);
        let result = catch_unwind(AssertUnwindSafe(call));
        assert_eq!(matches!(result, Ok(Ok(_))), !fails);
    }
}

struct Reader {
    store: Arc<Mutex<Store>>,
    table: usize,
}

impl SnapshotReader for Reader {
    type Error = String;

    /// Other writers may commit right before and after the read.
    async fn read(&mut self, request: SnapshotRequest) -> Result<Snapshot, String> {
        let mut store = self.store.lock();
        store.reads[self.table] += 1;
        if store.random.bool() {
            store.write();
        }
        let mut snapshot = Snapshot::at(request.at_least());
        snapshot.extend(store.rows.clone());
        if store.random.bool() {
            store.write();
        }
        Ok(snapshot)
    }
}

/// The mirror of one table, and a consumer of its state.
struct Follower {
    mirror: Mirror,
    driver: MirrorDriver<Reader>,
    events: StateWatcher,
    consumed: View,
}

impl Follower {
    fn new(hub: &Hub, store: Arc<Mutex<Store>>, table: usize) -> Self {
        let keys = Selector::prefix(TABLES[table]);
        let (mirror, driver) = Mirror::watch(hub, &keys, Reader { store, table }).unwrap();
        Self {
            events: mirror.watch_state(keys).unwrap(),
            consumed: View::default(),
            mirror,
            driver,
        }
    }

    /// Returns whether the driver had work.
    fn step(&mut self) -> bool {
        let step = self.driver.try_step().unwrap();
        while let Ok(event) = self.events.try_recv() {
            match event {
                StateEvent::State(view) => self.consumed = view,
                StateEvent::Change(event) => self.consumed.apply(event.as_ref()),
            }
        }
        step != Step::Idle
    }
}

fn run(seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    // The short histories cause lags for evicted events, also repeated ones.
    let history = [0, 6, 10_000][seed as usize % 3];
    let builder = Builder::new().history_events(history).queue_capacity(2);
    let (publisher, hub, _dispatcher) = inline_engine(builder);
    let store = Arc::new(Mutex::new(Store {
        rows: BTreeMap::new(),
        publisher,
        random: random.fork(),
        failures: Default::default(),
        reads: Default::default(),
    }));
    let follow = |table| Follower::new(&hub, Arc::clone(&store), table);
    let mut followers = Vec::from_iter((0..TABLES.len()).map(follow));
    for _ in 0..5 {
        for _ in 0..40 {
            store.lock().write();
            followers[random.usize(..TABLES.len())].step();
        }
        // A read writes too, so all followers must be idle in the same round.
        loop {
            let before = hub.revision();
            let had_work = Vec::from_iter(followers.iter_mut().map(Follower::step));
            if !had_work.contains(&true) && hub.revision() == before {
                break;
            }
        }
        let store = store.lock();
        for (table, follower) in followers.iter().enumerate() {
            let keys = Selector::prefix(TABLES[table]);
            let rows = Vec::from_iter(store.rows.iter().filter(|(key, _)| keys.matches(key)));
            assert_eq!(Vec::from_iter(&follower.mirror.view().unwrap()), rows);
            assert_eq!(Vec::from_iter(&follower.consumed), rows);
            if history == 10_000 {
                assert!(store.reads[table] <= 1 + store.failures[table]);
            }
        }
    }
}

#[test]
fn failed_commits_reload_only_their_own_mirrors() {
    for seed in 0..300 {
        println!("seed {seed}");
        run(seed);
    }
}
