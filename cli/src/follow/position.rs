//! The one writer of the position file. No stored position is ever ahead of the lines that have taken effect.
//!
//! # Terms
//!
//! - The *output* consumes the lines: the standard output of `tail`, or the command of `run`.
//! - A *start* is one process of kvwatch. A *run* is one execution of the command.
//! - The follower reports a [`Checkpoint`] once the output has *received* all lines up to it.
//! - A checkpoint is *confirmed* once those lines have taken [`Effect`], for example because their run has succeeded.
//! - The *position* is the stored bookmark. The next start *replays* the changes after it.
//! - A *gap* is a place where changes are missing. The output gets a `reset` line there.
//! - A reset is *due* until it has taken effect, even if the replay does not meet its gap again.
//!
//! # Example
//!
//! The position is 4, and `run` receives revisions 5 and 6. [`Keeper::begin_run`] stores "position 4, begun up to 6".
//! If the command succeeds, [`Keeper::confirm`] stores "position 6". If `run` is killed first, the next start replays
//! 5 and 6. If a restore has removed them meanwhile, "begun up to 6" reveals that, and the command gets a reset.
//!
//! # The five forms of a due reset
//!
//! | form | lives in | meaning |
//! | --- | --- | --- |
//! | a waiting `reset` line | the backlog of `run` | This start still has to pass the reset on. A kill loses the line. |
//! | [`Repeat::Reset`] | a call of `begin_run` | A replay may miss the reset, so the next start must begin with one. The position stays. |
//! | [`Repeat::FirstReset`] | a call of `begin_run` | The run begins with the reset, so the next start must too. The position moves past the gap. |
//! | [`Midway::owes_reset`] | the backlog, the keeper and the file | A run had the reset behind some changes, and may have handled half of it. |
//! | [`Unfinished::State`] | a checkpoint, and the file as `torn` | The next start begins with a reset, or with a state if it wants one. |
//!
//! Before each run, the backlog turns its waiting `reset` line into a `Repeat` or into `owes_reset`. The keeper stores each of
//! these as `Unfinished::State`. Only with [`Effect::InParts`] does it store `owes_reset` itself, so that the reset keeps its place
//! among the changes. The follower also sets `Unfinished::State`, for example before it writes a state. At the next start, either
//! stored form becomes a waiting `reset` line again.

mod file;
mod midway;

use std::io;
use std::mem;
use std::path::{Path, PathBuf};

use kvwatch::{Bookmark, Revision, Selector};

use self::file::{Extra, PositionFile};
pub(super) use self::file::{Progress, Unfinished};
pub(crate) use self::midway::{Handled, Midway, Search};
use crate::error::Error;
use crate::terminal::say;

/// The output's progress, with the keys for which it holds.
#[derive(Clone)]
pub(crate) struct Checkpoint {
    pub(super) progress: Progress,
    pub(super) keys: Selector,
}

/// The time at which lines take effect.
#[derive(Clone, Copy)]
pub(crate) enum Effect {
    /// When this function has made the output durable. A full disk is an error.
    Synced(fn() -> io::Result<()>),
    /// When their run has succeeded. A full disk postpones the next run.
    Handled,
    /// Like `Handled`, and the file keeps a [`Midway`], because `--once` may end between the runs of one backlog.
    InParts {
        /// Whether the parts of a transaction may go to different starts. If not, only [`Midway::owes_reset`] is kept.
        spans_starts: bool,
    },
    /// Like `Handled`, and the file keeps the stamp of a ledger.
    InLedger,
    /// Never, because each start reads the state. The file keeps a second `run` out. It gives other starts a reset,
    /// and the changes since the last start or successful run.
    Never,
}

/// What the next start must repeat if a run does not succeed.
#[derive(Clone)]
pub(crate) enum Repeat {
    /// The changes after the position.
    Changes,
    /// A reset, even if the replay from the stored position has no gap.
    Reset,
    /// The resets with which the run starts, as one. The position moves behind their gaps: to this revision, or else to
    /// the last checkpoint.
    FirstReset(Option<Revision>),
    /// The difference from the ledger that has this stamp.
    Difference(String),
    /// Nothing that the file needs to record.
    Nothing,
}

/// The owner of the position file, which decides when a checkpoint may be stored.
pub(crate) struct Keeper {
    file: Option<PositionFile>,
    effect: Effect,
    /// The checkpoint after the last line that the output has received.
    received: Option<Checkpoint>,
    /// A checkpoint that has taken effect, and that a full disk has kept out of the file.
    unstored: Option<Checkpoint>,
    midway: Midway,
}

