//! What a consumer needs from a source that is opened for it.

use bytes::Bytes;
use kvwatch::Bookmark;

/// Where a consumer stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) bookmark: Bookmark,
    /// See [`kvwatch::source::Source::proof`].
    pub(crate) proof: Option<Bytes>,
}

/// Where the consumer of a source starts.
#[derive(Clone, Debug)]
pub(crate) struct Start {
    pub(crate) consumer: Consumer,
    pub(crate) after: Option<Position>,
    /// Whether a later run must be able to resume.
    pub(crate) is_durable: bool,
    /// Whether events should carry previous values.
    pub(crate) wants_prev: bool,
    /// Whether SQLite should deliver the changes between `ADD COLUMN` and the repair of its triggers.
    pub(crate) wants_incomplete_rows: bool,
    /// Whether an attempt succeeds only once it has read the state.
    pub(crate) wants_state: bool,
    /// Whether another server should first get everything that was committed by now.
    pub(crate) wants_barrier: bool,
    pub(crate) during_migration: DuringMigration,
}

impl Start {
    /// The start of a [`Consumer::Mirror`].
    pub(crate) const MIRROR: Self = Self {
        consumer: Consumer::Mirror,
        after: None,
        is_durable: false,
        wants_prev: false,
        wants_incomplete_rows: false,
        wants_state: true,
        wants_barrier: false,
        during_migration: DuringMigration::Wait,
    };
}

/// Who receives the changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consumer {
    /// `serve` and `--key`, which keep the state and hand it to others.
    Mirror,
    /// `tail` and `run`, which pass each change on in order, and resume at a position.
    Follower,
    /// `tail --once`, which waits out no outage.
    Once,
}

/// The behaviour of a start while `kvwatch migrate` runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DuringMigration {
    /// The consumer may read the state, and a table may be empty between two steps.
    Wait,
    Open,
}
