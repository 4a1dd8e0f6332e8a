//! The guarantees that every database gets from this crate, on fjall.

mod commits;
mod epochs;
mod example;
mod groups;
mod identity;
mod invalidations;
mod probe;
mod raft;
mod records;
mod retention;
mod threadless;
mod unsynced;
#[path = "../../examples/fjall/watched.rs"]
mod watched;

use std::path::Path;
use std::time::{Duration, Instant};

use fjall::PersistMode;
use kvwatch::{Change, Hub, RecvTimeoutError, Revision, Selector, WatchOptions, Watcher};
use kvwatch_log::Options;

use watched::WatchedFjall;

const TIMEOUT: Duration = Duration::from_secs(60);

fn open(directory: impl AsRef<Path>, options: Options) -> (WatchedFjall, Hub) {
    WatchedFjall::open(directory.as_ref(), options).unwrap()
}

fn put(database: &WatchedFjall, key: &'static str, value: &'static str) -> Revision {
    let committed = database.commit(&[Change::put(key, value)], PersistMode::SyncAll);
    committed.unwrap()
}

fn from_start() -> WatchOptions {
    WatchOptions::new().start_revision(1)
}

fn watch_all(hub: &Hub) -> Watcher {
    hub.watch_with(Selector::all(), from_start()).unwrap()
}

/// Receives this many events or lags, and describes them.
fn receive(watcher: &mut Watcher, count: usize) -> Vec<String> {
    let describe = |_| match watcher.recv_timeout(TIMEOUT) {
        Ok(event) => match event.value() {
            Some(value) => format!("{} {}={value}", event.revision(), event.key()),
            None => format!("{} {} deleted", event.revision(), event.key()),
        },
        Err(RecvTimeoutError::Lagged(lag)) => format!("lag {}-{}", lag.first, lag.last),
        Err(error) => panic!("{error}"),
    };
    (0..count).map(describe).collect()
}

fn wait_until(mut is_true: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_true() {
        assert!(Instant::now() < deadline, "not in time");
        std::thread::sleep(Duration::from_millis(1));
    }
}
