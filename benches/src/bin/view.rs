//! `make bench-view`: the CPU time of a mirror's state, in nanoseconds per row. Its argument is the number of rows.

use std::cell::RefCell;
use std::convert::Infallible;
use std::error::Error;
use std::future::ready;
use std::hint::black_box;
use std::time::Duration;

use kvwatch::mirror::{Snapshot, SnapshotReader, SnapshotRequest};
use kvwatch::{Builder, Change, Mirror, Selector};
use rustix::time::{ClockId, clock_gettime};

const SAMPLES: usize = 100_000;
/// The rows of the store that a union mirrors, and the number of its commits.
const UNION_ROWS: usize = 10_000;

fn row(id: usize) -> (String, String) {
    let user = id / 100;
    let value = format!(r#"{{"id":{id},"user_id":{user},"title":"buy some milk"}}"#);
    (format!("todos/{id}"), value)
}

fn measure(name: &str, count: usize, work: impl FnOnce()) {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let start = now();
    work();
    println!("{name}: {}", (now() - start).as_nanos() / count as u128);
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

/// Commits to a store, all of whose rows a mirror selects with a union of this many prefixes.
fn commit_beside_a_union(parts: usize) -> Result<(), Box<dyn Error>> {
    let key = |id: usize| format!("{}/{id}", id % parts);
    let state = RefCell::new(Snapshot::at(0));
    let rows = (0..UNION_ROWS).map(|id| (key(id), "old"));
    state.borrow_mut().extend(rows);
    let (mut publisher, hub, _dispatcher) = Builder::new().build()?;
    let union = Selector::any((0..parts).map(|part| Selector::prefix(format!("{part}/"))));
    let (_mirror, mut driver) = Mirror::watch(&hub, union, InMemory(&state))?;
    driver.step()?;
    let name = format!("commit with a mirror of {parts} prefixes");
    measure(&name, UNION_ROWS, || {
        for (revision, id) in (1..).zip(0..UNION_ROWS) {
            let change = Change::put(key(id), "new");
            state.borrow_mut().apply(revision, [&change]);
            let published = publisher.publish_transactions([(revision, [change])]);
            published.expect("the engine runs");
            driver.try_step().expect("the mirror follows");
        }
    });
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let rows = std::env::args()
        .nth(1)
        .map_or(Ok(1_000_000), |rows| rows.parse())?;
    let scattered = (0..SAMPLES).map(|nth| row(nth.wrapping_mul(2_654_435_761) % rows));
    let changes = Vec::from_iter(scattered.map(|(key, value)| Change::put(key, value)));
    let mut state = Snapshot::at(0);
    measure("load", rows, || state.extend((0..rows).map(row)));
    measure("get", SAMPLES, || {
        for change in &changes {
            black_box(state.get(change.key()));
        }
    });
    measure("scan", rows, || {
        for (key, value) in &state.clone().into_view() {
            black_box((key[0], value[0]));
        }
    });
    measure("commit beside a view", SAMPLES, || {
        for change in &changes {
            let _held = state.clone();
            state.apply(1, [change]);
        }
    });
    [1, 100, 10_000]
        .into_iter()
        .try_for_each(commit_beside_a_union)
}
