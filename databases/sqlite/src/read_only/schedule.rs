//! The choice of when to read the tables.

use std::time::{Duration, Instant};

/// The coarsest file times in use. A second write within this time may leave the stamp unchanged.
const TICK: Duration = Duration::from_secs(2);
/// How long a burst of commits to a database with a rollback journal may put a read off.
const BURST: Duration = Duration::from_secs(1);
/// A read is followed by a pause this many times as long, which limits reading to a fifth of the time.
const REST: u32 = 4;
/// An encoding that takes longer than this many copies was probably interrupted.
const SLOWEST_ENCODING: u32 = 30;

/// The times of one read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    pub(super) start: Instant,
    pub(super) copy: Duration,
    /// The time to encode and publish the copy. `None` if it had nothing new.
    pub(super) encoding: Option<Duration>,
}

impl Timing {
    fn end(self) -> Instant {
        self.start + self.copy + self.encoding.unwrap_or_default()
    }
}

/// The last two durations of a step.
#[derive(Debug)]
struct Durations([Duration; 2]);

impl Durations {
    fn push(&mut self, duration: Duration) {
        self.0 = [self.last(), duration];
    }

    fn last(&self) -> Duration {
        self.0[1]
    }

    /// One slow step stretches neither the rest nor the bound.
    fn usual(&self) -> Duration {
        self.0[0].min(self.0[1])
    }
}

/// Decides from the changes of a file's stamp when its tables are read.
///
/// One read per change is not enough. File times are coarse, and a commit to a WAL becomes visible only after its last
/// write has been synced. Reads therefore repeat, each when the change is four times as old as at the one before.
///
/// Some systems change file times only when the writer closes the file. Only reads prove freshness, so they repeat at
/// least twice within the bound.
#[derive(Debug)]
pub(super) struct Schedule {
    /// When the stamp last changed.
    changed: Instant,
    /// When it first changed after the last read.
    unread: Option<Instant>,
    repeat: Instant,
    rested: Instant,
    copies: Durations,
    encodings: Durations,
    stale_after: Duration,
    is_settled: bool,
}

impl Schedule {
    pub(super) fn new(first_read: Timing, stale_after: Duration) -> Self {
        let now = first_read.end();
        Self {
            changed: now,
            unread: None,
            repeat: now,
            rested: now,
            copies: Durations([first_read.copy; 2]),
            encodings: Durations([first_read.encoding.unwrap_or_default(); 2]),
            stale_after,
            is_settled: false,
        }
    }

    /// Whether the last read came so long after the last change that the next will probably find nothing new.
    pub(super) fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// The usual time from the start of a read to the end of the next, under steady writes.
    pub(super) fn cycle(&self) -> Duration {
        let copy = self.copies.usual();
        // After a bulk load, no second encoding confirms the first. The copies do, because they repeat.
        let confirmed = self.encodings.last().min(copy * SLOWEST_ENCODING);
        (copy + self.encodings.usual().max(confirmed)) * (2 + REST) + BURST
    }

    /// Brings the next read forward.
    pub(super) fn hasten(&mut self, now: Instant) {
        self.repeat = now;
    }

    /// Whether to read at this poll.
    pub(super) fn is_due(&mut self, now: Instant, has_changed: bool, has_wal: bool) -> bool {
        if has_changed {
            self.changed = now;
            self.is_settled = false;
            self.unread.get_or_insert(now);
        }
        let is_due = match self.unread {
            // Without a WAL, a reader's lock is in the way of the next commit.
            Some(since) => has_wal || !has_changed || now >= since + BURST,
            None => now >= self.repeat,
        };
        is_due && now >= self.rested
    }

