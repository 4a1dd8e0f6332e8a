//! The operations that a store supplies to the suite.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use futures::stream;
use kvwatch::source::Source;
use kvwatch::{Bookmark, Change, EndReason, Hub, Mirror, Revision, Selector, Writer};

use crate::options::Options;
use crate::replica::{Receiver, Update, from_mirror, from_stream};

/// The content of a database.
pub(crate) type State = BTreeMap<Bytes, Bytes>;

/// The start of every key, as watchers see it: the table `t`.
pub(crate) const PREFIX: &str = "t/";

/// The process that runs whenever a history commits, except for [`Feature::OtherWriters`].
pub(crate) const MAIN: usize = 0;
/// The second follower of the same database.
pub(crate) const SECOND: usize = 1;

/// The optional abilities of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// It has [`Store::kill`].
    Kill,
    /// It has [`Store::back_up`] and [`Store::restore`].
    Backups,
    /// A backup can be taken while [`MAIN`] runs.
    LiveBackup,
    /// A backup can be restored while the second follower runs.
    LiveRestore,
    /// It has [`Store::trim`].
    Trim,
    /// It can start the process [`SECOND`].
    SecondFollower,
    /// It can commit while no process follows the database.
    OtherWriters,
    /// It can commit without a sync.
    DeferredCommits,
    /// It obeys [`Options::values`].
    KeysOnly,
    /// It obeys [`Options::retention`], and loses no event that the retention keeps.
    Retention,
    /// Every process knows the epochs of all earlier ones.
    Lineage,
    /// It can mirror a part of a table.
    PartialMirrors,
    /// A transaction keeps the order of its changes, and may change a key twice.
    Sequences,
    /// It has [`Store::burst`].
    Bursts,
}

/// A database, and the processes that follow it. A method panics if the product fails.
pub(crate) trait Store {
    const FEATURES: &[Feature];

    /// Creates an empty database. `rng` chooses among the ways to perform each operation.
    fn create(rng: Rng) -> Self;

    /// Starts a process. Its consumers may resume from these bookmarks.
    fn start(&mut self, process: usize, options: &Options, bookmarks: &[Bookmark]) -> Hub;

    /// Shuts a process down gracefully.
    fn stop(&mut self, process: usize);

    /// The end of the watchers at the last stop, unless that was a reset.
    fn shutdown_reason(&self) -> EndReason {
        EndReason::ShutDown
    }

    /// Commits one transaction. The changes carry their previous values, and delete only keys that exist.
    fn commit(&mut self, changes: &[Change], is_durable: bool);

    /// Commits these transactions at once and durably, in any order, and returns the revision of each.
    fn burst(&mut self, _transactions: &[Vec<Change>]) -> Vec<Revision> {
        unreachable!("needs Feature::Bursts");
    }

    /// Makes a call that fails or is aborted, and so commits nothing.
    fn fail(&mut self);

    /// The revision of the last commit.
    fn revision(&mut self) -> Revision;

    /// Reads the database without the product.
    fn read_all(&mut self) -> State;

    /// The source of a process that follows the database. A store that publishes by itself has none, and implements
    /// [`mirror`](Self::mirror) and [`typed`](Self::typed).
    fn source(&self, _process: usize) -> Source {
        unreachable!("the store is not followed");
    }

    /// A mirror of these keys: of all, without [`Feature::PartialMirrors`].
    fn mirror(&mut self, process: usize, keys: Selector) -> Box<dyn Receiver> {
        let source = self.source(process);
        from_mirror(
            Mirror::watch(&source.hub(), keys, source.reader())
                .unwrap()
                .1,
        )
    }

    /// A typed receiver of all keys, if the store has one. It may ignore `after`, and begin with the content.
    fn typed(&mut self, process: usize, _after: Option<Bookmark>) -> Option<Box<dyn Receiver>> {
        let (mirror, driver) = self.source(process).mirror(Selector::all()).unwrap();
        let events = mirror.watch_state(Selector::all()).unwrap();
        std::thread::spawn(|| driver.run());
        Some(from_stream(stream::unfold(events, async |mut events| {
            Some((Update::from(events.recv_async().await.ok()?), events))
        })))
    }

    /// Ends whatever keeps commits from being published, such as a missing sync or a cut connection.
    fn settle(&mut self) {}

    /// Ends every process at once, as `kill -9` does.
    fn kill(&mut self) {
        unreachable!("needs Feature::Kill");
    }

    /// Takes a backup of every commit. [`MAIN`] is stopped, unless the source has [`Feature::LiveBackup`].
    fn back_up(&mut self) {
        unreachable!("needs Feature::Backups");
    }

    /// Restores the last backup while [`MAIN`] is stopped.
    fn restore(&mut self) {
        unreachable!("needs Feature::Backups");
    }

    /// Removes old events now.
    fn trim(&mut self) {
        unreachable!("needs Feature::Trim");
    }

    /// The committed value within the value of an event.
    fn decode(value: &Bytes) -> Bytes {
        value.clone()
    }

    /// Whether the event of a change must carry its previous value, if it is committed with these options.
    fn keeps_prev_value(options: &Options, _change: &Change) -> bool {
        options.prev_values && options.values
    }

    /// Whether watchers may be told that this revision was lost or dropped.
    fn may_lose(&self, _revision: Revision) -> bool {
        true
    }

    /// The writer of the running process, and the revisions that it has published.
    fn writer(&self) -> Option<(&Writer, &[Revision])> {
        None
    }
}

/// The key of a change within its table.
pub(crate) fn row_key(change: &Change) -> &str {
    str::from_utf8(&change.key()[PREFIX.len()..]).unwrap()
}

/// The value of a put.
pub(crate) fn row_value(change: &Change) -> Option<&str> {
    change.value().map(|value| str::from_utf8(value).unwrap())
}

/// The put that watchers see for a row.
pub(crate) fn entry(key: &str, value: &str) -> (Bytes, Bytes) {
    (format!("{PREFIX}{key}").into(), value.to_owned().into())
}

/// Applies a change, and returns the previous value.
pub(crate) fn apply(state: &mut State, change: &Change) -> Option<Bytes> {
    match change.value() {
        Some(value) => state.insert(change.key().clone(), value.clone()),
        None => state.remove(change.key()),
    }
}

/// The changes that turn one state into another.
pub(crate) fn difference(from: &State, to: &State) -> Vec<Change> {
    let puts = to.iter().filter(|(key, new)| from.get(*key) != Some(new));
    let puts = puts.map(|(key, value)| Change::put(key.clone(), value.clone()));
    let gone = from.keys().filter(|key| !to.contains_key(*key));
    puts.chain(gone.cloned().map(Change::delete)).collect()
}

/// Panics with the first differences, unless two states are equal.
#[track_caller]
pub(crate) fn assert_same(found: &State, expected: &State, what: std::fmt::Arguments<'_>) {
    if found != expected {
        let lacking = difference(found, expected).into_iter().take(3);
        let lacking = lacking.map(|change| (found.get(change.key()), change));
        panic!("{what}; (found, lacking): {:?}", Vec::from_iter(lacking));
    }
}
