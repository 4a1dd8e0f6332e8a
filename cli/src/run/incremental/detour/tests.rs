use std::collections::BTreeMap;

use fastrand::Rng;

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

/// Runs one row or trial at a time, until the queue is empty. The command is down for the first runs.
/// Returns its table, the rows of its successful runs, and the number of all runs.
fn deliver(rows: &[Row], outage: usize) -> (Table, Vec<Row>, usize) {
    let mut queue = queue(rows);
    let mut detour = Detour::default();
    let mut table = Table::default();
    let mut handled = Vec::new();
    for run in 0..10_000 {
        if queue.len() == 0 {
            return (table, handled, run);
        }
        let trial = detour.next_trial(&queue, usize::MAX, None);
        let row = |index: &usize| {
            (
                queue.key(*index)[2],
                queue.change(*index).unwrap().line[..].try_into().ok(),
            )
        };
        let input: Vec<Row> = trial.as_deref().unwrap_or(&[0]).iter().map(row).collect();
        let is_refused = run < outage
            || input
                .iter()
                .any(|(_, value)| value.is_some_and(|value| value[0] == BAD));
        let next = input
            .iter()
            .copied()
            .try_fold(table.clone(), Table::with)
            .filter(|_| !is_refused);
        match (next.is_some(), trial) {
            (true, Some(trial)) => detour.trial_succeeded(trial),
            (false, Some(trial)) => detour.trial_failed(trial.len()),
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
    panic!("blocked after {handled:?} of {rows:?}, with an outage of {outage}");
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
    assert_eq!(deliver(&rows, 0).1, [rows[2], rows[1], rows[2]]);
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
    assert_eq!(deliver(&rows, 0).0, source(&rows));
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
    let (table, _, runs) = deliver(&rows, 0);
    assert_eq!(table, source(&rows));
    assert!(runs < 255 + 30, "{runs}");
}

#[test]
fn outage_ends_equal_to_the_source() {
    let mut rng = Rng::with_seed(1);
    for _ in 0..5000 {
        let rows = history(&mut rng, false);
        assert_eq!(deliver(&rows, rng.usize(..20)).0, source(&rows), "{rows:?}");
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
    for outage in 0..10 {
        assert!(deliver(&rows, outage).1.ends_with(&rows), "{outage}");
    }
}

#[test]
fn corrected_rows_end_equal_to_the_source() {
    let mut rng = Rng::with_seed(1);
    for _ in 0..5000 {
        let rows = history(&mut rng, true);
        assert_eq!(deliver(&rows, 0).0, source(&rows), "{rows:?}");
    }
}

#[test]
fn first_row_returns_between_trials() {
    let mut queue = Queue::default();
    queue.set_difference((0..9).map(key_of).collect());
    let mut detour = Detour::default();
    for next in 1..9 {
        detour.first_failed(&mut queue);
        assert_eq!(detour.next_trial(&queue, 9, None), Some(vec![next]));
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
        assert_eq!(detour.next_trial(&queue, 9, None), Some(vec![1]));
        detour.trial_succeeded(vec![1]);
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
    assert_eq!(detour.next_trial(&queue, 9, None), Some(vec![1]));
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
    assert_eq!(detour.next_trial(&queue, 9, None), Some(vec![1]));
    detour.trial_failed(1);
    assert_eq!(detour.next_trial(&queue, 9, None), Some(vec![2]));
    detour.trial_succeeded(vec![2]);
    assert_eq!(detour.first_failed(&mut queue), Some(key_of(5)));
    assert_eq!(queue.len(), 3);
}
