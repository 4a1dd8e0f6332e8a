//! What the tests of kvwatch share.
//!
//! - A specification of a watch that uses nothing of the engine but its public types: a naive
//!   [`selector`], a [`record`] of what a watcher received, a [`checker`] that holds a record
//!   against the promises, and a [`model`] of the whole engine.
//! - Drivers: random rounds on real threads ([`stress`]) and the bodies of the fuzz targets
//!   ([`fuzz`]).
//! - A TCP [`link`] that fails as networks do.
//! - A recorder for the crate [`metrics`].
//! - A store that mirrors are compared with ([`committed`]), servers and clients of etcd's API
//!   ([`etcd`]), and the [`runtimes`] that a test body runs in, with the helpers for such bodies
//!   ([`shared`], [`mirrors`]).
//!
//! A test waits for a condition ([`eventually`]) and never for time to pass. It forces what it
//! needs and asserts nothing that scheduling decides. A test that hangs fails by its name: each
//! wait has a limit ([`HANG`], [`in_time`]), and `make test` ends a test that takes more than two
//! minutes of a free machine.

pub mod checker;
pub mod committed;
mod counting_waker;
#[cfg(feature = "etcd")]
pub mod etcd;
pub mod fuzz;
#[path = "../../databases/postgres/tests/link.rs"]
pub mod link;
pub mod metrics;
pub mod mirrors;
pub mod model;
pub mod record;
pub mod runtimes;
pub mod selector;
pub mod shared;
pub mod stress;

/// The programs in the README and the guides, which may use every crate of the workspace.
#[cfg(all(doctest, feature = "raft"))]
mod documents {
    #[doc = include_str!("../../README.md")]
    mod readme {}

    #[doc = include_str!("../../etcd/README.md")]
    mod etcd_readme {}

    #[doc = include_str!("../../databases/postgres/README.md")]
    mod postgres_readme {}

    #[doc = include_str!("../../databases/redb/README.md")]
    mod redb_readme {}

    #[doc = include_str!("../../databases/sqlite/README.md")]
    mod sqlite_readme {}

    #[doc = include_str!("../../docs/library/choosing.md")]
    mod choosing {}

    #[doc = include_str!("../../docs/library/databases.md")]
    mod databases {}

    #[doc = include_str!("../../docs/etcd/grpc.md")]
    mod etcd {}

    #[doc = include_str!("../../docs/etcd/reference/api.md")]
    mod etcd_api {}

    #[doc = include_str!("../../docs/library/reference/change-log.md")]
    mod change_log_reference {}

    #[doc = include_str!("../../docs/etcd/reference/source.md")]
    mod etcd_source_reference {}

    #[doc = include_str!("../../docs/etcd/source.md")]
    mod etcd_source {}

    #[doc = include_str!("../../docs/browser/reference/http.md")]
    mod http_reference {}

    #[doc = include_str!("../../docs/library/guarantees.md")]
    mod guarantees {}

    #[doc = include_str!("../../docs/library/store.md")]
    mod library {}

    #[doc = include_str!("../../docs/library/revisions.md")]
    mod revisions {}

    #[doc = include_str!("../../docs/library/long-polls.md")]
    mod long_polls {}

    #[doc = include_str!("../../docs/library/migrating.md")]
    mod migrating {}

    #[doc = include_str!("../../docs/command/postgres.md")]
    mod postgres {}

    #[doc = include_str!("../../docs/library/raft.md")]
    mod raft {}

    #[doc = include_str!("../../docs/library/raft-log.md")]
    mod raft_log {}

    #[doc = include_str!("../../docs/library/reference/redb.md")]
    mod redb_reference {}

    #[doc = include_str!("../../docs/command/sqlite.md")]
    mod sqlite {}

    #[doc = include_str!("../../docs/library/testing.md")]
    mod testing {}

    #[doc = include_str!("../../docs/library/writing-a-source.md")]
    mod writing_a_source {}

