//! Bad days for every followed store, judged through its [`Source`] alone.
//!
//! 1. During an outage, the status is not live while a mirror lacks a commit. It is never refused or ended.
//! 2. Afterwards, every mirror equals the store without help, also one that was started during the outage.
//! 3. A watcher gets no lag for changes that the store still has.

pub(crate) mod file;
#[cfg(feature = "etcd")]
pub(crate) mod http;
#[cfg(feature = "etcd")]
pub(crate) mod postgres;
pub(crate) mod sqlite;

use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use kvwatch::source::{Source, SourceMirror, Status};
use kvwatch::{Change, TryRecvError, Watcher};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::ledger::Ledger;
use crate::replica::state_of;
use crate::runner::{PATIENCE, count, note};
use crate::store::{State, assert_same};

/// What a proxy answers in place of a server that is down.
#[cfg(feature = "etcd")]
pub(crate) const WRONG_ANSWERS: [&str; 4] = [
    "HTTP/1.1 404 Not Found\r\ncontent-length: 9\r\n\r\nnot found",
    "HTTP/1.1 403 Forbidden\r\ncontent-type: text/html\r\ncontent-length: 13\r\n\r\n<p>Log in</p>",
    "HTTP/1.1 429 Too Many Requests\r\ncontent-length: 0\r\n\r\n",
    "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ncontent-length: 13\r\n\r\n<p>Log in</p>",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    /// A proxy answers in place of the store.
    #[cfg(feature = "etcd")]
    WrongAnswers,
    /// Connections stay open, and carry nothing.
    #[cfg(feature = "etcd")]
    Silence,
    /// The store is down, locked or unreadable.
    FailingReads,
    /// The process cannot open another file or socket.
    NoDescriptors,
}

#[cfg(feature = "etcd")]
impl Outage {
    pub(crate) const ALL: &[Self] = &[
        Self::WrongAnswers,
        Self::Silence,
        Self::FailingReads,
        Self::NoDescriptors,
    ];
}

/// A store and its one follower. A method panics if the product fails.
pub(crate) trait Followed: Sized {
    const OUTAGES: &[Outage];
    /// Whether commits reach the store while its follower cannot.
    const IS_REMOTE: bool;
    /// Whether the follower gets the difference for an outage, in place of its changes.
    const RESYNCS: bool = false;

    /// Creates an empty store, and follows the keys that start with [`PREFIX`](crate::store::PREFIX).
    fn follow(rng: Rng) -> (Self, Source);

    fn write(&mut self, changes: &[Change]);

    /// Begins an outage. For [`Outage::NoDescriptors`], it only drops the follower's connections.
    fn begin(&mut self, outage: Outage);

    fn end(&mut self, outage: Outage);

    fn save(&mut self);

    /// Replaces the store with its backup, while the follower runs.
    fn replace(&mut self);

    /// The committed value within the value of an event.
    fn unwrap(value: &Bytes) -> Bytes {
        value.clone()
    }
}

struct Day<F> {
    store: F,
    source: Source,
    mirrors: Vec<(SourceMirror, JoinHandle<()>)>,
    ledger: Ledger,
    rng: Rng,
}

/// Runs each outage and a restore, in a random order.
pub(crate) fn run<F: Followed>(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let (store, source) = F::follow(rng.fork());
    let mut steps = Vec::from_iter(F::OUTAGES.iter().map(Some).chain([None]));
    rng.shuffle(&mut steps);
    let mut day = Day {
        store,
        source,
        mirrors: Vec::new(),
        ledger: Ledger::default(),
        rng,
    };
    day.add_mirror();
    day.commit();
    day.recover();
    for step in steps {
        match step {
            Some(outage) => day.suffer(*outage),
            None => day.restore(),
        }
    }
    day.source.close();
    for (mirror, driver) in day.mirrors {
        driver.join().unwrap();
        assert_eq!(mirror.status().to_string(), "ended");
    }
}

impl<F: Followed> Day<F> {
    fn add_mirror(&mut self) {
        let (mirror, driver) = self.source.mirror(self.source.keys()).unwrap();
        self.mirrors.push((mirror, thread::spawn(|| driver.run())));
    }

