//! Whether the job makes progress, for `--listen`. The runner notes the facts, and [`http`] serves them.

pub(super) mod http;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvwatch::source::Source;
use kvwatch_postgres::SlotMonitor;
use parking_lot::Mutex;

use super::planner::Effect;

/// Rows that arrive within this time share an entry, which bounds the memory.
const RESOLUTION: Duration = Duration::from_secs(1);

/// What the rows come from.
#[derive(Clone, Default)]
pub(super) enum Link {
    #[default]
    Disconnected,
    Source(Source),
    Slot(SlotMonitor),
    /// Another consumer has the slot.
    Spare,
    /// `--once` has received all its rows.
    Finished,
}

/// No client holds the lock while it reads or writes.
#[derive(Clone, Default)]
pub(super) struct Probe(Arc<Mutex<Tally>>);

#[derive(Default)]
struct Tally {
    facts: Facts,
    /// The waiting rows by their time of arrival. Only the first entry can be empty, while its rows are being replaced.
    arrivals: VecDeque<(Instant, usize)>,
}

#[derive(Clone, Default)]
struct Facts {
    link: Link,
    waiting_rows: usize,
    oldest: Option<Instant>,
    /// The rows of failed runs that have not passed yet.
    failed_rows: usize,
    failures: u64,
    dead_letters: u64,
}

impl Probe {
    pub(super) fn note_link(&self, link: Link) {
        self.0.lock().facts.link = link;
    }

    /// Notes that rows have arrived, or have replaced others. A replacement is as old as the rows that it replaces.
    pub(super) fn note_waiting(&self, rows: usize) {
        let Tally { facts, arrivals } = &mut *self.0.lock();
        if rows < facts.waiting_rows {
            arrivals.truncate(1);
            arrivals[0].1 = rows;
        } else if rows > facts.waiting_rows {
            let added = rows - facts.waiting_rows;
            match arrivals.back_mut() {
                Some((time, count)) if *count == 0 || time.elapsed() < RESOLUTION => {
                    *count += added
                }
                _ => arrivals.push_back((Instant::now(), added)),
            }
        }
        facts.waiting_rows = rows;
    }

    /// Notes the end of a run with this many rows, after which `left` rows wait.
    pub(super) fn note_run(&self, rows: usize, effect: Effect, left: usize) {
        let mut tally = self.0.lock();
        let Tally { facts, arrivals } = &mut *tally;
        if effect.is_success() {
            facts.failures = 0;
        } else {
            facts.failed_rows = facts.failed_rows.max(rows);
        }
        facts.dead_letters += u64::from(effect == Effect::SetAside);
        if matches!(effect, Effect::Done | Effect::SetAside) {
            let mut passed = facts.waiting_rows.saturating_sub(left);
            facts.waiting_rows -= passed;
            facts.failed_rows = facts.failed_rows.saturating_sub(passed).min(left);
            while let Some((_, count)) = arrivals.pop_front_if(|(_, count)| *count <= passed) {
                passed -= count;
            }
            if let Some((_, count)) = arrivals.front_mut() {
                *count -= passed;
            }
        }
        drop(tally);
        self.note_waiting(left);
    }

    pub(super) fn note_failure(&self) {
        let facts = &mut self.0.lock().facts;
        facts.failures += 1;
        facts.failed_rows = facts.failed_rows.max(1);
    }

    /// Notes that nothing waits any more, because another consumer has the rows.
    pub(super) fn forget_rows(&self) {
        self.note_run(0, Effect::Done, 0);
    }

    fn facts(&self) -> Facts {
        let tally = self.0.lock();
        Facts {
            oldest: tally.arrivals.front().map(|(time, _)| *time),
            ..tally.facts.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_rows_keep_their_age() {
        let probe = Probe::default();
        probe.note_waiting(5);
        let oldest = probe.facts().oldest.unwrap();
        for rows in [0, 100, 3] {
            probe.note_waiting(rows);
            assert_eq!(probe.facts().oldest, Some(oldest));
        }
        probe.note_run(3, Effect::Done, 0);
        assert_eq!(probe.facts().oldest, None);
    }

    #[test]
    fn failure_lasts_until_its_rows_have_passed() {
        let probe = Probe::default();
        probe.note_waiting(9);
        probe.note_run(4, Effect::Repeat, 9);
        probe.note_run(3, Effect::Done, 6);
        assert_eq!(probe.facts().failed_rows, 1);
        probe.note_run(1, Effect::SetAside, 5);
        assert_eq!(probe.facts().failed_rows, 0);
    }
}
