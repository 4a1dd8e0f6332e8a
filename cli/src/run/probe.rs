//! Whether the job makes progress, for `--listen`. The runner notes the facts, and [`http`] serves them.

pub(super) mod http;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvwatch::source::Source;
use kvwatch_postgres::SlotMonitor;
use parking_lot::Mutex;

use super::planner::{Effect, Extent};

/// Rows that arrive within this time share an entry, which bounds the memory.
const RESOLUTION: Duration = Duration::from_secs(1);

/// What the rows come from.
#[derive(Clone, Default)]
pub(super) enum Link {
    #[default]
    Disconnected,
    Source(Source),
    Slot(SlotMonitor),
    /// The slot's consumer cannot deliver a table with its columns or rights.
    Stopped,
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
    /// The start of the last run.
    started: Option<Instant>,
}

impl Tally {
    fn pass_all_but(&mut self, left: usize) {
        let mut passed = self.facts.waiting_rows.saturating_sub(left);
        self.facts.waiting_rows -= passed;
        self.facts.failed_rows = self.facts.failed_rows.saturating_sub(passed).min(left);
        while let Some((_, count)) = self.arrivals.pop_front_if(|(_, count)| *count <= passed) {
            passed -= count;
        }
        if let Some((_, count)) = self.arrivals.front_mut() {
            *count -= passed;
        }
    }

    /// A failed row may be anywhere among the lines that have replaced it.
    fn spread_failure(&mut self) {
        if self.facts.failed_rows > 0 {
            self.facts.failed_rows = usize::MAX;
        }
    }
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
    resets: u64,
}

impl Probe {
    pub(super) fn note_link(&self, link: Link) {
        self.0.lock().facts.link = link;
    }

    /// Notes that rows have arrived, or have replaced others. A replacement is as old as the rows that it replaces.
    pub(super) fn note_waiting(&self, rows: usize) {
        let Tally {
            facts, arrivals, ..
        } = &mut *self.0.lock();
        if rows < facts.waiting_rows {
            arrivals.truncate(1);
            arrivals[0].1 = rows;
        } else if rows > facts.waiting_rows {
            let added = rows - facts.waiting_rows;
            match arrivals.back_mut() {
                Some((time, count)) if *count == 0 || time.elapsed() < RESOLUTION => {
                    *count += added;
                }
                _ => arrivals.push_back((Instant::now(), added)),
            }
        }
        facts.waiting_rows = rows;
    }

    /// Notes the start of a run, at which this many rows wait.
    pub(super) fn note_start(&self, rows: usize, is_replaced: bool) {
        self.note_waiting(rows);
        let mut tally = self.0.lock();
        tally.started = Some(Instant::now());
        if is_replaced {
            tally.spread_failure();
        }
    }

    /// Notes the end of a run, after which `left` rows wait.
    pub(super) fn note_run(&self, extent: Extent, effect: Effect, left: usize) {
        let mut tally = self.0.lock();
        if effect.is_success() {
            tally.facts.failures = 0;
        } else {
            tally.facts.failed_rows = tally.facts.failed_rows.max(extent.rows);
        }
        tally.facts.dead_letters += u64::from(effect == Effect::SetAside);
        match effect {
            Effect::Done if extent.is_outdated && extent.has_all_rows => {
                // The waiting rows stand only for the changes since the run's start.
                tally.facts.failed_rows = 0;
                let rest = tally.started.map(|time| (time, tally.facts.waiting_rows));
                tally.arrivals = rest.into_iter().collect();
            }
            _ if extent.is_outdated => tally.spread_failure(),
            Effect::Done | Effect::SetAside => tally.pass_all_but(left),
            _ => {}
        }
        drop(tally);
        self.note_waiting(left);
    }

    /// Notes a reset that replaces changes.
    pub(super) fn note_reset(&self) {
        self.0.lock().facts.resets += 1;
    }

    pub(super) fn note_failure(&self) {
        let facts = &mut self.0.lock().facts;
        facts.failures += 1;
        facts.failed_rows = facts.failed_rows.max(1);
    }

    /// Notes that nothing waits any more, because another consumer has the rows.
    pub(super) fn forget_rows(&self) {
        self.note_run(Extent::default(), Effect::Done, 0);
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

    fn extent(rows: usize) -> Extent {
        Extent {
            rows,
            ..Extent::default()
        }
    }

    #[test]
    fn failure_covers_the_lines_that_replace_it() {
        let probe = Probe::default();
        probe.note_run(extent(1), Effect::Repeat, 1);
        probe.note_start(50, true);
        probe.note_run(extent(2), Effect::Done, 48);
        assert_eq!(probe.facts().failed_rows, 48);
        let start = Instant::now();
        probe.note_start(48, false);
        probe.note_run(
            Extent {
                is_outdated: true,
                has_all_rows: true,
                ..extent(48)
            },
            Effect::Done,
            50,
        );
        assert_eq!(probe.facts().failed_rows, 0);
        assert!(probe.facts().oldest >= Some(start));
    }

    #[test]
    fn replaced_rows_keep_their_age() {
        let probe = Probe::default();
        probe.note_waiting(5);
        let oldest = probe.facts().oldest.unwrap();
        for rows in [0, 100, 3] {
            probe.note_waiting(rows);
            assert_eq!(probe.facts().oldest, Some(oldest));
        }
        probe.note_run(extent(3), Effect::Done, 0);
        assert_eq!(probe.facts().oldest, None);
    }

    #[test]
    fn failure_lasts_until_its_rows_have_passed() {
        let probe = Probe::default();
        probe.note_waiting(9);
        probe.note_run(extent(4), Effect::Repeat, 9);
        probe.note_run(extent(3), Effect::Done, 6);
        assert_eq!(probe.facts().failed_rows, 1);
        probe.note_run(extent(1), Effect::SetAside, 5);
        assert_eq!(probe.facts().failed_rows, 0);
    }
}
