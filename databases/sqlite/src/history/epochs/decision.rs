//! The decision of a start: which bookmarks of earlier followers still hold.
//!
//! A bookmark *holds* if the log still has the rows that its consumer has seen. A *position* is a subscription's stored
//! bookmark. The *cut* of an epoch is its last revision that holds.
//!
//! For example, a restore takes the log from row 9 back to row 5, and the application writes new rows 6 to 9. A bookmark
//! at revision 9 must be refused, because its consumer would skip the new rows. A power cut can have the same effect.
//!
//! A bookmark holds only as far as the lineage in the log allows, and only with one of these proofs:
//!
//! | proof up to | why it holds |
//! | --- | --- |
//! | a position in the database | it was committed after its revision, so a restore takes it first |
//! | the last end of format 1 | that format recorded every end in the log itself |
//! | the row below the floor | such bookmarks are refused as too old anyway |
//! | the last end in the side file that the log has | a new row with that number would have another mark |
//!
//! The last proof has two limits:
//!
//! - The lineage in the side file must allow the bookmark too. A backup from between a restore and the next start has
//!   the new rows, but does not know where the start has cut its epoch.
//! - The floor of the log must not have gone back. The side file has compared no marks below its own floor, and lacks
//!   the ends there.

use std::collections::BTreeSet;

use kvwatch::{Bookmark, Revision};

/// The history of the log, as the database or the side file records it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    /// The open epoch.
    pub(crate) epoch: Option<u64>,
    /// The last valid bookmark of each epoch, oldest first, including the open one.
    pub(crate) lineage: Vec<Bookmark>,
    pub(crate) floor: Revision,
}

/// Everything that a start knows about the past.
#[derive(Debug)]
pub(crate) struct Evidence {
    pub(crate) log: History,
    pub(crate) side: History,
    pub(crate) last_row: Revision,
    /// The last end of format 1, or 0.
    pub(crate) migrated: Revision,
    /// The positions in the database.
    pub(crate) positions: Vec<Bookmark>,
    /// Whether the log has the last end of the side file.
    pub(crate) has_last_end: bool,
    /// The last end of the side file that the log has, or 0.
    pub(crate) shared_end: Revision,
}

/// What a start keeps of the past when it begins an epoch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Recovery {
    /// The last valid bookmark of each earlier epoch.
    pub(crate) lineage: Vec<Bookmark>,
    /// The new floor of both files.
    pub(crate) floor: Revision,
    /// The side file drops its ends after this one.
    pub(crate) last_end: Revision,
    /// The ends that the side file gains, so that a consumer with a position at one of them sees no change twice.
    pub(crate) new_ends: BTreeSet<Revision>,
}

/// Returns `None` if the start joins the open epoch: other followers run in it, and nothing of it is lost.
pub(crate) fn decide(evidence: &Evidence) -> Option<Recovery> {
    let Evidence { log, side, .. } = evidence;
    // The floor never falls by itself. If it has, a restore or a power cut has undone a trim.
    let floor_went_back = log.floor < side.floor;
    if log.epoch.is_some() && log.epoch == side.epoch && evidence.has_last_end && !floor_went_back {
        return None;
    }
    // A position proves nothing if it belongs to another log, lies beyond the cut of its epoch, or names a row that
    // the log does not have.
    let positions = evidence.positions.iter();
    let positions = positions.filter(|it| Some(it.revision) <= cut(log, it.epoch));
    let mut ends: BTreeSet<_> = positions.map(|it| it.revision).collect();
    ends.retain(|end| (log.floor..=evidence.last_row).contains(end));
    let proven = evidence.migrated.max(log.floor.saturating_sub(1));
    let proven = ends.last().map_or(proven, |end| proven.max(*end));
    let (last_end, floor) = match floor_went_back {
        // The side file may lack the ends below its own floor, so the restored revisions would merge. Drop all ends, and
        // raise the floor so that the log keeps only the rows that a position needs.
        true => (0, ends.first().copied().unwrap_or(evidence.last_row)),
        false => (evidence.shared_end, log.floor),
    };
    let mut lineage = log.lineage.clone();
    for kept in &mut lineage {
        // The side file proves nothing about an epoch that it does not know, as after it was deleted.
        let proven_by_side = cut(side, kept.epoch).unwrap_or(0).min(last_end);
        kept.revision = kept.revision.min(proven.max(proven_by_side));
    }
    Some(Recovery {
        lineage,
        floor,
        last_end,
        // A position among known ends may lie within a revision, and must not split it.
        new_ends: ends.split_off(&(last_end.max(evidence.migrated) + 1)),
    })
}

/// Returns the last valid revision of an epoch, or `None` if the lineage lacks the epoch.
fn cut(history: &History, epoch: u64) -> Option<Revision> {
    let kept = history.lineage.iter().find(|kept| kept.epoch == epoch);
    kept.map(|kept| kept.revision)
}

