//! The suite of all sources, on RocksDB. `tests/sources/main.rs` describes its rules and variables.
#![allow(dead_code, reason = "other stores use the rest of the suite")]

// The suite needs these parts of `kvwatch-tests`. The whole package takes minutes to build.
extern crate self as kvwatch_tests;
#[path = "../../../tests/support/checker.rs"]
mod checker;
#[path = "../../../tests/support/counting_waker.rs"]
mod counting_waker;
#[path = "../../../tests/support/record.rs"]
mod record;
#[path = "../../../tests/support/selector.rs"]
mod selector;

#[path = "../../../tests/sources/files.rs"]
mod files;
#[path = "../../../tests/sources/history.rs"]
mod history;
#[path = "../../../tests/sources/ledger.rs"]
mod ledger;
#[path = "../../../tests/sources/logged.rs"]
mod logged;
#[path = "../../../tests/sources/options.rs"]
mod options;
#[path = "../../../tests/sources/process.rs"]
mod process;
#[path = "../../../tests/sources/replica.rs"]
mod replica;
#[path = "../../../tests/sources/runner.rs"]
mod runner;
#[path = "../../../tests/sources/store.rs"]
mod store;
#[path = "../../../tests/sources/threads.rs"]
mod threads;
#[path = "../../../tests/sources/watch.rs"]
mod watch;

use std::path::Path;

use kvwatch::{Change, Revision};
use kvwatch_log::Entry;
use kvwatch_rocksdb_example::{Command, Rocks};

use counting_waker::CountingWaker;
use history::History;
use logged::{Backend, Chunk, Logged, Written};
use runner::run;
use store::State;

const HANG: std::time::Duration = std::time::Duration::from_secs(240);

fn commands(changes: &[Change]) -> Vec<Command> {
    changes.iter().cloned().map(Command::Change).collect()
}

impl Backend for Rocks {
    fn open(path: &Path) -> Self {
        Self::open(path).unwrap()
    }

    fn commit(&self, entry: Entry<'_>, changes: &[Change]) -> Written<Self> {
        self.commit(entry, &commands(changes))
    }

    fn apply(&self, entry: Entry<'_>, chunk: &Chunk) -> Written<Self> {
        let chunk = chunk.iter().map(|(index, it)| (*index, commands(it)));
        self.apply(entry, &Vec::from_iter(chunk))
    }

    fn install(&self, entry: Entry<'_>, index: Revision, changes: &[Change]) -> Written<Self> {
        let (_, mut state) = Backend::read_all(self);
        for change in changes {
            store::apply(&mut state, change);
        }
        self.install(entry, index, state)
    }

    fn read_all(&self) -> (Revision, State) {
        let (revision, rows) = self.read_all().unwrap();
        let rows = rows
            .into_iter()
            .map(|(key, value)| (key.into(), value.into()));
        (revision, rows.collect())
    }

    /// The bindings have no constructor for their error.
    fn error() -> rocksdb::Error {
        let empty = files::directory();
        rocksdb::DB::list_cf(&rocksdb::Options::default(), empty.path()).unwrap_err()
    }
}

#[test]
fn concurrent_writers() {
    run(
        History::<Logged<Rocks, { logged::WRITERS }>>::run,
        200,
        logged::OUTCOMES,
    );
}

#[test]
fn raft() {
    run(
        History::<Logged<Rocks, { logged::RAFT }>>::run,
        200,
        logged::OUTCOMES,
    );
}

#[test]
fn invalidations_and_snapshots() {
    run(
        History::<Logged<Rocks, { logged::LAGS }>>::run,
        200,
        &["lagged"],
    );
}
