//! The work that waits for the command.

use std::ops::DerefMut;

use kvwatch::Revision;

use super::input::Content;
use super::planner::{Effect, Extent, NextRun, Waiting};
use super::schedule::Schedule;
use crate::error::Error;
use crate::follow::{Midway, Repeat};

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
pub(super) struct Portion {
    pub(super) extent: Extent,
    /// The line of its first row, or else its first line. Empty if the command need not run.
    pub(super) first_line: Vec<u8>,
    /// The lines that were written for this run. They follow any stored ones.
    pub(super) composed: Vec<u8>,
    pub(super) repeat: Repeat,
}

/// What is left after a run.
pub(super) enum Rest {
    /// Nothing of the work that waited at its start.
    Nothing,
    /// Some of it. If set, the position can pass this revision.
    Remainder(Option<Revision>),
}

/// The waiting lines. They decide nothing, and only do what the planner says.
pub(super) trait Work {
    fn schedule(&mut self) -> &mut Schedule;

    /// The rows that have not passed. A `reset` or a `ready` may count as one.
    fn rows(&self) -> usize;

    /// Whether other lines have replaced the waiting ones since the last call.
    fn take_replaced(&mut self) -> bool {
        false
    }

    /// Makes the [waiting](Self::waiting) rows complete.
    fn prepare(&mut self) -> Result<(), WorkError> {
        Ok(())
    }

    /// The rows, unless they must pass strictly in order.
    fn waiting(&self) -> Option<&dyn Waiting> {
        None
    }

    /// What the runs so far have done beyond the position. The planner adds its search.
    fn midway(&self) -> Midway {
        Midway::default()
    }

    /// Returns the work of this run. The position file has this stamp.
    fn begin(&mut self, run: NextRun, stamp: Option<&str>) -> Result<Portion, WorkError>;

    /// The whole input of the run that has begun.
    fn content<'a>(&'a self, composed: &'a [u8]) -> Content<'a> {
        Content::from_memory(composed)
    }

    /// Ends that run. Handled work is gone for good. A later start may begin with the planner's `limit`.
    fn finish(
        &mut self,
        portion: &Portion,
        effect: Effect,
        limit: usize,
    ) -> Result<Rest, WorkError>;
}

/// Where the work comes from.
pub(super) trait Feed {
    type Work: Work + ?Sized;

    /// Waits until a run is due. Returns `false` once `--once` has no work left.
    async fn wait(&mut self) -> Result<bool, Error>;

    /// The work that is due.
    fn work(&mut self) -> impl DerefMut<Target = Self::Work>;
}