    /// Notes a read. One that has failed is due again.
    pub(super) fn note_read(&mut self, timing: Timing, is_done: bool) {
        let start = timing.start;
        let end = timing.end();
        self.copies.push(timing.copy);
        self.rested = end + self.copies.usual() * REST;
        if let Some(encoding) = timing.encoding {
            self.encodings.push(encoding);
            self.rested += self.encodings.usual() * REST;
        }
        let age = start - self.changed;
        self.unread = None;
        self.is_settled = is_done && age >= TICK;
        self.repeat = if is_done {
            start + (age * 3).min(self.stale_after / 2)
        } else {
            end + age.min(BURST)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: Duration = Duration::from_secs(10);

    /// A read that finds nothing new.
    fn check(start: Instant, copy: Duration) -> Timing {
        Timing {
            start,
            copy,
            encoding: None,
        }
    }

    /// The times of the reads in an hour of polls, in ms. The stamp changes at each poll before `quiet`.
    fn reads(quiet: u64, has_wal: bool, duration: u64) -> Vec<u64> {
        let first = check(Instant::now(), Duration::from_millis(duration));
        let at = |ms| first.end() + Duration::from_millis(ms);
        let mut schedule = Schedule::new(first, BOUND);
        let is_read = |ms: &u64| {
            let is_due = schedule.is_due(at(*ms), *ms < quiet, has_wal);
            if is_due {
                schedule.note_read(check(at(*ms), first.copy), true);
            }
            is_due
        };
        (0..3_600_000).step_by(25).filter(is_read).collect()
    }

    #[test]
    fn repeats_slow_down_to_half_the_bound() {
        let repeats = [25, 100, 400, 1_600].into_iter();
        let repeats = Vec::from_iter(repeats.chain((6_400..3_600_000).step_by(5_000)));
        assert_eq!(reads(1, false, 0), repeats);
        assert_eq!(reads(1, true, 0)[1..], repeats);
    }

    #[test]
    fn puts_locks_off_during_a_burst() {
        assert_eq!(reads(2_500, false, 0)[..3], [1_000, 2_025, 2_500]);
    }

    #[test]
    fn one_slow_read_stretches_nothing() {
        let start = Instant::now();
        let mut schedule = Schedule::new(check(start, Duration::ZERO), BOUND);
        schedule.note_read(check(start, BOUND), true);
        assert_eq!(schedule.cycle(), BURST);
        assert!(schedule.is_due(start + BOUND, true, true));
    }

    #[test]
    fn settles_only_after_a_late_read() {
        let start = Instant::now();
        let mut schedule = Schedule::new(check(start, Duration::ZERO), BOUND);
        for (age, is_done, is_settled) in [
            (TICK / 2, true, false),
            (TICK, false, false),
            (TICK, true, true),
        ] {
            schedule.note_read(check(start + age, Duration::ZERO), is_done);
            assert_eq!(schedule.is_settled(), is_settled);
        }
        schedule.is_due(start + TICK, true, true);
        assert!(!schedule.is_settled());
    }

    #[test]
    fn checks_rest_briefly_and_keep_the_bound() {
        let ms = Duration::from_millis;
        let change = |start| Timing {
            encoding: Some(ms(90)),
            ..check(start, ms(10))
        };
        let mut schedule = Schedule::new(change(Instant::now()), BOUND);
        for _ in 0..3 {
            let start = schedule.rested;
            schedule.note_read(check(start, ms(10)), true);
            assert_eq!(schedule.rested, start + ms(50));
            assert_eq!(schedule.cycle(), BURST + ms(600));
            schedule.note_read(change(schedule.rested), true);
            assert_eq!(schedule.rested, start + ms(550));
        }
    }

    #[test]
    fn bound_follows_a_load_but_no_pause() {
        let ms = Duration::from_millis;
        let start = Instant::now();
        for (copy, cycle) in [(ms(1_000), ms(66_000)), (ms(1), ms(186))] {
            let mut schedule = Schedule::new(check(start, ms(1)), BOUND);
            let slow = Timing {
                start,
                copy,
                encoding: Some(ms(10_000)),
            };
            schedule.note_read(slow, true);
            schedule.note_read(check(slow.end(), copy), true);
            assert_eq!(schedule.cycle(), BURST + cycle);
        }
    }

    #[test]
    fn rests_after_a_slow_read() {
        assert_eq!(reads(2_000, true, 100)[..3], [0, 500, 1_000]);
    }
}