    fn commit(&mut self) {
        let changes = self.ledger.transaction(&mut self.rng, false);
        self.store.write(&changes);
        self.ledger.push(self.ledger.head() + 1, changes, false);
    }

    fn is_current(&self, mirror: &SourceMirror) -> bool {
        let state = mirror.view().map(|view| state_of(&view, F::unwrap));
        state.as_ref() == Some(&*self.ledger.state())
    }

    fn wait(&self, what: &str, is_met: impl Fn(&SourceMirror) -> bool) {
        let deadline = Instant::now() + *PATIENCE;
        for (mirror, _) in &self.mirrors {
            while !is_met(mirror) {
                let status = mirror.status();
                let is_final = !matches!(status, Status::Live | Status::Stale { .. });
                let is_over = is_final || Instant::now() > deadline;
                assert!(!is_over, "a mirror is {status}, and not {what}");
                thread::sleep(Duration::from_millis(2));
            }
        }
    }

    fn recover(&self) {
        let is_well = |it: &SourceMirror| it.status().is_live() && self.is_current(it);
        self.wait("live and current", is_well);
    }

    fn suffer(&mut self, outage: Outage) {
        note(format_args!("{outage:?}"));
        // The hub may be behind a mirror that has just read the store.
        let view = self.mirrors[0].0.view().unwrap();
        let hub = self.source.hub();
        hub.wait_for(view.revision(), *PATIENCE).unwrap();
        let mut watcher = hub.watch(self.source.keys()).unwrap();
        let state = (*self.ledger.state()).clone();
        self.commit();
        let limit = (outage == Outage::NoDescriptors).then(NoDescriptors::begin);
        self.store.begin(outage);
        if F::IS_REMOTE && limit.is_none() {
            self.commit();
        }
        self.add_mirror();
        let is_stale = |it: &SourceMirror| matches!(it.status(), Status::Stale { .. });
        self.wait("stale or current", |it| is_stale(it) || self.is_current(it));
        if !self.source.status().is_live() {
            count("stale");
        }
        // Some retries meet the outage too. Nothing depends on how many.
        thread::sleep(Duration::from_millis(self.rng.u64(..200)));
        self.wait("stale or current", |it| is_stale(it) || self.is_current(it));
        drop(limit);
        self.store.end(outage);
        self.recover();
        self.assert_delivers(&mut watcher, state);
    }

    /// Checks that the events of a watcher lead from `state` to the store's.
    fn assert_delivers(&self, watcher: &mut Watcher, mut state: State) {
        let last = self.mirrors[0].0.view().unwrap().revision();
        self.source.hub().wait_for(last, *PATIENCE).unwrap();
        while watcher.bookmark().revision < last {
            match watcher.try_recv() {
                Ok(event) => match event.value_bytes() {
                    Some(value) => drop(state.insert(event.key_bytes(), F::unwrap(&value))),
                    None => drop(state.remove(&event.key_bytes())),
                },
                Err(TryRecvError::Empty) => thread::yield_now(),
                Err(TryRecvError::Lagged(lag)) if F::RESYNCS && lag.heals => {}
                Err(error) => panic!("the store has every change, but a watcher gets: {error}"),
            }
        }
        let what = format_args!("the events do not lead to the store's state");
        assert_same(&state, &self.ledger.state(), what);
    }

    fn restore(&mut self) {
        note(format_args!("Restore"));
        self.store.save();
        let backup = self.ledger.clone();
        self.commit();
        self.recover();
        self.store.replace();
        self.ledger = backup;
        self.add_mirror();
        self.recover();
        self.commit();
        self.recover();
    }
}

/// Keeps the process from opening descriptors until it is dropped. No other history runs in this process.
struct NoDescriptors(Rlimit);

impl NoDescriptors {
    fn begin() -> Self {
        let limit = getrlimit(Resource::Nofile);
        let current = Some(0);
        setrlimit(Resource::Nofile, Rlimit { current, ..limit }).unwrap();
        Self(limit)
    }
}

impl Drop for NoDescriptors {
    fn drop(&mut self) {
        setrlimit(Resource::Nofile, self.0).unwrap();
    }
}
