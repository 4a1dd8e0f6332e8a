//! `Rekey` on a store in memory, which provides no previous values.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};
use std::{io, thread};

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, SnapshotRequest, View};
use kvwatch::source::{Freshness, Sink, Source, SourceMirror, Status, Update};
use kvwatch::{Builder, Change, EndReason, Event, PrevValue, Revision, Selector, WatchOptions};
use kvwatch::{RecvTimeoutError, Watcher};
use kvwatch_rows::derived::{self, Derivation};
use kvwatch_rows::{Rekey, RekeyError, Row, RowKey, table};

const LIMIT: Duration = Duration::from_secs(60);

/// Owners whose keys resemble each other, as JSON and as the start of a key.
const OWNERS: [(&str, &str); 6] = [
    ("1", "todos/1,"),
    ("10", "todos/10,"),
    (r#""1""#, "todos/'1',"),
    (r#""1,1""#, "todos/1%2C1,"),
    ("null", "todos/NULL,"),
    (r#""NULL""#, "todos/'NULL',"),
];

struct Store {
    sink: Sink,
    state: Arc<Mutex<Snapshot>>,
}

impl Store {
    fn new() -> Self {
        let state = Arc::new(Mutex::new(Snapshot::at(0)));
        let copy = Arc::clone(&state);
        let read = move |_: SnapshotRequest| Ok::<_, io::Error>(copy.lock().unwrap().clone());
        let mut sink = Sink::new(Builder::new().spawn().unwrap().0).reader(read);
        sink.live();
        Self { sink, state }
    }

    fn rekey(&self, keys: Selector, column: &str) -> Result<Source, RekeyError> {
        let mirror = mirror(&self.sink.source(), keys);
        Rekey::new().table("todos", [column]).spawn(mirror)
    }

    fn by_user(&self) -> Source {
        self.rekey(Selector::all(), "user").unwrap()
    }

    fn write(&mut self, changes: &[Change]) -> Revision {
        let mut state = self.state.lock().unwrap();
        let revision = state.revision() + 2;
        state.apply(revision, changes);
        revision
    }

    fn commit(&mut self, changes: Vec<Change>) {
        let update = Update::Transactions(vec![(self.write(&changes), changes)]);
        self.sink.apply(update).unwrap();
    }

    /// The rows of an owner, under the keys that they should have.
    fn rows_of(&self, (owner, prefix): (&str, &str)) -> BTreeMap<Bytes, Bytes> {
        let view = self.state.lock().unwrap().clone().into_view();
        let own = view.iter().filter(|(_, row)| is_of(owner, row));
        let key = |key: &Bytes| [prefix.as_bytes(), &key[6..]].concat().into();
        own.map(|(it, row)| (key(it), row.clone())).collect()
    }
}

fn mirror(source: &Source, keys: Selector) -> SourceMirror {
    let (mirror, driver) = source.mirror(keys).unwrap();
    thread::spawn(|| driver.run());
    mirror
}

fn put(id: u8, owner: &str, text: &str) -> Change {
    let row = format!(r#"{{"user":{owner},"text":"{text}"}}"#);
    Change::put(format!("todos/{id}"), row)
}

fn is_of(owner: &str, row: &[u8]) -> bool {
    row.starts_with(format!(r#"{{"user":{owner},"#).as_bytes())
}

fn watch(source: &Source, keys: Selector) -> Watcher {
    let options = WatchOptions::new().prev_value(true);
    source.hub().watch_with(keys, options).unwrap()
}

fn wait_for(source: &Source, is_wanted: impl Fn(&Status) -> bool) -> Status {
    let mut status = source.status();
    while !is_wanted(&status) {
        let next = source.status_after(&status, LIMIT);
        assert_ne!(next, status);
        status = next;
    }
    status
}

#[test]
fn moves_a_row_in_one_transaction() {
    let mut store = Store::new();
    store.commit(vec![put(42, "7", "old")]);
    let mut watcher = watch(&store.by_user(), Selector::all());
    let other = Change::put("settings/port", "80");
    store.commit(vec![put(42, "7", "new"), put(42, "8", "new"), other]);
    let batch = watcher.recv_batch_timeout(LIMIT).unwrap();
    let value = |change: Change| change.value().unwrap().clone();
    let old = PrevValue::Value(value(put(42, "7", "old")));
    let expected = [
        Change::delete("todos/7,42").with_prev_value(old),
        Change::put("todos/8,42", value(put(42, "8", "new"))).with_prev_value(PrevValue::Absent),
        Change::put("settings/port", "80").with_prev_value(PrevValue::Absent),
    ];
    let changes = Vec::from_iter(batch.iter().map(|it| it.to_change()));
    assert_eq!(changes, expected);
    assert_eq!((batch.first_revision(), batch.last_revision()), (4, 4));
}

/// Applies an event to an owner's rows. It must have the last value as its previous one, and no foreign value.
fn apply(owner: &str, rows: &mut BTreeMap<Bytes, Bytes>, event: &Event) {
    let old = match event.value_bytes() {
        Some(row) => {
            assert!(is_of(owner, &row), "{event:?}");
            assert_ne!(Row::parse(&row).unwrap().get::<String>("text").unwrap(), "");
            rows.insert(event.key_bytes(), row)
        }
        None => Some(rows.remove(&event.key_bytes()).unwrap()),
    };
    let old = old.map_or(PrevValue::Absent, PrevValue::Value);
    assert_eq!(event.prev_value_bytes(), old);
}

#[test]
fn owners_get_only_their_rows_in_histories() {
    for seed in 0..40 {
        println!("seed {seed}");
        let (mut random, mut store) = (fastrand::Rng::with_seed(seed), Store::new());
        let source = store.by_user();
        let watchers = OWNERS.map(|(_, prefix)| watch(&source, Selector::prefix(prefix)));
        for step in 0..60 {
            let mut changes = Vec::new();
            for _ in 0..random.u8(1..4) {
                let (id, mut owner) = (random.u8(..12), || OWNERS[random.usize(..6)].0);
                // Nobody may see this step, which the transaction overwrites.
                changes.push(put(id, owner(), ""));
                changes.push(put(id, owner(), &step.to_string()));
                changes
                    .extend((random.u8(..4) == 0).then(|| Change::delete(format!("todos/{id}"))));
            }
            let revision = store.write(&changes);
            let update = match random.u8(..10) {
                0 => Update::Lost(revision),
                1 => Update::Resync(revision, changes),
                _ => Update::Transactions(vec![(revision, changes)]),
            };
            store.sink.apply(update).unwrap();
        }
        let states = mirror(&source, source.keys());
        let state = states.mirror_after(None, LIMIT).unwrap();
        let state = state.wait_for(120, LIMIT).unwrap();
        source.hub().wait_for(120, LIMIT).unwrap();
        source.close();
        for (owner, mut watcher) in OWNERS.into_iter().zip(watchers) {
            let mut rows = BTreeMap::new();
            loop {
                match watcher.recv_timeout(LIMIT) {
                    Ok(event) => apply(owner.0, &mut rows, &event),
                    Err(RecvTimeoutError::Lagged(lag)) => assert!(lag.heals),
                    Err(RecvTimeoutError::Closed(_)) => break,
                    Err(other) => panic!("{other}"),
                }
            }
            assert_eq!(rows, store.rows_of(owner));
            assert!(state.prefix(owner.1).eq(&rows));
        }
    }
}

#[test]
fn passes_on_status_restores_and_the_end() {
    let mut store = Store::new();
    store.commit(vec![put(1, "7", "before")]);
    let source = store.by_user();
    let (first, states) = (source.hub(), mirror(&source, table("todos")));
    assert_ne!(first.epoch(), store.sink.source().hub().epoch());
    let before = states.mirror_after(None, LIMIT).unwrap();

    store.sink.failed("unreachable");
    wait_for(&source, |it| it.to_string() == "stale: unreachable");
    store.sink.refused("no password");
    wait_for(&source, |it| it.to_string() == "refused: no password");

    store.sink.apply(Update::Reset).unwrap();
    *store.state.lock().unwrap() = Snapshot::at(0);
    let next = Box::new(Builder::new().spawn().unwrap().0);
    store.sink.apply(Update::Start(next)).unwrap();
    store.commit(vec![put(1, "8", "after")]);
    store.sink.live();
    let after = states.mirror_after(Some(&before), LIMIT).unwrap();
    let after = after.wait_for(2, LIMIT).unwrap();
    assert!(after.iter().map(|(key, _)| key).eq(["todos/8,1"]));
    assert_eq!(first.end_reason(), Some(EndReason::SourceReset));
    wait_for(&source, Status::is_live);

    store.sink.end("corrupt");
    wait_for(&source, |it| it.to_string() == "ended: corrupt");
}

#[test]
fn refuses_missing_columns_and_partial_tables() {
    let mut store = Store::new();
    store.commit(vec![put(1, "7", "a")]);
    let error = |keys, column| store.rekey(keys, column).unwrap_err().to_string();
    assert!(error(table("todos"), "usr").contains("choose among user, text"));
    assert!(error(Selector::prefix("todos/1"), "user").contains("whole table"));

    let source = store.rekey(table("todos"), "USER").unwrap();
    let mut watcher = watch(&source, table("todos"));
    store.commit(vec![Change::put("todos/1", r#"{"text":"b"}"#)]);
    let end = watcher.recv_timeout(LIMIT);
    assert!(matches!(end, Err(RecvTimeoutError::Closed(_))), "{end:?}");
    let status = source.status();
    assert!(status.error().unwrap().downcast::<RekeyError>().is_some());
}

#[test]
fn prefixes_select_one_owner() {
    let one = RowKey::new("todos").column(1).prefix();
    assert!(one.matches(b"todos/1,5") && !one.matches(b"todos/10,5"));
    assert_eq!(RowKey::new("todos").prefix(), table("todos"));
}

#[test]
fn takes_over_proofs_despite_unmirrored_changes() {
    let mut store = Store::new();
    let source = store.rekey(table("todos"), "user").unwrap();
    assert_eq!(source.freshness(), None);
    for change in [put(1, "7", "a"), Change::put("other/1", "{}")] {
        store.sink.fresh(Freshness::now().earlier(LIMIT));
        wait_for(&source, Status::is_behind);
        store.commit(vec![change]);
        let proof = Freshness::now().with_stale_after(2 * LIMIT);
        store.sink.fresh(proof);
        wait_for(&source, |status| {
            status.is_live() && source.freshness() == Some(proof)
        });
        assert_eq!(
            source.hub().revision(),
            store.sink.source().hub().revision()
        );
    }
}

#[test]
fn ages_while_it_lacks_the_originals_changes() {
    let mut store = Store::new();
    let before = Freshness::now().with_stale_after(2 * LIMIT);
    store.sink.fresh(before);
    let source = store.by_user();
    let revision = store.write(&[put(1, "7", "a")]);
    let _unreadable = store.state.lock().unwrap();
    store.sink.apply(Update::Lost(revision)).unwrap();
    store.sink.fresh(Freshness::now());
    wait_for(&source, |status| !status.is_live());
    assert_eq!(source.freshness(), Some(before));
}

#[test]
fn is_live_only_with_the_outages_changes() {
    let mut store = Store::new();
    store.sink.failed("unreachable");
    let source = store.by_user();
    let missed = |id| Change::put(format!("todos/{id}"), r#"{"user":7}"#);
    let changes = Vec::from_iter((0..5_000).map(missed));
    let revision = store.write(&changes);
    store.sink.apply(Update::Resync(revision, changes)).unwrap();
    store.sink.live();
    wait_for(&source, Status::is_live);
    assert_eq!(source.hub().revision(), revision);
}

/// Changes nothing, and keeps the rows that it has seen last.
struct LastRows(Arc<Mutex<View>>);

impl Derivation for LastRows {
    fn start(&mut self, mirrored: &Selector, _: &View) -> Result<Selector, RekeyError> {
        Ok(mirrored.clone())
    }

    fn change(
        &mut self,
        keys: impl Iterator<Item = bytes::Bytes>,
        rows: [&View; 2],
    ) -> Result<Vec<Change>, RekeyError> {
        *self.0.lock().unwrap() = rows[1].clone();
        let mut changes = Vec::new();
        for key in keys {
            let [old, new] = rows.map(|rows| Some((key.clone(), rows.get(&key)?.clone())));
            derived::replace(old, new, &mut changes);
        }
        Ok(changes)
    }

    fn reader(
        &self,
    ) -> impl Fn(&View, &Selector) -> Result<Snapshot, RekeyError> + Clone + 'static {
        |_, _| unreachable!("the test reads no state")
    }
}

#[test]
fn shares_the_original_rows_with_their_mirror() {
    let mut store = Store::new();
    let original = mirror(&store.sink.source(), Selector::all());
    let copy = Arc::new(Mutex::new(View::default()));
    let derived = derived::spawn(LastRows(Arc::clone(&copy)), original.clone()).unwrap();
    let mut watcher = watch(&derived, Selector::all());
    store.commit(Vec::from_iter(
        (0..2000).map(|nth| put(1, "1", &nth.to_string())),
    ));
    let mut last = watcher.recv_timeout(LIMIT).unwrap();
    let address = |view: &View| view.get("todos/1").map(|row| row.as_ptr());
    assert_eq!(
        address(&copy.lock().unwrap()),
        address(&original.view().unwrap())
    );

    // However far ahead the mirror is, each transaction arrives with its own values.
    let changes = Vec::from_iter((0..3000).map(|nth| put(1, "1", &nth.to_string())));
    for change in &changes {
        store.commit(vec![change.clone()]);
    }
    for change in &changes {
        let event = watcher.recv_timeout(LIMIT).unwrap();
        assert_eq!(event.value_bytes().as_ref(), change.value());
        assert_eq!(event.prev_value(), PrevValue::Value(last.value().unwrap()));
        last = event;
    }
}

#[test]
fn continues_while_the_mirror_cannot_reload() {
    let read = |request: SnapshotRequest| {
        if request.has_state() {
            Err("unreachable")
        } else {
            Ok(Snapshot::at(0))
        }
    };
    let mut sink = Sink::new(Builder::new().history_events(1).spawn().unwrap().0).reader(read);
    let (original, driver) = sink.source().mirror(Selector::all()).unwrap();
    let mut driver = pin!(driver.run_async(|_| pending::<()>()));
    let mut drive = || {
        _ = driver
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()));
    };
    drive();
    let derived = Rekey::new()
        .table("todos", ["user"])
        .spawn(original)
        .unwrap();
    let mut commit = |revision| {
        let changes = vec![put(1, "1", "text"); 200];
        sink.apply(Update::Transactions(vec![(revision, changes)]))
            .unwrap();
    };
    // Only the mirror misses these.
    for revision in 1..6 {
        commit(revision);
        derived.hub().wait_for(revision, LIMIT).unwrap();
    }
    // Now the follower wants a view of the mirror, which has not noticed its lag yet.
    commit(6);
    let start = Instant::now();
    while derived
        .hub()
        .wait_for(6, Duration::from_millis(100))
        .is_err()
    {
        assert!(start.elapsed() < LIMIT);
        drive();
    }
}