#[cfg(test)]
mod tests {
    //! Checks the decision in every history of a small model, which knows what each consumer has seen.

    use std::collections::{BTreeMap, HashSet};

    use super::*;

    /// The steps after the first delivered commit. `KVWATCH_SQLITE_DEPTH` raises their number.
    const DEPTH: usize = 7;

    /// Each row has its own mark, so two logs with the same mark in a row agree up to that row.
    type Mark = u8;

    #[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
    struct Log {
        history: History,
        rows: Vec<Mark>,
        position: Option<Bookmark>,
    }

    impl Log {
        fn last(&self) -> Revision {
            self.rows.len() as Revision
        }

        fn mark(&self, seq: Revision) -> Option<Mark> {
            self.rows.get(seq.checked_sub(1)? as usize).copied()
        }

        fn has(&self, (seq, mark): (&Revision, &Mark)) -> bool {
            self.mark(*seq) == Some(*mark) || *seq < self.history.floor
        }
    }

    #[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
    struct Side {
        history: History,
        ends: BTreeMap<Revision, Mark>,
    }

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Commit,
        Trim,
        Poll,
        StorePosition,
        BackUp,
        Restore,
        /// Also stands for a power cut that takes the last commits of the side file.
        RestoreSide,
        DeleteSide,
        Restart,
        StartBeside,
        /// A start that is killed between the commits of the two files.
        KilledStart,
    }

    const STEPS: [Step; 11] = [
        Step::Commit,
        Step::Trim,
        Step::Poll,
        Step::StorePosition,
        Step::BackUp,
        Step::Restore,
        Step::RestoreSide,
        Step::DeleteSide,
        Step::Restart,
        Step::StartBeside,
        Step::KilledStart,
    ];

    #[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
    struct World {
        log: Log,
        side: Side,
        backup: (Log, Side),
        /// The last bookmark of a running follower, with the mark of its row.
        follower: Option<(Bookmark, Option<Mark>)>,
        /// Every bookmark that a consumer may hold.
        seen: Vec<(Bookmark, Option<Mark>)>,
        /// How many of them are from before the last loss of data.
        doubtful: usize,
        commits: Mark,
        epochs: u64,
    }

    impl World {
        fn evidence(&self) -> Evidence {
            let mut ends = self.side.ends.iter();
            Evidence {
                log: self.log.history.clone(),
                side: self.side.history.clone(),
                last_row: self.log.last(),
                migrated: 0,
                positions: Vec::from_iter(self.log.position),
                has_last_end: ends.clone().next_back().is_none_or(|end| self.log.has(end)),
                shared_end: ends.rfind(|end| self.log.has(*end)).map_or(0, |end| *end.0),
            }
        }

        fn fits(&self) -> bool {
            self.evidence().has_last_end && self.side.history.floor <= self.log.history.floor
        }

        fn step(mut self, step: Step) -> Self {
            match step {
                Step::Commit => {
                    self.commits += 1;
                    self.log.rows.push(self.commits);
                }
                Step::Trim => self.log.history.floor = self.log.last(),
                Step::Poll => self.poll(),
                Step::StorePosition if self.fits() => {
                    self.log.position = self.follower.map(|it| it.0).or(self.log.position);
                }
                Step::StorePosition => {}
                Step::BackUp => self.backup = (self.log.clone(), self.side.clone()),
                Step::Restore => self.log = self.backup.0.clone(),
                Step::RestoreSide => (self.side, self.follower) = (self.backup.1.clone(), None),
                Step::DeleteSide => (self.side, self.follower) = (Side::default(), None),
                Step::StartBeside if self.follower.is_some() => self.start(),
                Step::Restart | Step::StartBeside => {
                    self.side.history.epoch = None;
                    self.start();
                }
                Step::KilledStart => {
                    self.side.history.epoch = None;
                    self.recover();
                    self.follower = None;
                }
            }
            if matches!(step, Step::Restore | Step::RestoreSide | Step::DeleteSide) {
                self.doubtful = self.seen.len();
            }
            self
        }

        /// Writes the side file, and returns the history that the log is to commit.
        fn recover(&mut self) -> History {
            let Some(mut recovery) = decide(&self.evidence()) else {
                return self.log.history.clone();
            };
            self.epochs += 1;
            let (epoch, revision) = (self.epochs, Revision::MAX);
            recovery.lineage.push(Bookmark { epoch, revision });
            self.side.history = History {
                epoch: Some(epoch),
                lineage: recovery.lineage,
                floor: recovery.floor,
            };
            self.side.ends.retain(|end, _| *end <= recovery.last_end);
            for end in recovery.new_ends {
                self.side.ends.insert(end, self.log.mark(end).unwrap());
            }
            self.side.history.clone()
        }

        fn start(&mut self) {
            self.log.history = self.recover();
            let (epoch, revision) = (self.log.history.epoch.unwrap(), 0);
            self.follower = Some((Bookmark { epoch, revision }, None));
            self.poll();
            assert!(self.follower.is_some(), "the files disagree after a start");
        }

        fn poll(&mut self) {
            let Some((published, mark)) = self.follower.take().filter(|_| self.fits()) else {
                return;
            };
            let (epoch, revision) = (published.epoch, self.log.last());
            let last = self.log.mark(revision);
            self.side.history.floor = self.log.history.floor;
            self.side.ends.extend(last.map(|mark| (revision, mark)));
            if [self.log.history.epoch, self.side.history.epoch] == [Some(epoch); 2]
                && mark.is_none_or(|mark| self.log.has((&published.revision, &mark)))
            {
                let seen = (Bookmark { epoch, revision }, last);
                self.follower = Some(seen);
                if !self.seen.contains(&seen) {
                    self.seen.push(seen);
                }
            }
        }

        /// Starts a follower, and offers it every bookmark.
        fn check(&self, start: Step, path: &[Step]) {
            let log = self.clone().step(start).log;
            for (nth, &(bookmark, mark)) in self.seen.iter().enumerate() {
                let is_kept = Some(bookmark.revision) <= cut(&log.history, bookmark.epoch);
                let resumes = is_kept && bookmark.revision >= log.history.floor;
                let is_right = log.mark(bookmark.revision) == mark;
                assert!(is_right || !resumes, "{bookmark} skips changes: {path:?}");
                // A position may have been stored after a restore had taken its epoch.
                let is_known = cut(&self.log.history, bookmark.epoch).is_some();
                let is_stored = is_known && self.log.position == Some(bookmark);
                let is_trimmed = bookmark.revision < self.log.history.floor;
                let is_due = (nth >= self.doubtful || is_stored) && is_right && !is_trimmed;
                assert!(resumes || !is_due, "{bookmark} is refused: {path:?}");
            }
        }
    }

    #[test]
    fn no_history_skips_changes_or_refuses_needlessly() {
        let depth = std::env::var("KVWATCH_SQLITE_DEPTH").map_or(DEPTH, |it| it.parse().unwrap());
        let path = vec![Step::Restart, Step::BackUp, Step::Commit, Step::Poll];
        let first = path.iter().copied().fold(World::default(), World::step);
        let (mut known, mut worlds) = (HashSet::new(), vec![(first, path)]);
        for _ in 0..depth {
            for (world, path) in std::mem::take(&mut worlds) {
                for step in STEPS {
                    let next = world.clone().step(step);
                    if known.insert(next.clone()) {
                        let path = [&path[..], &[step]].concat();
                        next.check(Step::Restart, &path);
                        next.check(Step::StartBeside, &path);
                        worlds.push((next, path));
                    }
                }
            }
        }
    }

    /// A log of nine rows in epoch 1, whose side file shares the end 5 with it.
    fn restored(positions: &[&str]) -> Evidence {
        let history = History {
            epoch: Some(1),
            lineage: vec!["1-99".parse().unwrap()],
            floor: 0,
        };
        Evidence {
            log: history.clone(),
            side: history,
            last_row: 9,
            migrated: 0,
            positions: positions.iter().map(|it| it.parse().unwrap()).collect(),
            has_last_end: false,
            shared_end: 5,
        }
    }

    /// The cut of the epoch, the floor, and the new ends.
    fn outcome(evidence: &Evidence) -> (Revision, Revision, Vec<Revision>) {
        let recovery = decide(evidence).unwrap();
        let new_ends = Vec::from_iter(recovery.new_ends);
        (recovery.lineage[0].revision, recovery.floor, new_ends)
    }

    #[test]
    fn joins_an_epoch_that_has_lost_nothing() {
        let mut evidence = restored(&[]);
        evidence.has_last_end = true;
        assert_eq!(decide(&evidence), None);
    }

    #[test]
    fn ignores_foreign_positions_and_those_beyond_the_log() {
        assert_eq!(outcome(&restored(&["2-7", "1-10"])), (5, 0, vec![]));
    }

    #[test]
    fn positions_add_ends_only_after_known_ones() {
        let mut evidence = restored(&["1-3", "1-7", "1-8"]);
        assert_eq!(outcome(&evidence), (8, 0, vec![7, 8]));
        evidence.migrated = 9;
        assert_eq!(outcome(&evidence), (9, 0, vec![]));
    }

    #[test]
    fn only_positions_survive_a_lowered_floor() {
        let stale = |positions| {
            let mut evidence = restored(positions);
            evidence.side.floor = 4;
            outcome(&evidence)
        };
        assert_eq!(stale(&[]), (0, 9, vec![]));
        assert_eq!(stale(&["1-2", "1-3"]), (3, 2, vec![2, 3]));
    }
}
