//! Detours on a real queue, judged by a copy with constraints.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use kvwatch_rows::schema::{Column, ForeignKey, Schema};

use super::*;
use crate::run::planner::{Cause, Cut, Decision, Mode, Notice, Planner, Verdict};

/// A key, and its value unless it is deleted. A value is `[is_bad, unique, parent]`, and parent 0 is none.
type Row = (u8, Option<[u8; 3]>);

const GOOD: u8 = 0;
const BAD: u8 = 1;

/// A copy with a unique column and a foreign key.
#[derive(Clone, Debug, Default, PartialEq)]
struct Table(BTreeMap<u8, [u8; 3]>);

impl Table {
    /// Returns `None` if the row breaks a constraint.
    fn with(mut self, (key, value): Row) -> Option<Self> {
        self.0.remove(&key);
        let is_valid = match value {
            None => self.0.values().all(|other| other[2] != key),
            Some([_, unique, parent]) => {
                self.0.values().all(|other| other[1] != unique)
                    && (parent == 0 || self.0.contains_key(&parent))
            }
        };
        self.0.extend(value.map(|value| (key, value)));
        is_valid.then_some(self)
    }

    /// Like [`with`](Self::with), but a delete first removes the row's descendants.
    fn with_cascade(mut self, row: Row) -> Option<Self> {
        let mut deleted = Vec::from_iter(row.1.is_none().then_some(row.0));
        while let Some(parent) = deleted.pop() {
            let children = self.0.extract_if(.., |_, value| value[2] == parent);
            deleted.extend(children.map(|(key, _)| key));
        }
        self.with(row)
    }
}

fn key_of(id: u8) -> Bytes {
    vec![b't', b'/', id].into()
}

fn queue(rows: &[Row]) -> Queue {
    let mut queue = Queue::default();
    for (revision, (key, value)) in (1..).zip(rows) {
        let line = Vec::from_iter(value.iter().flatten().copied()).into();
        let update = Update::for_test(key_of(*key), value.is_none());
        queue.push(Change {
            update,
            revision,
            line,
        });
    }
    queue
}

fn tables(is_tree: bool) -> Tables {
    let parent = ForeignKey {
        table: "t".to_owned(),
        columns: Vec::new(),
        is_unique_alone: false,
    };
    let schema = Schema::default();
    schema.set(
        "t",
        [Column {
            foreign_keys: Vec::from_iter(is_tree.then_some(parent)),
            ..Column::default()
        }],
    );
    Tables {
        has_rows: true,
        names: ["t".to_owned()].into(),
        schema,
        reader: None,
    }
}

/// A planner that passes one row at a time, to a command that refuses or takes it.
struct Job {
    planner: Planner,
    queue: Queue,
}

impl Job {
    fn new(mut queue: Queue, tables: Tables) -> Self {
        queue.tables = tables;
        let planner = Planner::new(Mode::INCREMENTAL.with_flags(Some(1), false), 1);
        Self { planner, queue }
    }

    /// The index of the next run's row.
    fn next(&mut self) -> usize {
        match self.planner.plan(Some(&self.queue)).cut {
            Cut::Trial(index) => index,
            Cut::Front { .. } => 0,
        }
    }

    fn run(&mut self, succeeds: bool) -> Decision {
        self.next();
        let extent = Extent {
            rows: 1,
            is_one_row: true,
            ..Extent::default()
        };
        let verdict = if succeeds {
            Verdict::Succeeded { is_slow: false }
        } else {
            Verdict::Failed(Cause::Refused)
        };
        let decision = self.planner.decide(extent, verdict, Some(&self.queue));
        match decision.effect {
            Effect::Done => self.queue.remove_first(1),
            Effect::Skip { before } => self.queue.remove_first_key(before),
            Effect::Postpone { trial, end } => self.queue.postpone(trial, end),
            _ => {}
        }
        decision
    }
}

/// Runs with random outages. Returns the copy, unless it stays blocked.
fn deliver(rows: &[Row], tables: Tables, mut is_down: impl FnMut() -> bool) -> Option<Table> {
    let mut job = Job::new(queue(rows), tables);
    let mut copy = Table::default();
    for _ in 0..1000 {
        if job.queue.len() == 0 {
            assert_eq!(job.queue.bytes(), 0);
            return Some(copy);
        }
        let index = job.next();
        let change = job.queue.change(index).unwrap();
        let row: Row = (change.update.key[2], change.line[..].try_into().ok());
        let is_good = row.1.is_none_or(|value| value[0] == GOOD);
        let next = copy
            .clone()
            .with_cascade(row)
            .filter(|_| is_good && !is_down());
        job.run(next.is_some());
        copy = next.unwrap_or(copy);
    }
    None
}

fn source(rows: &[Row]) -> Table {
    rows.iter()
        .copied()
        .try_fold(Table::default(), Table::with)
        .unwrap()
}

