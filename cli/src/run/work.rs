//! The work that waits for the command.

use std::borrow::Cow;
use std::time::Instant;

use kvwatch::Revision;

use super::schedule::{Retry, Schedule};
use super::supervisor::Cause;
use crate::error::Error;
use crate::follow::{Output, Repeat};

/// Why a run cannot begin or finish.
pub(super) enum WorkError {
    /// The ledger is useless, for this reason. Only a new start has the state that replaces it.
    DamagedLedger(String),
    Other(Error),
}

impl From<Error> for WorkError {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

/// The work of one run.
pub(super) struct Portion<'a> {
    /// Without any, the run succeeds without the command.
    pub(super) lines: Cow<'a, [u8]>,
    pub(super) repeat: Repeat,
}

/// The end of a run, as far as its work is concerned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Handled,
    Failed(Cause),
    /// The command could not start, or `run` must exit.
    Abandoned,
}

/// What is left after a run. A row that was set aside counts as handled.
pub(super) enum Rest {
    /// Nothing of the work that waited at its start.
    Nothing,
    /// Some of it. If set, the position can pass this revision.
    Remainder(Option<Revision>),
    Retry(Retry),
}

/// The runner's side of an [`Output`].
pub(super) trait Work: Output {
    fn schedule(&mut self) -> &mut Schedule;

    /// The time at which the command should start. `None` while nothing waits.
    fn due(&self) -> Option<Instant>;

    /// Returns the work of the next run. The position file has this stamp.
    fn begin(&mut self, stamp: Option<&str>) -> Result<Portion<'_>, WorkError>;

    /// Notes that the run has ended. Handled work is gone for good.
    fn finish(&mut self, verdict: Verdict) -> Result<Rest, WorkError>;
}