    #[doc = include_str!("../../docs/concepts.md")]
    mod concepts {}

    #[doc = include_str!("../../docs/library/writers.md")]
    mod writers {}

    #[doc = include_str!("../../docs/library/shutdown.md")]
    mod shutdown {}
}

use std::fmt;
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kvwatch::{
    Builder, Change, Dispatcher, EndReason, Event, Hub, LagReason, Lagged, Publisher, Revision,
    TryRecvError, Watcher,
};

pub use counting_waker::CountingWaker;

/// A put of this key, with a value that does not matter.
#[must_use]
pub fn put(key: &str) -> Change {
    Change::put(key.to_owned(), "v")
}

/// The next revision with a put of this key, for a store that numbers its commits.
#[must_use]
pub fn next_put(publisher: &Publisher, key: &str) -> [(Revision, [Change; 1]); 1] {
    [(publisher.revision() + 1, [put(key)])]
}

/// A lag of revisions that the history no longer holds.
#[must_use]
pub const fn removed(first: Revision, last: Revision) -> Lagged {
    lagged(first, last, LagReason::Removed)
}

/// A lag of revisions that a lossy publish dropped.
#[must_use]
pub const fn dropped(first: Revision, last: Revision) -> Lagged {
    lagged(first, last, LagReason::Dropped)
}

/// A lag of revisions that the replay source failed to read.
#[must_use]
pub const fn replay_failed(first: Revision, last: Revision) -> Lagged {
    lagged(first, last, LagReason::ReplayFailed)
}

/// A lag of revisions that the store could not publish. `heals` tells whether the next transaction
/// makes up for them.
#[must_use]
pub const fn lost(first: Revision, last: Revision, heals: bool) -> Lagged {
    Lagged {
        heals,
        ..lagged(first, last, LagReason::Lost)
    }
}

const fn lagged(first: Revision, last: Revision, reason: LagReason) -> Lagged {
    Lagged {
        first,
        last,
        reason,
        heals: false,
    }
}

/// An engine without a dispatcher thread: each publish dispatches on the calling thread.
///
/// Keep the dispatcher. The engine fails once it is dropped.
///
/// # Panics
/// If the builder's options are not valid.
pub fn inline_engine(builder: Builder) -> (Publisher, Hub, Dispatcher) {
    builder.build().expect("valid options")
}

/// The revisions of these events.
#[must_use]
pub fn revisions(events: impl IntoIterator<Item = Event>) -> Vec<Revision> {
    events.into_iter().map(|event| event.revision()).collect()
}

/// Receives without waiting, and returns the revisions of the events received.
///
/// # Panics
/// If there is a lag.
#[must_use]
pub fn ready_revisions(watcher: &mut Watcher) -> Vec<Revision> {
    revisions(watcher.try_iter().map(|item| item.expect("no lag")))
}

/// What a watcher has received, in short.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Received {
    /// An event of this revision.
    Event(Revision),
    /// A lag from the first revision through the second.
    Lag(Revision, Revision),
    /// The watcher's end.
    End(EndReason),
}

/// Receives everything that is ready.
pub fn received(watcher: &mut Watcher) -> Vec<Received> {
    let mut received = Vec::new();
    loop {
        match watcher.try_recv() {
            Ok(event) => received.push(Received::Event(event.revision())),
            Err(TryRecvError::Lagged(lag)) => {
                received.push(Received::Lag(lag.first, lag.last));
            }
            Err(TryRecvError::Closed(reason)) => {
                received.push(Received::End(reason));
                return received;
            }
            Err(TryRecvError::Empty) => return received,
        }
    }
}

/// The limit of one wait. A wait that reaches it hangs, and its test fails.
///
/// The limit is far beyond what a busy machine needs. No test measures anything with it.
pub const HANG: Duration = Duration::from_secs(240);

/// The limit of one test body, or of one thread to end: see [`in_time`]. It is longer than
/// [`HANG`], so that the wait that hangs is named first.
const HANG_BODY: Duration = Duration::from_secs(480);

