use std::mem;

use super::*;

const SUCCESS: Verdict = Verdict::Succeeded { is_slow: false };
const VERDICTS: [Verdict; 5] = [
    SUCCESS,
    Verdict::Failed(Cause::TryLater),
    Verdict::Failed(Cause::Refused),
    Verdict::Failed(Cause::TimedOut),
    Verdict::Failed(Cause::Unknown),
];

/// Each word is a transaction, and each letter a key. A capital deletes it.
const QUEUES: [&str; 4] = ["a b a c", "abc ab", "aba A b", "abCde"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Row {
    nth: usize,
    transaction: usize,
    key: [u8; 1],
    is_delete: bool,
}

impl Waiting for Vec<Row> {
    fn rows(&self) -> usize {
        self.len()
    }

    fn first_group(&self) -> usize {
        self.partition_point(|row| row.transaction == self[0].transaction)
    }

    fn is_difference(&self) -> bool {
        false
    }

    fn key(&self, row: usize) -> &[u8] {
        &self[row].key
    }

    fn table(&self, _: usize) -> &[u8] {
        b""
    }

    fn edit(&self, row: usize) -> Edit {
        if self[row].is_delete {
            Edit::Delete
        } else {
            Edit::Replace
        }
    }

    fn may_cascade(&self, _: usize) -> bool {
        false
    }
}

fn rows(text: &str) -> Vec<Row> {
    let mut rows = Vec::new();
    for (transaction, word) in text.split(' ').enumerate() {
        for letter in word.bytes() {
            rows.push(Row {
                nth: rows.len(),
                transaction,
                key: [letter.to_ascii_lowercase()],
                is_delete: letter.is_ascii_uppercase(),
            });
        }
    }
    rows
}

#[derive(Clone)]
struct Job {
    planner: Planner,
    waiting: Vec<Row>,
    /// The rows that the command or the dead letters have got, in order.
    passed: Vec<Row>,
    has_tried: bool,
}

impl Job {
    fn new(mode: Mode, queue: &str) -> Self {
        Self {
            planner: Planner::new(mode, USUAL_ROWS),
            waiting: rows(queue),
            passed: Vec::new(),
            has_tried: false,
        }
    }

    /// Returns the rows of a run from the front, and the transactions that end in it.
    fn front(&self, first_limit: Option<usize>, limit: usize) -> (usize, usize) {
        if let Some(rows) = first_limit.filter(|rows| *rows < self.waiting.first_group()) {
            return (rows, 0);
        }
        let mut taken = (0, 0);
        for group in self
            .waiting
            .chunk_by(|one, next| one.transaction == next.transaction)
        {
            if taken.1 > 0 && taken.0 + group.len() > limit {
                break;
            }
            taken = (taken.0 + group.len(), taken.1 + 1);
        }
        taken
    }

    fn run(&mut self, verdict: Verdict) {
        let mode = self.planner.mode;
        let waiting = mode.has_ledger.then_some(&self.waiting as &dyn Waiting);
        let run = self.planner.plan(waiting);
        let (start, (rows, groups)) = match run.cut {
            Cut::Trial(index) => (index, (1, 0)),
            Cut::Front { of_transaction, .. } => (0, self.front(of_transaction, run.limit)),
        };
        assert!((1..=mode.largest_run()).contains(&rows));
        assert!(groups > 0 || mode.has_ledger || mode.may_split());
        let extent = Extent {
            rows,
            groups,
            is_one_row: rows == 1,
            has_all_rows: rows == self.waiting.len(),
            ..Extent::default()
        };
        let effect = self.planner.decide(extent, verdict, waiting).effect;
        if effect == Effect::SetAside {
            assert!(
                mode.has_dead_letters && rows == 1 && verdict == Verdict::Failed(Cause::Refused)
            );
        }
        if verdict == SUCCESS || effect == Effect::SetAside {
            self.passed.extend(&self.waiting[start..start + rows]);
        }
        match effect {
            Effect::Done | Effect::SetAside => drop(self.waiting.drain(..rows)),
            Effect::Tried { .. } => self.has_tried = true,
            Effect::Skip { before } => {
                let key = self.waiting[0].key;
                self.waiting
                    .extract_if(..before, |row| row.key == key)
                    .for_each(drop);
            }
            Effect::Postpone { trial, end } => {
                self.waiting.remove(trial);
                self.waiting[..end].rotate_left(trial.min(end));
            }
            Effect::Repeat | Effect::Wait => {}
        }
    }

    fn run_refusing(&mut self, refused: usize) {
        let mut accepted = self.clone();
        accepted.run(SUCCESS);
        let input = &accepted.passed[self.passed.len()..];
        if input.iter().any(|row| refused >> row.nth & 1 == 1) {
            self.run(Verdict::Failed(Cause::Refused));
        } else {
            *self = accepted;
        }
    }

    /// Plays each sequence of this many outcomes, and then successes.
    fn play(mut self, outcomes: usize, all: &[Row]) {
        if outcomes > 0 && !self.waiting.is_empty() {
            for verdict in VERDICTS {
                let mut next = self.clone();
                next.run(verdict);
                next.play(outcomes - 1, all);
            }
            return;
        }
        for _ in 0..=all.len() {
            if !self.waiting.is_empty() {
                self.run(SUCCESS);
            }
        }
        assert_eq!(self.waiting, []);
        if self.has_tried {
            let last = |rows: &[Row], key| rows.iter().copied().rfind(|row| row.key == key);
            assert!(
                all.iter()
                    .all(|row| last(&self.passed, row.key) == last(all, row.key)),
                "{:?}",
                self.passed
            );
        } else {
            assert_eq!(self.passed, all);
        }
        for _ in 0..10 {
            self.waiting.push(all[0]);
            self.run(SUCCESS);
        }
        assert_eq!(
            self.planner.limit(),
            USUAL_ROWS.min(self.planner.mode.largest_run())
        );
        assert!(self.planner.split == Split::No);
    }
}

#[test]
fn any_six_outcomes_lose_no_row() {
    for mode in [Mode::PLAIN, Mode::SLOT, Mode::INCREMENTAL] {
        for (max_rows, has_dead_letters) in [(None, false), (Some(2), false), (None, true)] {
            for queue in QUEUES {
                let mut job = Job::new(mode.with_flags(max_rows, has_dead_letters), queue);
                job.clone().play(6, &rows(queue));
                // Six outcomes alone would hardly get past an outage.
                for _ in 0..OUTAGE_FAILURES {
                    job.run(Verdict::Failed(Cause::Unknown));
                }
                job.play(6, &rows(queue));
            }
        }
    }
}

#[test]
fn one_run_per_start_gets_past_refused_rows() {
    for max_rows in [None, Some(2), Some(4)] {
        let mode = Mode::PLAIN.with_flags(max_rows, true);
        for queue in QUEUES {
            let all = rows(queue);
            // Each bit marks a row that the command refuses.
            for refused in 0..1 << all.len() {
                let mut job = Job::new(mode, queue);
                // The longest search has the whole queue, its first transaction, a quarter of that, and one row.
                for _ in 0..4 * all.len() {
                    if job.waiting.is_empty() {
                        break;
                    }
                    job.run_refusing(refused);
                    let earlier = mem::replace(&mut job.planner, Planner::new(mode, usize::MAX));
                    if let Some(search) = earlier.current_search() {
                        job.planner.resume_search(search);
                    }
                }
                assert_eq!(job.passed, all, "{queue} {refused:b}");
            }
        }
    }
}

#[test]
fn states_follow_the_table() {
    use Cause::{Refused, TimedOut, TryLater, Unknown};
    for (mode, causes, state) in [
        (Mode::SLOT, &[TryLater; 9][..], "Flowing"),
        (Mode::SLOT, &[Unknown; 5], "Outage"),
        (Mode::SLOT, &[Unknown; 6], "Searching"),
        (Mode::SLOT, &[TimedOut], "Searching"),
        (Mode::SLOT, &[Refused; 2], "Stuck"),
        (Mode::SLOT.with_flags(None, true), &[Refused; 2], "Flowing"),
        (Mode::PLAIN, &[Unknown; 9], "Outage"),
        (Mode::PLAIN, &[Refused, TimedOut], "Flowing"),
        (
            Mode::PLAIN.with_flags(Some(9), false),
            &[Refused],
            "Searching",
        ),
    ] {
        let mut job = Job::new(mode, "a b");
        for cause in causes {
            job.run(Verdict::Failed(*cause));
        }
        assert!(
            format!("{:?}", job.planner.state).starts_with(state),
            "{mode:?} {causes:?}"
        );
    }
}
