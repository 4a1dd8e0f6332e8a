//! The one writer of the position file. No stored position is ever ahead of the lines that have taken effect.
//!
//! The follower reports each [`Checkpoint`] that its output has received. `run` also reports the start and the success of each run.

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

/// A progress, with the keys for which it holds.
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
    /// Like `Handled`, and the file keeps the [`Midway`].
    InParts {
        /// Whether the parts of a transaction may go to different starts.
        splits: bool,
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
    Changes,
    /// A reset, even if the replay from the stored position has no gap.
    Reset,
    /// The resets with which the run starts, as one. The position moves behind their gaps: to this revision, or else to
    /// the last checkpoint.
    FirstReset(Option<Revision>),
    /// The difference from the ledger that has this stamp.
    Difference(String),
    Nothing,
}

pub(crate) struct Keeper {
    file: Option<PositionFile>,
    effect: Effect,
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
                // Other outputs cannot keep the reset in its place, and get it first.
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
            Effect::InParts { splits: true } => midway,
            // A search's small size would apply to the repeated parts too, so that they might never fit into a start.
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
        self.resumed().map_or(Ok(()), |file| file.check_keys(keys))
    }

    /// Whether the earlier lines have other keys. Those of an earlier start count only if they `may_differ`.
    pub(super) fn has_other_keys(&self, keys: &Selector, may_differ: bool) -> bool {
        match &self.received {
            Some(received) => received.keys != *keys,
            None => may_differ && self.resumed().is_some_and(|file| file.has_other_keys(keys)),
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
            Effect::Synced(_) => self.store(checkpoint, None),
            Effect::Never if is_first => self.store(checkpoint, None),
            Effect::Never => Ok(()),
            _ if has_waiting => Ok(()),
            // Each run marks its own lines as unfinished.
            Effect::InLedger if checkpoint.progress.unfinished.is_some() => Ok(()),
            Effect::Handled | Effect::InParts { .. } | Effect::InLedger => self.confirm(checkpoint),
        }
    }

    /// Stores that a run may pass on any received line, so that a later start detects a restore.
    pub(crate) fn begin_run(&mut self, repeat: Repeat) -> Result<(), Error> {
        let Some(mut begun) = self.received() else {
            return Ok(());
        };
        let Progress {
            position,
            unfinished,
        } = &mut begun.progress;
        let end = position.bookmark;
        position.bookmark = self.confirmed().unwrap_or(end);
        let stamp;
        (*unfinished, stamp) = match repeat {
            Repeat::Changes => (unfinished.or(Some(Unfinished::Changes(end))), None),
            Repeat::Reset => (Some(Unfinished::State), None),
            Repeat::FirstReset(revision) => {
                position.bookmark = end;
                position.bookmark.revision = revision.unwrap_or(end.revision);
                (Some(Unfinished::State), None)
            }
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
        let has_older = self
            .file
            .as_ref()
            .and_then(PositionFile::progress)
            .is_some();
        match self.store(checkpoint.clone(), stamp) {
            Err(Error::Unavailable(reason)) if has_older => {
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
        // A failed run may have had the later lines.
        unfinished.get_or_insert(Unfinished::Changes(position.bookmark));
        position.bookmark.revision = revision;
        self.confirm(checkpoint)
    }

    /// Stores the lines that have taken effect within a transaction, if the file keeps them.
    pub(crate) fn confirm_part(&mut self) -> Result<(), Error> {
        let confirmed = self.confirmed().filter(|_| self.midway.handled.is_some());
        confirmed.map_or(Ok(()), |confirmed| self.confirm_up_to(confirmed.revision))
    }

    /// Removes a [`Midway`] that no run has removed, because its lines did not come again. No line may wait.
    pub(crate) fn end_midway(&mut self) -> Result<(), Error> {
        if mem::take(&mut self.midway) == Midway::default() {
            return Ok(());
        }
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
            Effect::Never => progress.unfinished = Some(Unfinished::State),
            Effect::InParts { .. } if self.midway != Midway::default() => {
                extra = Some(Extra::Midway(self.midway.clone()));
            }
            // Without a `Midway` in the file, the next start begins with the reset.
            _ if self.midway.owes_reset => progress.unfinished = Some(Unfinished::State),
            _ => {}
        }
        if let Some(file) = &mut self.file
            && !file.has(&progress, &keys, extra.as_ref())
        {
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
        self.resumed()?.progress()
    }

    /// The file, if its position counts.
    fn resumed(&self) -> Option<&PositionFile> {
        self.file
            .as_ref()
            .filter(|_| !matches!(self.effect, Effect::Never))
    }
}