impl Keeper {
    /// Without a path, nothing is stored.
    pub(crate) fn open(path: Option<PathBuf>, effect: Effect) -> Result<Self, Error> {
        let mut keeper = Self {
            file: path.map(PositionFile::open).transpose()?,
            effect,
            received: None,
            unstored: None,
            midway: Midway::default(),
        };
        if let Some(Extra::Midway(midway)) = keeper.extra() {
            match effect {
                Effect::InParts { .. } => keeper.note_midway(midway.clone()),
                // `run --once` has left a due reset, and `tail` or another mode now opens the file. That output cannot
                // keep the reset in its place among the changes, so it gets the reset first.
                _ if midway.owes_reset => keeper.require_state(),
                _ => {}
            }
        }
        Ok(keeper)
    }

    /// The path of the file, without symbolic links once it exists.
    pub(crate) fn path(&self) -> Option<&Path> {
        self.file.as_ref().map(PositionFile::path)
    }

    /// The value that ties the ledger of `run --incremental` to the file. Every other writer removes it.
    pub(crate) fn stamp(&self) -> Option<&str> {
        match self.extra()? {
            Extra::Stamp(stamp) => Some(stamp),
            Extra::Midway(_) => None,
        }
    }

    pub(crate) fn midway(&self) -> &Midway {
        &self.midway
    }

    /// Sets the progress beyond each position that is stored from now on.
    pub(crate) fn note_midway(&mut self, midway: Midway) {
        self.midway = match self.effect {
            Effect::InParts { spans_starts: true } => midway,
            // With `--commits`, the next start repeats the whole transaction, so the search is not stored either. Its
            // small size would apply to the repeated parts too, and those parts might never fit into one start.
            // The remaining effects store no `Midway`, but `store` still needs to know of a due reset.
            _ => Midway {
                owes_reset: midway.owes_reset,
                ..Midway::default()
            },
        };
    }

    pub(crate) fn has_position(&self) -> bool {
        self.stored().is_some()
    }

    /// Makes the follower of this process start with a state.
    pub(crate) fn require_state(&mut self) {
        if let Some(file) = &mut self.file {
            file.require_state();
        }
    }

    /// The checkpoint after all lines so far.
    pub(crate) fn received(&self) -> Option<Checkpoint> {
        self.received.clone()
    }

    /// The progress from which the follower continues.
    pub(super) fn progress(&self) -> Option<&Progress> {
        let received = self.received.as_ref().map(|received| &received.progress);
        received.or(self.stored())
    }

    /// Refuses keys whose earlier changes the output has never had.
    pub(super) fn check_keys(&self, keys: &Selector) -> Result<(), Error> {
        self.resumable_file()
            .map_or(Ok(()), |file| file.check_keys(keys))
    }

    /// Whether the earlier lines have other keys. The lines of an earlier start count only if their keys `may_differ`.
    pub(super) fn has_other_keys(&self, keys: &Selector, may_differ: bool) -> bool {
        match &self.received {
            Some(received) => received.keys != *keys,
            None => {
                may_differ
                    && self
                        .resumable_file()
                        .is_some_and(|file| file.has_other_keys(keys))
            }
        }
    }

    /// Notes that the output has received all lines up to a checkpoint, and stores it unless some of them wait.
    pub(super) fn receive(
        &mut self,
        checkpoint: Checkpoint,
        has_waiting: bool,
    ) -> Result<(), Error> {
        let is_first = self.received.replace(checkpoint.clone()).is_none();
        match self.effect {
            // `--whole-state` never resumes. It stores its first checkpoint because only an existing file can be locked
            // against a second `run`.
            Effect::Never if is_first => self.store(checkpoint, None),
            Effect::Never => Ok(()),
            // Lines still wait for the command, or in the pipe of `tail`. If the position passed them, a kill would lose them.
            _ if has_waiting => Ok(()),
            // `tail` has written the lines already, and `store` syncs them.
            Effect::Synced(_) => self.store(checkpoint, None),
            // The follower announces a state, but the ledger's command has not had any of its lines. Each run marks its
            // own lines as unfinished, so nothing needs to be stored yet.
            Effect::InLedger if checkpoint.progress.unfinished.is_some() => Ok(()),
            Effect::Handled | Effect::InParts { .. } | Effect::InLedger => self.confirm(checkpoint),
        }
    }

    /// Stores that a run may pass on any received line, so that a later start detects a restore.
    pub(crate) fn begin_run(&mut self, repeat: Repeat) -> Result<(), Error> {
        let Some(mut begun) = self.received() else {
            // A slot has no follower and no checkpoints, because the server keeps its position.
            return Ok(());
        };
        let Progress {
            position,
            unfinished,
        } = &mut begun.progress;
        let end = position.bookmark;
        // The run has not succeeded yet, so the position stays. Only a first start has no earlier position.
        position.bookmark = self.confirmed().unwrap_or(end);
        let stamp;
        (*unfinished, stamp) = match repeat {
            // If the follower has marked the checkpoint as unfinished, its mark stays, because it may be a due reset.
            Repeat::Changes => (unfinished.or(Some(Unfinished::Changes(end))), None),
            Repeat::Reset => (Some(Unfinished::State), None),
            Repeat::FirstReset(revision) => {
                // No change waits before these resets, so moving past their gaps skips no line. A replay from the old
                // position could meet the gaps again, and replace the later changes too.
                position.bookmark = end;
                position.bookmark.revision = revision.unwrap_or(end.revision);
                (Some(Unfinished::State), None)
            }
            // A replay cannot complete half of a difference. The next start compares a state with the ledger again.
            Repeat::Difference(stamp) => (Some(Unfinished::State), Some(stamp)),
            Repeat::Nothing => return Ok(()),
        };
        self.store(begun, stamp)
    }