/// Waits until `condition` holds.
///
/// # Panics
/// If the condition does not hold within [`HANG`]. The message names it as `what`.
pub fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        let waited = start.elapsed();
        assert!(waited < HANG, "never happened: {what}");
        // A long wait leaves the CPU to other tests.
        if waited < Duration::from_millis(1) {
            thread::yield_now();
        } else {
            thread::sleep(Duration::from_micros(200));
        }
    }
}

/// The size of a long random test: a fifth of `full`, or all of it under `make test-full`.
#[must_use]
pub fn scaled(full: u64) -> u64 {
    if std::env::var_os("KVWATCH_FULL").is_some() {
        full
    } else {
        full / 5
    }
}

/// How long the [`rounds`] of a test go on, in seconds. `make soak` sets more.
const ROUND_SECONDS: u64 = 5;

/// The rounds of a test that looks for a rare failure, from 1. They end once the test has had its
/// time, which `ROUND_SECONDS` sets, but not before the thousandth: a busy machine runs the same
/// test in fewer rounds.
///
/// # Panics
/// If `ROUND_SECONDS` is not a number.
pub fn rounds() -> impl Iterator<Item = u64> {
    let seconds = std::env::var("ROUND_SECONDS");
    let seconds = seconds.map_or(ROUND_SECONDS, |seconds| seconds.parse().expect("a number"));
    let deadline = Instant::now() + Duration::from_secs(seconds);
    (1..).take_while(move |&round| round <= 1000 || Instant::now() < deadline)
}

/// Runs a test body on a thread of its own, so that the test fails if the body hangs.
///
/// # Panics
/// If the body panics or does not return.
pub fn in_time<T: Send + 'static>(body: impl FnOnce() -> T + Send + 'static) -> T {
    // The box saves compiling `spawn` for each test.
    let body: Box<dyn FnOnce() -> T + Send> = Box::new(body);
    join_in_time(thread::spawn(body))
}

/// Joins a thread that is expected to end.
///
/// # Panics
/// If the thread panicked or does not end.
#[expect(clippy::must_use_candidate, reason = "most threads return nothing")]
pub fn join_in_time<T>(thread: JoinHandle<T>) -> T {
    let deadline = Instant::now() + HANG_BODY;
    while !thread.is_finished() {
        assert!(Instant::now() < deadline, "a thread hangs");
        thread::sleep(Duration::from_millis(1));
    }
    match thread.join() {
        Ok(value) => value,
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

/// A waker that looks at something when it is called: what it sees is what a very fast task would.
pub struct LookingWaker<T> {
    look: Box<dyn Fn() -> T + Send + Sync>,
    seen: Mutex<Option<T>>,
}

impl<T: Send + 'static> LookingWaker<T> {
    /// A waker that calls `look`, and what it has seen.
    pub fn pair(look: impl Fn() -> T + Send + Sync + 'static) -> (Arc<Self>, Waker) {
        let looking = Arc::new(Self {
            look: Box::new(look),
            seen: Mutex::new(None),
        });
        (Arc::clone(&looking), Waker::from(looking))
    }

    /// What the last call saw. `None` before the first.
    ///
    /// # Panics
    /// If `look` did.
    pub fn take_seen(&self) -> Option<T> {
        self.seen.lock().expect("no panic").take()
    }
}

impl<T: Send + 'static> Wake for LookingWaker<T> {
    fn wake(self: Arc<Self>) {
        let seen = (self.look)();
        *self.seen.lock().expect("no panic") = Some(seen);
    }
}

impl<T: fmt::Debug> fmt::Debug for LookingWaker<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LookingWaker").field(&self.seen).finish()
    }
}

/// A small seeded generator. The seed names a failing schedule.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// The same seed gives the same numbers.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(2).wrapping_add(0x9e37_79b9_7f4a_7c15))
    }

    /// The next number, below `bound`.
    pub fn next_below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % bound
    }
}
