//! The rules of the promise "Fresh", judged by the test's own clock and ledger.
//!
//! 1. A mirror always shows a state that the table once had, and never returns to an earlier one.
//! 2. A live mirror has every commit that is older than the bound. A missing table is no state.
//! 3. A live source publishes no such commit later.
//! 4. Every row of an event was once in the table, under that key. This holds for replays too.
//!
//! A commit is timed after it returns, and a status before it is read. A slow machine only makes the rules more lenient.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{fmt, mem, thread};

use kvwatch::source::{Source, SourceMirror};
use kvwatch::{
    Bookmark, Event, RecvTimeoutError, Revision, TryRecvError, WatchError, WatchOptions, Watcher,
};

use super::table::{Commit, Row};
use crate::runner::{PATIENCE, count};

type Rows = BTreeMap<u8, Row>;

/// The table after a commit.
#[derive(Clone)]
struct State {
    committed: Instant,
    rows: Rows,
    is_missing: bool,
}

pub(super) struct Judge {
    mirror: SourceMirror,
    watcher: Watcher,
    start: Bookmark,
    bound: Duration,
    key: fn(&Row) -> String,
    /// By the serial number of their commit.
    states: Vec<State>,
    /// The earliest state that the mirror may still show.
    shown: usize,
    /// The last commit that the watcher has received, or may have lost in a lag.
    received: usize,
    /// For revisions at which the source was live, the last commit that it had to have.
    claims: BTreeMap<Revision, usize>,
    was_live: bool,
}

impl Judge {
    pub(super) fn new(source: &Source, bound: Duration, key: fn(&Row) -> String) -> Self {
        let (mirror, driver) = source.mirror(source.keys()).unwrap();
        thread::spawn(|| driver.run());
        assert!(mirror.mirror_after(None, *PATIENCE).is_some());
        let watcher = source.hub().watch(source.keys()).unwrap();
        let empty = State {
            committed: Instant::now(),
            rows: Rows::new(),
            is_missing: false,
        };
        Self {
            mirror,
            start: watcher.bookmark(),
            watcher,
            bound,
            key,
            states: vec![empty],
            shown: 0,
            received: 0,
            claims: BTreeMap::new(),
            was_live: false,
        }
    }

    pub(super) fn next_serial(&self) -> usize {
        self.states.len()
    }

    pub(super) fn record(&mut self, commit: Commit) {
        let mut state = self.states.last().unwrap().clone();
        state.committed = Instant::now();
        match commit {
            Commit::Put(row) => _ = state.rows.insert(row.id, row),
            Commit::Delete(id) => _ = state.rows.remove(&id),
            Commit::SwapColumns => {
                for row in state.rows.values_mut() {
                    mem::swap(&mut row.owner, &mut row.other);
                }
            }
            Commit::Replace => state.rows.clear(),
            Commit::MoveAside => state.is_missing = true,
            Commit::MoveBack => state.is_missing = false,
            Commit::WriteAside(_) => {}
        }
        self.states.push(state);
    }

    /// Checks the rules. Returns whether the mirror is live and current.
    pub(super) fn check(&mut self) -> bool {
        let is_due = |state: &State| state.committed.elapsed() > self.bound;
        let due = self.states.iter().rposition(is_due).unwrap_or(0);
        let source = self.mirror.source();
        if source.status().is_live() {
            self.claims.insert(source.hub().revision(), due);
        }
        let is_live = self.mirror.status().is_live();
        if mem::replace(&mut self.was_live, is_live) && !is_live {
            count("stale");
        }
        let view = self.mirror.view().unwrap();
        let rows = view.iter().map(|(key, value)| self.check_row(key, value));
        let rows: Rows = rows.map(|row| (row.id, row)).collect();
        assert_eq!(rows.len(), view.len(), "a row has two keys");
        let is_shown = |state: &State| !state.is_missing && state.rows == rows;
        let Some(later) = self.states[self.shown..].iter().position(is_shown) else {
            panic!("the table never had the state {rows:?}: {self}");
        };
        self.shown += later;
        let is_fresh = self.states[due..].iter().any(is_shown);
        assert!(
            is_fresh || !is_live,
            "a mirror is live without commit {due}: {self}"
        );
        self.check_events();
        is_live && self.states.last().is_some_and(is_shown)
    }

