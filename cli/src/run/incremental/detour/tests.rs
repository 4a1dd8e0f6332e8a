use std::collections::BTreeMap;
use std::ops::Range;
use std::slice;

use fastrand::Rng;
use kvwatch_rows::schema::Column;

use super::super::ledger::Update;
use super::super::queue::Change;
use super::*;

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

/// The schema of a table without foreign keys.
fn flat() -> Schema {
    let schema = Schema::default();
    schema.set("t", [Column::default()]);
    schema
}

fn rows_of(queue: &Queue, trial: Option<&Trial>) -> Vec<Row> {
    let row = |change: Option<&Change>| {
        let change = change.unwrap();
        (change.update.key[2], change.line[..].try_into().ok())
    };
    match trial {
        None => vec![row(queue.change(0))],
        Some(Trial::Overdue(nth)) => vec![row(queue.overdue().nth(*nth))],
        Some(Trial::Rows(rows)) => rows.iter().map(|index| row(queue.change(*index))).collect(),
    }
}

fn deliver(rows: &[Row], outages: &[Range<usize>]) -> (Table, Vec<Row>, usize) {
    deliver_to(Table::with, rows, outages)
}

/// Runs one row or trial at a time, until the queue is empty. The command is down for the runs in `outages`.
/// Returns its table, the rows of its successful runs, and the number of all runs.
fn deliver_to(
    apply: fn(Table, Row) -> Option<Table>,
    rows: &[Row],
    outages: &[Range<usize>],
) -> (Table, Vec<Row>, usize) {
    let mut queue = queue(rows);
    let mut detour = Detour::default();
    let mut table = Table::default();
    let mut handled = Vec::new();
    for run in 0..1000 {
        if queue.len() == 0 {
            assert_eq!(queue.bytes(), 0);
            return (table, handled, run);
        }
        let trial = detour.next_trial(&queue, usize::MAX, None);
        let input = rows_of(&queue, trial.as_ref());
        let is_refused = outages.iter().any(|outage| outage.contains(&run))
            || input
                .iter()
                .any(|(_, value)| value.is_some_and(|value| value[0] == BAD));
        let next = input
            .iter()
            .copied()
            .try_fold(table.clone(), apply)
            .filter(|_| !is_refused);
        match (next.is_some(), trial) {
            (true, Some(trial)) => detour.trial_succeeded(trial, &mut queue),
            (false, Some(_)) => detour.trial_failed(input.len()),
            (true, None) => {
                queue.remove_first(1);
                detour.first_left(&queue);
            }
            (false, None) => drop(detour.first_failed(&mut queue)),
        }
        if let Some(next) = next {
            table = next;
            handled.extend(input);
        }
    }
    panic!("blocked after {handled:?} of {rows:?}, with the outages {outages:?}");
}

