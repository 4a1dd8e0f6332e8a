//! Slow links, frozen followers and migrations under steady writes, for every source that has an age.
//!
//! The [`judge`] checks the promise "Fresh" all the time. After each fault, the source must be live and current again
//! without help. A history mostly sleeps, so many run at once.

mod etcd;
mod http;
mod judge;
mod postgres;
mod shared;
mod sqlite;
mod table;

use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use kvwatch::Builder;
use kvwatch::source::Source;
use kvwatch_tests::link::{Link, Pace};

use self::judge::Judge;
use self::table::{Commit, Row};
use crate::options::pick;
use crate::runner::{PATIENCE, count, note, run_parallel};

const JUDGE_EVERY: Duration = Duration::from_millis(20);
const ROWS: u8 = 5;
const HISTORIES: u64 = 3;
const PARALLEL: u64 = 16;

/// A store with one table, and the chain of sources that follows it. A method panics if the product fails.
pub(crate) trait Proven {
    /// The `stale_after` of the last source.
    const BOUND: Duration = Duration::from_millis(600);
    const HAS_SCHEMA: bool = true;

    /// Creates an empty table. The last source is the judged one.
    fn follow(rng: &mut Rng) -> (Self, Vec<Source>)
    where
        Self: Sized;

    /// Returns once the commit is durable.
    fn commit(&mut self, commit: Commit);

    fn links(&self) -> &[Link] {
        &[]
    }

    /// The part of a row's key after the table.
    fn key(row: &Row) -> String {
        row.id.to_string()
    }
}

/// An engine whose follower blocks as soon as the dispatch does, and whose replays read the store.
fn engine() -> Builder {
    Builder::new().ingress_capacity(1).history_events(16)
}

/// Blocks the thread that dispatches an event until this time.
struct Freezer(Instant);

impl Wake for Freezer {
    fn wake(self: Arc<Self>) {
        thread::sleep(self.0.saturating_duration_since(Instant::now()));
    }
}

struct History<P> {
    store: P,
    sources: Vec<Source>,
    judge: Judge,
    rng: Rng,
}

/// Runs each kind of fault that the store has, in a random order.
fn run<P: Proven>(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let (store, sources) = P::follow(&mut rng);
    let mut faults: Vec<fn(&mut History<P>)> = vec![History::freeze];
    if !store.links().is_empty() {
        faults.push(History::slow_down);
    }
    if P::HAS_SCHEMA {
        faults.push(History::migrate);
    }
    rng.shuffle(&mut faults);
    let judge = Judge::new(sources.last().unwrap(), P::BOUND, P::key);
    let mut history = History {
        store,
        sources,
        judge,
        rng,
    };
    history.write();
    history.recover();
    for fault in faults {
        fault(&mut history);
        history.recover();
    }
    history.judge.check_replay();
}

impl<P: Proven> History<P> {
    fn commit(&mut self, commit: Commit) {
        self.store.commit(commit);
        self.judge.record(commit);
    }

    fn row(&mut self) -> Row {
        Row {
            id: self.rng.u8(..ROWS),
            owner: self.rng.u8(..3),
            other: self.rng.u8(3..6),
            serial: self.judge.next_serial(),
        }
    }

    fn write(&mut self) {
        let row = self.row();
        let is_delete = self.rng.u8(..5) == 0;
        self.commit(if is_delete {
            Commit::Delete(row.id)
        } else {
            Commit::Put(row)
        });
    }

    fn write_aside(&mut self) {
        let row = self.row();
        self.commit(Commit::WriteAside(row));
    }

    /// The end of a fault that outlasts the bound.
    fn deadline(&mut self) -> Instant {
        Instant::now() + P::BOUND.mul_f64(1.5 + self.rng.f64())
    }

    fn keep_writing(&mut self, deadline: Instant, write: fn(&mut Self)) {
        while Instant::now() < deadline {
            write(self);
            for _ in 0..self.rng.u8(1..8) {
                thread::sleep(JUDGE_EVERY);
                self.judge.check();
            }
        }
    }

    fn recover(&mut self) {
        let deadline = Instant::now() + *PATIENCE;
        while !self.judge.check() {
            assert!(
                Instant::now() < deadline,
                "it does not recover: {}",
                self.judge
            );
            thread::sleep(JUDGE_EVERY);
        }
    }

    fn freeze(&mut self) {
        let nth = self.rng.usize(..self.sources.len());
        note(format_args!("source {nth} freezes"));
        let deadline = self.deadline();
        let source = &self.sources[nth];
        let mut watcher = source.hub().watch(source.keys()).unwrap();
        let waker = Waker::from(Arc::new(Freezer(deadline)));
        while watcher
            .poll_recv(&mut Context::from_waker(&waker))
            .is_ready()
        {}
        self.keep_writing(deadline, Self::write);
    }

    fn slow_down(&mut self) {
        let nth = self.rng.usize(..self.store.links().len());
        let paces = [
            Pace::Delayed(P::BOUND.mul_f64(0.3 + 1.5 * self.rng.f64())),
            Pace::BytesPerSecond(self.rng.u32(500..3_000)),
        ];
        let pace = pick(&mut self.rng, paces);
        note(format_args!("link {nth} is {pace:?}"));
        self.store.links()[nth].set_pace(pace);
        let deadline = self.deadline();
        self.keep_writing(deadline, Self::write);
        self.store.links()[nth].set_pace(Pace::Full);
    }

    fn migrate(&mut self) {
        let migration = pick(
            &mut self.rng,
            [Commit::SwapColumns, Commit::Replace, Commit::MoveAside],
        );
        note(format_args!(
            "commit {} is {migration:?}",
            self.judge.next_serial()
        ));
        count("migrated");
        self.commit(migration);
        let deadline = self.deadline();
        match migration {
            Commit::MoveAside => {
                self.keep_writing(deadline, Self::write_aside);
                self.commit(Commit::MoveBack);
            }
            Commit::Replace => self.keep_writing(deadline, |history| {
                history.write_aside();
                history.write();
            }),
            _ => self.keep_writing(deadline, Self::write),
        }
    }
}

fn check<P: Proven>() {
    run_parallel(run::<P>, HISTORIES, PARALLEL, &[]);
}

#[test]
fn of_sqlite() {
    check::<sqlite::Sqlite<true>>();
}

#[test]
fn of_read_only_sqlite() {
    check::<sqlite::Sqlite<false>>();
}

#[test]
fn of_keyed_sqlite() {
    check::<sqlite::Keyed>();
}

#[test]
fn of_http() {
    check::<http::Http<0>>();
}

#[test]
fn of_two_relays() {
    check::<http::Http<2>>();
}

#[test]
fn of_etcd() {
    check::<etcd::Etcd>();
}

#[test]
fn of_postgres() {
    check::<postgres::Postgres<{ postgres::SLOT }>>();
}

#[test]
fn of_polled_postgres() {
    check::<postgres::Postgres<{ postgres::POLLING }>>();
}

#[test]
fn of_standby_postgres() {
    check::<postgres::Postgres<{ postgres::STANDBY }>>();
}