    fn check_events(&mut self) {
        loop {
            match self.watcher.try_recv() {
                Ok(event) => self.check_claims(&event),
                Err(TryRecvError::Empty) => return,
                // A difference may repeat rows that the source had before.
                Err(TryRecvError::Lagged(_)) => self.received = self.states.len() - 1,
                Err(error) => panic!("{error}: {self}"),
            }
        }
    }

    fn check_claims(&mut self, event: &Event) {
        let Some(value) = event.value() else { return };
        let serial = self.check_row(event.key(), value).serial;
        if serial <= self.received {
            return;
        }
        self.received = serial;
        if let Some((revision, due)) = self.claims.range(..event.revision()).next_back() {
            assert!(
                serial > *due,
                "the source was live at revision {revision} without commit {serial}"
            );
        }
    }

    fn check_row(&self, key: &[u8], value: &[u8]) -> Row {
        let row: Row = serde_json::from_slice(value).unwrap();
        let has_row = |state: &State| state.rows.get(&row.id) == Some(&row);
        assert!(
            self.states.iter().any(has_row),
            "the table never had {row:?}"
        );
        let key = String::from_utf8_lossy(key);
        assert_eq!(key.split_once('/').unwrap().1, (self.key)(&row));
        row
    }

    /// Resumes from the start, if the source can.
    pub(super) fn check_replay(&self) {
        let source = self.mirror.source();
        let last = source.hub().revision();
        let mut watcher = match source
            .hub()
            .watch_with(source.keys(), WatchOptions::new().after(self.start))
        {
            Err(WatchError::Compacted { .. }) => return,
            watcher => watcher.unwrap(),
        };
        while watcher.progress() < last {
            match watcher.recv_timeout(Duration::from_millis(20)) {
                Ok(event) => {
                    if let Some(value) = event.value() {
                        self.check_row(event.key(), value);
                    }
                }
                Err(RecvTimeoutError::Closed(reason)) => panic!("a replay ends: {reason}"),
                _ => {}
            }
        }
        count("replayed");
    }
}

impl fmt::Display for Judge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let age = self.mirror.freshness().map(|proof| proof.age());
        let last = self.states.len() - 1;
        write!(
            f,
            "it has shown commit {} of {last}, has the age {age:?}, and is {}",
            self.shown,
            self.mirror.status()
        )
    }
}

/// Seeded defects, which the judge must detect.
mod tests {
    use kvwatch::mirror::{Snapshot, SnapshotRequest};
    use kvwatch::source::{Sink, Update};
    use kvwatch::{Builder, Change};
    use kvwatch_tests::eventually;

    use super::*;

    const ROW: Row = Row {
        id: 1,
        owner: 7,
        other: 8,
        serial: 1,
    };

    /// A source that always claims to be live, and its judge after one commit.
    fn unproven(bound: Duration, commit: Commit) -> (Sink, Judge) {
        let empty = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
        let mut sink = Sink::new(Builder::new().spawn().unwrap().0).reader(empty);
        sink.live();
        let mut judge = Judge::new(&sink.source(), bound, |row| row.id.to_string());
        judge.record(commit);
        (sink, judge)
    }

    #[test]
    #[should_panic = "live without commit 1"]
    fn detects_a_false_live() {
        let (_sink, mut judge) = unproven(Duration::ZERO, Commit::Put(ROW));
        eventually("the verdict", || judge.check());
    }

    #[test]
    #[should_panic = "live without commit 1"]
    fn detects_an_unreported_missing_table() {
        let (_sink, mut judge) = unproven(Duration::ZERO, Commit::MoveAside);
        eventually("the verdict", || judge.check());
    }

    #[test]
    #[should_panic = "the table never had Row"]
    fn detects_a_wrong_owner() {
        let (mut sink, mut judge) = unproven(Duration::MAX, Commit::Put(ROW));
        let wrong = serde_json::to_vec(&Row { owner: 8, ..ROW }).unwrap();
        sink.apply(Update::Transactions(vec![(
            1,
            vec![Change::put("t/1", wrong)],
        )]))
        .unwrap();
        eventually("the verdict", || judge.check());
    }
}