/// Returns two outages with a single run between them, which look like a refusal.
fn outages(rng: &mut Rng) -> [Range<usize>; 2] {
    let start = rng.usize(..10);
    let gap = start + rng.usize(1..20);
    [start..gap, gap + 1..gap + rng.usize(1..8)]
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
fn corrected_parent_comes_before_its_child() {
    let rows = [
        (1, Some([BAD, 1, 0])),
        (2, Some([GOOD, 2, 1])),
        (1, Some([GOOD, 1, 0])),
    ];
    assert_eq!(deliver(&rows, &[]).1, [rows[2], rows[1], rows[2]]);
}

#[test]
fn recreated_row_may_take_a_freed_value() {
    let rows = [
        (2, Some([GOOD, 2, 0])),
        (1, Some([BAD, 1, 0])),
        (1, None),
        (2, None),
        (1, Some([GOOD, 2, 0])),
    ];
    assert_eq!(deliver(&rows, &[]).0, source(&rows));
}

#[test]
fn nothing_overtakes_an_uncorrected_row() {
    let mut queue = queue(&[(1, Some([BAD, 1, 0])), (2, Some([GOOD, 2, 0])), (2, None)]);
    let mut detour = Detour::default();
    detour.first_failed(&mut queue);
    assert_eq!(detour.next_trial(&queue, 1, None), None);
}

#[test]
fn many_bad_rows_take_few_runs() {
    let all = |quality| (1..=255).map(move |key| (key, Some([quality, key, 0])));
    let rows = Vec::from_iter(all(BAD).chain(all(GOOD)));
    let (table, _, runs) = deliver(&rows, &[]);
    assert_eq!(table, source(&rows));
    assert!(runs < 255 + 40, "{runs}");
}

#[test]
fn outage_ends_equal_to_the_source() {
    let mut rng = Rng::with_seed(1);
    for _ in 0..5000 {
        let rows = history(&mut rng, false);
        let outage = 0..rng.usize(..20);
        assert_eq!(deliver(&rows, &[outage]).0, source(&rows), "{rows:?}");
    }
}

#[test]
fn second_outage_loses_no_change() {
    let mut rng = Rng::with_seed(1);
    for _ in 0..5000 {
        let rows = history(&mut rng, false);
        let (table, ..) = deliver_to(Table::with_cascade, &rows, &outages(&mut rng));
        assert_eq!(table, source(&rows), "{rows:?}");
    }
}

#[test]
fn retried_row_gets_its_later_changes() {
    let put = |key, unique, parent| (key, Some([GOOD, unique, parent]));
    let rows = [
        put(1, 1, 0),
        put(2, 2, 1),
        put(4, 3, 0),
        put(3, 4, 2),
        put(2, 2, 0),
        (1, None),
        put(4, 5, 0),
        put(2, 3, 0),
    ];
    for gap in 2..9 {
        let (table, ..) = deliver_to(Table::with_cascade, &rows, &[1..gap, gap + 1..gap + 2]);
        assert_eq!(table, source(&rows));
    }
}

#[test]
fn outage_drops_no_change() {
    let rows = [
        (1, Some([GOOD, 1, 0])),
        (2, Some([GOOD, 2, 0])),
        (1, Some([GOOD, 3, 0])),
        (2, None),
    ];
    for outage in (0..10).map(|end| 0..end) {
        let (_, handled, _) = deliver(&rows, slice::from_ref(&outage));
        assert!(handled.ends_with(&rows), "{outage:?}");
    }
}

#[test]
fn corrected_rows_end_equal_to_the_source() {
    let mut rng = Rng::with_seed(1);
    for _ in 0..5000 {
        let rows = history(&mut rng, true);
        assert_eq!(deliver(&rows, &[]).0, source(&rows), "{rows:?}");
    }
}

#[test]
fn first_row_returns_between_trials() {
    let mut queue = Queue::default();
    queue.set_difference((0..9).map(key_of).collect());
    let mut detour = Detour::default();
    for next in 1..9 {
        detour.first_failed(&mut queue);
        assert_eq!(
            detour.next_trial(&queue, 9, None),
            Some(Trial::Rows(vec![next]))
        );
        detour.trial_failed(1);
        assert_eq!(detour.next_trial(&queue, 9, None), None);
    }
}

#[test]
fn wide_trial_stays_within_the_walk() {
    let mut queue = Queue::default();
    for (key, revision) in [(1, 1), (2, 1), (3, 1), (4, 2)] {
        let update = Update::for_test(key_of(key), false);
        queue.push(Change {
            update,
            revision,
            line: Box::default(),
        });
    }
    let mut detour = Detour::default();
    for _ in 0..2 {
        detour.first_failed(&mut queue);
        assert_eq!(
            detour.next_trial(&queue, 9, None),
            Some(Trial::Rows(vec![1]))
        );
        detour.trial_succeeded(Trial::Rows(vec![1]), &mut queue);
    }
    detour.first_failed(&mut queue);
    assert_eq!(detour.next_trial(&queue, 9, None), None);
}

#[test]
fn no_delete_overtakes_a_move_to_another_parent() {
    let moved = (3, Some([GOOD, 3, 2]));
    let mut queue = queue(&[(1, Some([GOOD, 1, 0])), moved, (1, None)]);
    let mut detour = Detour::default();
    detour.first_failed(&mut queue);
    assert_eq!(
        detour.next_trial(&queue, 9, None),
        Some(Trial::Rows(vec![1]))
    );
    detour.trial_failed(1);
    assert_eq!(detour.next_trial(&queue, 9, None), None);
}

#[test]
fn walk_starts_behind_doomed_rows() {
    let mut queue = Queue::default();
    for (key, revision, is_delete) in [(5, 1, false), (2, 2, false), (3, 2, true), (5, 3, true)] {
        let update = Update::for_test(key_of(key), is_delete);
        queue.push(Change {
            update,
            revision,
            line: Box::default(),
        });
    }
    let mut detour = Detour::default();
    detour.first_failed(&mut queue);
    assert_eq!(
        detour.next_trial(&queue, 9, Some(&flat())),
        Some(Trial::Rows(vec![1]))
    );
    detour.trial_failed(1);
    assert_eq!(
        detour.next_trial(&queue, 9, Some(&flat())),
        Some(Trial::Rows(vec![2]))
    );
    detour.trial_succeeded(Trial::Rows(vec![2]), &mut queue);
    assert_eq!(detour.first_failed(&mut queue), Some(key_of(5)));
    assert_eq!(queue.len(), 3);
}

#[test]
fn walk_moves_no_delete_that_may_cascade() {
    let other_table = Bytes::from_static(b"u/1");
    for (keys, schema) in [
        (vec![key_of(1), key_of(2)], None),
        (vec![key_of(1), other_table, key_of(2)], Some(flat())),
    ] {
        let mut queue = Queue::default();
        for key in keys {
            let is_delete = key == key_of(2);
            queue.push(Change {
                update: Update::for_test(key, is_delete),
                revision: 1,
                line: Box::default(),
            });
        }
        let mut detour = Detour::default();
        detour.first_failed(&mut queue);
        assert_eq!(detour.next_trial(&queue, 9, schema.as_ref()), None);
    }
}
