//! The memory of a mirror's rows. One thread does all the work.

use std::cell::RefCell;
use std::convert::Infallible;
use std::future::ready;

use kvwatch::mirror::{Snapshot, SnapshotReader, SnapshotRequest, View};
use kvwatch::{Builder, Change, Mirror, Selector};

use crate::{ALONE, HEAP};

const ROWS: usize = 20_000;
/// For 64 bytes of key and value.
const MAX_BYTES_PER_ROW: usize = 190;

fn apply(view: &mut View, changes: impl Iterator<Item = Change>) {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let mut watcher = hub.watch(Selector::all()).unwrap();
    publisher.publish_transactions([(1, changes)]).unwrap();
    let _held = view.clone();
    watcher
        .recv_batch()
        .unwrap()
        .iter()
        .for_each(|event| view.apply(event));
}

#[test]
fn rows_stay_compact_through_updates_and_deletes() {
    let _alone = ALONE.lock();
    // Ascending, descending and scattered keys.
    for stride in [1, ROWS - 1, 7919] {
        let key = |nth: usize| format!("todos/{:06}", nth * stride % ROWS);
        let start = HEAP.allocated();
        let check = |view: &View, rows: usize| {
            let each = HEAP.allocated().saturating_sub(start) / rows;
            assert_eq!(view.len(), rows);
            assert!(
                each <= MAX_BYTES_PER_ROW,
                "{each} bytes for each of {rows} rows"
            );
        };
        let mut view = View::default();
        for step in [1, 3] {
            apply(
                &mut view,
                (0..ROWS)
                    .step_by(step)
                    .map(|nth| Change::put(key(nth), vec![0; 52])),
            );
            check(&view, ROWS);
        }
        let most = (0..ROWS).filter(|nth| nth % 5 != 0);
        apply(&mut view, most.map(|nth| Change::delete(key(nth))));
        check(&view, ROWS / 5);
    }
}

/// A store that shares its state with its mirror.
struct InMemory<'a>(&'a RefCell<Snapshot>);

impl SnapshotReader for InMemory<'_> {
    type Error = Infallible;

    fn read(
        &mut self,
        _: SnapshotRequest,
    ) -> impl Future<Output = Result<Snapshot, Infallible>> + Send {
        ready(Ok(self.0.borrow().clone()))
    }

    fn in_memory(&self) -> Option<Snapshot> {
        Some(self.0.borrow().clone())
    }
}

/// The bytes that a mirror of a union of this many prefixes allocates for 100 commits.
fn allocated_for_commits(parts: usize) -> usize {
    let key = |id: usize| format!("{}/{id}", id % parts);
    let state = RefCell::new(Snapshot::at(0));
    let rows = (0..ROWS).map(|id| (key(id), "old"));
    state.borrow_mut().extend(rows);
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let union = Selector::any((0..parts).map(|part| Selector::prefix(format!("{part}/"))));
    let (mirror, mut driver) = Mirror::watch(&hub, union, InMemory(&state)).unwrap();
    driver.step().unwrap();
    let start = HEAP.total_allocated();
    for revision in 1..=100 {
        let change = Change::put(key(ROWS + revision as usize), "new");
        state.borrow_mut().apply(revision, [&change]);
        let transaction = (revision, [change]);
        publisher.publish_transactions([transaction]).unwrap();
        driver.step().unwrap();
    }
    assert_eq!(mirror.view().unwrap().len(), ROWS + 100);
    HEAP.total_allocated() - start
}

#[test]
fn commit_costs_no_more_for_a_large_union() {
    let _alone = ALONE.lock();
    let [small, large] = [10, 10_000].map(allocated_for_commits);
    assert!(large < 2 * small, "{large} bytes instead of {small}");
}