/// Returns valid changes of a few keys, which end without a bad value.
fn history(rng: &mut Rng, has_bad_values: bool) -> Vec<Row> {
    let mut table = Table::default();
    let mut rows = Vec::new();
    for _ in 0..rng.usize(..30) {
        let quality = if has_bad_values && rng.u8(..4) == 0 {
            BAD
        } else {
            GOOD
        };
        let key = rng.u8(1..7);
        // No trial helps a correction that relies on a row in between.
        let kept = table
            .0
            .get(&key)
            .filter(|_| has_bad_values)
            .map(|value| value[1]);
        let value = [
            quality,
            kept.unwrap_or(rng.u8(..8)),
            if has_bad_values {
                0
            } else {
                rng.u8(..7) * rng.u8(..2)
            },
        ];
        let row = (key, (rng.u8(..4) > 0).then_some(value));
        if let Some(next) = table.clone().with(row) {
            table = next;
            rows.push(row);
        }
    }
    let bad = table.0.into_iter().filter(|(_, value)| value[0] == BAD);
    rows.extend(bad.map(|(key, [_, unique, parent])| (key, Some([GOOD, unique, parent]))));
    rows
}

#[test]
fn outages_lose_no_row_of_a_tree() {
    let mut rng = Rng::with_seed(1);
    for _ in 0..5000 {
        let mut rows = history(&mut rng, false);
        // An early value of a unique column can block another row until a restart.
        for (key, value) in &mut rows {
            *value = value.map(|[quality, _, parent]| [quality, *key, parent]);
        }
        assert_eq!(
            deliver(&rows, tables(true), || rng.bool()),
            Some(source(&rows)),
            "{rows:?}"
        );
    }
}

#[test]
fn no_trial_is_or_passes_a_cascading_delete() {
    let put = (1, Some([GOOD, 1, 0]));
    for rows in [[put, (2, None), put], [put, put, (1, None)]] {
        let unknown = Tables {
            has_rows: true,
            ..Tables::default()
        };
        for (tables, may_try) in [
            (tables(true), false),
            (unknown, false),
            (tables(false), true),
            (Tables::default(), true),
        ] {
            let mut job = Job::new(queue(&rows), tables);
            assert_eq!(
                job.run(false).notices.contains(&Notice::NeedsRestart),
                !may_try
            );
            assert_eq!(job.next(), if may_try { 2 } else { 0 });
        }
    }
}

#[test]
fn corrected_rows_end_equal_to_the_source() {
    let mut rng = Rng::with_seed(1);
    for _ in 0..5000 {
        let rows = history(&mut rng, true);
        assert_eq!(
            deliver(&rows, tables(false), || false),
            Some(source(&rows)),
            "{rows:?}"
        );
    }
}

#[test]
fn nothing_overtakes_an_uncorrected_row() {
    let queue = queue(&[(1, Some([BAD, 1, 0])), (2, Some([GOOD, 2, 0])), (2, None)]);
    let mut job = Job::new(queue, tables(false));
    job.run(false);
    assert_eq!(job.next(), 0);
}

#[test]
fn refused_row_moves_to_its_tables_end() {
    for (is_tree, first, place) in [
        (false, Edit::Replace, 1),
        (true, Edit::Insert, 1),
        (true, Edit::Replace, 0),
    ] {
        let tables = tables(is_tree);
        let mut queue = Queue::default();
        queue.set_difference(vec![
            (key_of(1), first),
            (key_of(2), Edit::Insert),
            (key_of(3), Edit::Delete),
            ("u/1".into(), Edit::Insert),
        ]);
        let mut job = Job::new(queue, tables);
        for _outage in 0..13 {
            assert_eq!(job.run(false).effect, Effect::Repeat);
        }
        assert_eq!(job.next(), 1);
        job.run(true);
        assert!(matches!(job.run(false).effect, Effect::Postpone { .. }));
        assert_eq!(*job.queue.key(place), key_of(1));
    }
}

#[test]
fn row_that_passes_a_delete_comes_again() {
    let tables = tables(true);
    let mut queue = Queue::default();
    queue.set_difference(vec![
        (key_of(1), Edit::Delete),
        (key_of(2), Edit::Replace),
        (key_of(3), Edit::Insert),
    ]);
    let mut job = Job::new(queue, tables);
    job.run(false);
    for trial in [1, 2] {
        assert_eq!(job.next(), trial);
        assert_eq!(
            job.run(true).effect,
            Effect::Tried {
                may_be_undone: true
            }
        );
        assert_eq!(job.run(false).effect, Effect::Repeat);
    }
    assert_eq!(job.next(), 0);
    assert_eq!(
        [0, 1, 2].map(|index| job.queue.key(index).clone()),
        [1, 2, 3].map(key_of)
    );
}