    /// Stores a checkpoint that has taken effect, or postpones that on a full disk. An older position only repeats
    /// lines, but a missing one would skip them.
    pub(crate) fn confirm(&mut self, checkpoint: Checkpoint) -> Result<(), Error> {
        let stamp = match self.effect {
            Effect::InLedger => self.stamp().map(str::to_owned),
            Effect::Synced(_) | Effect::Handled | Effect::InParts { .. } | Effect::Never => None,
        };
        let has_older_position = self
            .file
            .as_ref()
            .and_then(PositionFile::progress)
            .is_some();
        match self.store(checkpoint.clone(), stamp) {
            // The disk is full, but the file has an older position, which is safe. Only the first failure is reported,
            // because each later checkpoint would repeat the message.
            Err(Error::Unavailable(reason)) if has_older_position => {
                if self.unstored.replace(checkpoint).is_none() {
                    say(reason);
                }
                Ok(())
            }
            stored => stored,
        }
    }

    /// Stores that the lines up to this revision have taken effect. It must belong to the history of the last checkpoint.
    pub(crate) fn confirm_up_to(&mut self, revision: Revision) -> Result<(), Error> {
        let Some(mut checkpoint) = self.received() else {
            return Ok(());
        };
        let Progress {
            position,
            unfinished,
        } = &mut checkpoint.progress;
        // An earlier, failed run may have had the later lines. The next start must notice if a restore undoes them.
        unfinished.get_or_insert(Unfinished::Changes(position.bookmark));
        position.bookmark.revision = revision;
        self.confirm(checkpoint)
    }

    /// Stores the lines that have taken effect within a transaction, if the file keeps them.
    pub(crate) fn confirm_part(&mut self) -> Result<(), Error> {
        let confirmed = self.confirmed().filter(|_| self.midway.handled.is_some());
        // The position stays. Confirming it again writes the new `Midway`.
        confirmed.map_or(Ok(()), |confirmed| self.confirm_up_to(confirmed.revision))
    }

    /// Removes a [`Midway`] that no run has removed, because its lines did not come again. No line may wait.
    pub(crate) fn end_midway(&mut self) -> Result<(), Error> {
        // Without a `Midway`, the last run or the follower has confirmed the checkpoint already.
        if mem::take(&mut self.midway) == Midway::default() {
            return Ok(());
        }
        self.confirm_received()
    }

    /// Stores that all lines so far have taken effect.
    pub(crate) fn confirm_received(&mut self) -> Result<(), Error> {
        self.received()
            .map_or(Ok(()), |received| self.confirm(received))
    }

    fn store(
        &mut self,
        Checkpoint { mut progress, keys }: Checkpoint,
        stamp: Option<String>,
    ) -> Result<(), Error> {
        let mut extra = stamp.map(Extra::Stamp);
        match self.effect {
            // `--whole-state` passes on no changes, so a later start in another mode must begin with a reset.
            Effect::Never => progress.unfinished = Some(Unfinished::State),
            Effect::InParts { .. } => extra = Some(Extra::Midway(self.midway.clone())),
            // A run had a reset behind some changes, and this mode stores no `Midway`. The replay may not meet the gap
            // again, so the next start must begin with the reset.
            _ if self.midway.owes_reset => progress.unfinished = Some(Unfinished::State),
            _ => {}
        }
        if let Some(file) = &mut self.file
            && !file.has(&progress, &keys, extra.as_ref())
        {
            // The lines must be durable first. Otherwise a power failure could leave the position ahead of them.
            if let Effect::Synced(sync) = self.effect {
                sync().map_err(Error::output)?;
            }
            file.store(progress, &keys, extra)?;
        }
        self.unstored = None;
        Ok(())
    }

    /// The last bookmark that has taken effect.
    fn confirmed(&self) -> Option<Bookmark> {
        let unstored = self.unstored.as_ref().map(|unstored| &unstored.progress);
        Some(unstored.or(self.stored())?.position.bookmark)
    }

    fn extra(&self) -> Option<&Extra> {
        self.file.as_ref()?.extra()
    }

    fn stored(&self) -> Option<&Progress> {
        self.resumable_file()?.progress()
    }

    /// The file, unless the mode is `--whole-state`, which ignores the stored position.
    fn resumable_file(&self) -> Option<&PositionFile> {
        self.file
            .as_ref()
            .filter(|_| !matches!(self.effect, Effect::Never))
    }
}
