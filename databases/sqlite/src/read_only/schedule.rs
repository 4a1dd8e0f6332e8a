//! The choice of when to read the tables.

use std::time::{Duration, Instant};

use crate::file::version::Evidence;

/// The coarsest file times in use. A second write within this time may leave them unchanged.
const TICK: Duration = Duration::from_secs(2);
/// How long a burst of commits to a database with a rollback journal may put a read off.
const BURST: Duration = Duration::from_secs(1);
/// A read is followed by a pause this many times as long, which limits reading to a fifth of the time.
const REST: u32 = 4;

/// One read of the tables.
#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    pub(super) start: Instant,
    pub(super) duration: Duration,
    /// That of the version from before the read. `None` if the read has failed.
    pub(super) evidence: Option<Evidence>,
}

/// Decides from the changes of a database's version when its tables are read.
///
/// A new version causes one read. Reads repeat only while the version cannot prove that the last one is current, and
/// then at least twice within the bound.
#[derive(Debug)]
pub(super) struct Schedule {
    /// When the version last changed.
    changed: Instant,
    /// When it first changed after the last read.
    unread: Option<Instant>,
    repeat: Option<Instant>,
    rested: Instant,
    /// Those of the last two reads.
    durations: [Duration; 2],
    stale_after: Duration,
}

impl Schedule {
    /// Starts after a first read, of files that had not been written for `age`.
    pub(super) fn new(first: Read, age: Duration, stale_after: Duration) -> Self {
        let mut schedule = Self {
            changed: first
                .start
                .checked_sub(age.min(TICK))
                .unwrap_or(first.start),
            unread: None,
            repeat: None,
            rested: first.start,
            durations: [first.duration; 2],
            stale_after,
        };
        schedule.repeat = schedule.repeat_after(first);
        schedule
    }

    /// One slow read stretches neither the rest nor the bound.
    fn usual_duration(&self) -> Duration {
        self.durations[0].min(self.durations[1])
    }

    /// The usual time from the start of a read to the end of the next, under steady writes.
    pub(super) fn cycle(&self) -> Duration {
        self.usual_duration() * (2 + REST) + BURST
    }

    /// Whether the last poll has proved that the last read has every commit.
    pub(super) fn is_current(&self) -> bool {
        self.unread.is_none() && self.repeat.is_none()
    }

    /// Notes that the last successful read has every commit after all.
    pub(super) fn cancel(&mut self) {
        self.unread = None;
        self.repeat = None;
    }

    /// Brings a repeated read forward.
    pub(super) fn hasten(&mut self, now: Instant) {
        self.repeat = self.repeat.and(Some(now));
    }

    /// Notes a poll, and returns whether to read now.
    pub(super) fn is_due(&mut self, now: Instant, has_changed: bool, has_wal: bool) -> bool {
        if has_changed {
            self.changed = now;
            self.unread.get_or_insert(now);
        }
        let is_due = match self.unread {
            // Without a WAL, a reader's lock is in the way of the next commit.
            Some(since) => has_wal || !has_changed || now >= since + BURST,
            None => self.repeat.is_some_and(|repeat| now >= repeat),
        };
        is_due && now >= self.rested
    }

    pub(super) fn note_read(&mut self, read: Read) {
        self.durations = [self.durations[1], read.duration];
        self.rested = read.start + read.duration + self.usual_duration() * REST;
        self.unread = None;
        self.repeat = self.repeat_after(read);
    }

    /// Counts a search of the WAL as part of the last read. A commit that it has found makes another read due.
    pub(super) fn note_search(&mut self, duration: Duration, has_commit: bool) {
        let usual = self.usual_duration();
        self.durations[1] += duration;
        self.rested += self.usual_duration().saturating_sub(usual) * (1 + REST);
        if has_commit {
            self.repeat = Some(self.rested);
        }
    }

    fn repeat_after(&self, read: Read) -> Option<Instant> {
        let age = read.start - self.changed;
        let pause = match read.evidence {
            None => return Some(read.start + read.duration + age.min(BURST)),
            Some(Evidence::Counter) => return None,
            Some(Evidence::Time) if age >= TICK => return None,
            Some(Evidence::Time) => TICK - age,
            // A commit to a WAL becomes visible only after its last write has been synced.
            Some(Evidence::Nothing) => age * 3,
        };
        Some(read.start + pause.min(self.stale_after / 2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: Duration = Duration::from_secs(10);

    fn read_now(evidence: Evidence, duration: Duration) -> Read {
        Read {
            start: Instant::now(),
            duration,
            evidence: Some(evidence),
        }
    }

    /// The times of the reads in an hour of polls, in ms. The version changes at each poll before `quiet`.
    fn reads(evidence: Evidence, quiet: u64, has_wal: bool, duration: u64) -> Vec<u64> {
        let first = read_now(evidence, Duration::from_millis(duration));
        let mut schedule = Schedule::new(first, TICK, BOUND);
        let is_read = |ms: &u64| {
            let start = first.start + Duration::from_millis(*ms);
            let is_due = schedule.is_due(start, *ms < quiet, has_wal);
            if is_due {
                assert!(!schedule.is_current());
                schedule.note_read(Read { start, ..first });
            }
            is_due
        };
        (0..3_600_000).step_by(25).filter(is_read).collect()
    }

    #[test]
    fn reads_repeat_only_without_a_counter() {
        assert_eq!(reads(Evidence::Counter, 1, true, 0), [0]);
        assert_eq!(reads(Evidence::Time, 1, false, 0), [25, 2_000]);
        assert!(reads(Evidence::Time, 0, false, 0).is_empty());
        let repeats = [0, 25, 100, 400, 1_600].into_iter();
        let repeats = Vec::from_iter(repeats.chain((6_400..3_600_000).step_by(5_000)));
        assert_eq!(reads(Evidence::Nothing, 1, true, 0), repeats);
    }

    #[test]
    fn failed_read_proves_nothing() {
        let first = read_now(Evidence::Counter, Duration::ZERO);
        let mut schedule = Schedule::new(first, TICK, BOUND);
        schedule.note_read(Read {
            evidence: None,
            ..first
        });
        assert!(!schedule.is_current());
        assert!(schedule.is_due(first.start + BURST, false, false));
    }

    #[test]
    fn puts_locks_off_during_a_burst() {
        assert_eq!(
            reads(Evidence::Counter, 2_500, false, 0),
            [1_000, 2_025, 2_500]
        );
    }

    #[test]
    fn one_slow_read_stretches_nothing() {
        let mut schedule = Schedule::new(read_now(Evidence::Counter, Duration::ZERO), TICK, BOUND);
        let slow = read_now(Evidence::Counter, BOUND);
        schedule.note_read(slow);
        assert_eq!(schedule.cycle(), BURST);
        assert!(schedule.is_due(slow.start + BOUND, true, true));
        schedule.note_read(slow);
        assert_eq!(schedule.cycle(), BURST + 6 * BOUND);
    }

    #[test]
    fn rests_after_a_slow_read() {
        assert_eq!(
            reads(Evidence::Counter, 2_000, true, 100)[..3],
            [0, 500, 1_000]
        );
    }
}
