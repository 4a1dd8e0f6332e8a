//! What the planner is told, and what it returns.
//!
//! A *group* is a transaction, a state or a difference.

use super::limit;

/// The largest run with a ledger, unless `--max-rows` replaces it.
///
/// The ledger records progress only after a run, so this bounds the rows that a failure repeats.
const LARGEST_WITH_LEDGER: usize = 100_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Mode {
    /// Whether a run can have a part of the work. Otherwise each failure is only repeated.
    pub(super) has_parts: bool,
    /// Whether any failure may be blamed on the input. Otherwise only 65 may, if transactions [may be split](Self::may_split).
    pub(super) shrinks: bool,
    /// With a ledger, only each key's last value counts. Any failure may then split a transaction, and rows may take detours.
    pub(super) has_ledger: bool,
    pub(super) max_rows: Option<usize>,
    pub(super) has_dead_letters: bool,
}

impl Mode {
    /// Its command may be a reload, which should run once.
    pub(crate) const PLAIN: Self = Self {
        has_parts: true,
        shrinks: false,
        has_ledger: false,
        max_rows: None,
        has_dead_letters: false,
    };
    pub(crate) const WHOLE_STATE: Self = Self {
        has_parts: false,
        ..Self::PLAIN
    };
    pub(crate) const SLOT: Self = Self {
        shrinks: true,
        ..Self::PLAIN
    };
    pub(crate) const INCREMENTAL: Self = Self {
        has_ledger: true,
        ..Self::SLOT
    };

    pub(crate) fn with_flags(self, max_rows: Option<usize>, has_dead_letters: bool) -> Self {
        Self {
            max_rows,
            has_dead_letters,
            ..self
        }
    }

    /// Whether a flag allows a refused transaction to come in parts.
    pub(super) fn may_split(self) -> bool {
        self.max_rows.is_some() || self.has_dead_letters
    }

    pub(super) fn largest_run(self) -> usize {
        self.max_rows.unwrap_or(if self.has_ledger {
            LARGEST_WITH_LEDGER
        } else {
            usize::MAX
        })
    }
}

/// What a row does to the command's copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Edit {
    /// The copy certainly lacks the key.
    Insert,
    Replace,
    Delete,
}

/// The waiting rows, by their indexes.
pub(crate) trait Waiting {
    fn rows(&self) -> usize;

    /// The rows that are left of the first group.
    fn first_group(&self) -> usize;

    /// Whether the first group is a difference, which has each key once.
    fn is_difference(&self) -> bool;

    fn key(&self, row: usize) -> &[u8];

    /// The start that the row's key shares with its table.
    fn table(&self, row: usize) -> &[u8];

    fn edit(&self, row: usize) -> Edit;

    /// Whether a delete before the row `end` may cascade in a copy.
    fn may_cascade(&self, end: usize) -> bool;

    /// Announces calls of `may_cascade`, which needs the foreign keys. Only a detour is worth their cost.
    fn expect_detour(&self) {}
}

/// The input of the next run.
#[derive(Clone, Copy)]
pub(crate) struct NextRun {
    pub(crate) cut: Cut,
    /// Further whole groups follow the first one, up to this many rows in all.
    pub(crate) limit: usize,
    /// Whether `reset` and `ready` come without rows.
    pub(crate) isolates_marks: bool,
    /// Whether a part of a transaction ends with a `commit`. After a timeout, commands get it only with the last part.
    pub(crate) has_partial_commit: bool,
}

impl NextRun {
    /// The limit for the next start, if this run has these rows and ends with a kill.
    pub(crate) fn limit_after_kill(self, rows: usize) -> usize {
        limit::cautious(self.limit, rows)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cut {
    /// The first group, up to this many rows. With `None`, a transaction stays whole.
    Front {
        of_state: usize,
        of_transaction: Option<usize>,
    },
    /// Only the row with this index.
    Trial(usize),
}

/// What a run has got.
#[derive(Clone, Copy, Default)]
pub(crate) struct Extent {
    pub(crate) rows: usize,
    /// The number of groups that end in it.
    pub(crate) groups: usize,
    /// Whether it starts in a state or a difference, which may be cut anywhere.
    pub(crate) starts_in_state: bool,
    /// Whether it is one row of a table, with at most a `commit` line.
    pub(crate) is_one_row: bool,
    /// Whether it has a `reset` or a `ready` that `rows` does not count.
    pub(crate) has_marks: bool,
    /// Whether it has as many rows as were waiting.
    pub(crate) has_all_rows: bool,
    /// Whether other lines have replaced its own by now.
    pub(crate) is_outdated: bool,
}

/// The end of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A slow run has taken over half of `--timeout`.
    Succeeded {
        is_slow: bool,
    },
    /// It had no lines, and needed no command.
    Empty,
    Failed(Cause),
    /// The command could not start, or `run` must exit.
    Abandoned,
}

/// What the end of a failed run tells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    TryLater,
    Refused,
    TimedOut,
    Unknown,
}

pub(crate) struct Decision {
    pub(crate) effect: Effect,
    /// It applies unless the effect [counts as a success](Effect::is_success).
    pub(crate) pause: Pause,
    pub(crate) notices: Vec<Notice>,
}

impl From<Effect> for Decision {
    fn from(effect: Effect) -> Self {
        Self {
            effect,
            pause: Pause::Longer,
            notices: Vec::new(),
        }
    }
}

/// What becomes of the waiting rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The run's rows leave.
    Done,
    /// Its only row leaves as a dead letter.
    SetAside,
    /// The command has the trial's row, which stays. A delete that it has passed may take it out of the copy again.
    Tried { may_be_undone: bool },
    /// The lines of the first key leave, up to the row that replaces them.
    Skip { before: usize },
    /// The trial's row leaves. Those before it then move behind the others before `end`.
    Postpone { trial: usize, end: usize },
    /// All stay.
    Repeat,
    /// All stay, and are certainly not to blame.
    Wait,
}

impl Effect {
    pub(crate) fn is_success(self) -> bool {
        matches!(self, Self::Done | Self::SetAside | Self::Tried { .. })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The next run differs, and searches for a refused row.
    None,
    /// The pauses start over.
    Shortest,
    Longer,
}

/// What the operator should know after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    StatusTellsNothing,
    /// The command has refused a row, and no flag allows the search for it.
    CannotSearch,
    /// The first row or transaction has failed by itself.
    FailsOnFirst,
    TriesLater,
    Skipped,
    /// The first row has a later line that no trial may pass on.
    NeedsRestart,
    /// The first row's difference has a delete that no trial may pass on.
    WithholdsDelete,
}
