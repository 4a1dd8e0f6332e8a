//! The events of a slot.

use std::time::SystemTime;

use bytes::Bytes;

/// What a [`Consumer`](crate::Consumer) receives. Transactions come whole, in the order of their commits.
///
/// `commit` is the position of the transaction's commit in the server's log, and `ordinal` counts its changes from 0. A
/// repeated change has the same pair. After a restore, another change may get it too.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SlotEvent {
    /// A row was inserted or updated. An update of the key is a `Delete` and a `Put`.
    #[non_exhaustive]
    Put {
        /// The position of the commit.
        commit: u64,
        /// The place in the transaction.
        ordinal: u64,
        /// The key, as for [`RowKey`](crate::RowKey).
        key: Bytes,
        /// The columns as JSON, for [`decode`](crate::decode).
        row: Bytes,
        /// Otherwise it was an update.
        is_insert: bool,
        /// The large columns that `row` lacks, because the update has not changed them.
        unchanged: Vec<String>,
        /// The whole row before an update, with [`Slot::prev_values`](crate::Slot::prev_values).
        prev: Option<Bytes>,
        /// The time of the commit, by the server's clock.
        time: SystemTime,
    },
    /// A row was deleted.
    #[non_exhaustive]
    Delete {
        /// The position of the commit.
        commit: u64,
        /// The place in the transaction.
        ordinal: u64,
        /// The key, as for [`RowKey`](crate::RowKey).
        key: Bytes,
        /// The whole row before that, with [`Slot::prev_values`](crate::Slot::prev_values).
        prev: Option<Bytes>,
        /// The time of the commit, by the server's clock.
        time: SystemTime,
    },
    /// All rows of a table were deleted, or [its load](crate::Slot::load_table) begins.
    #[non_exhaustive]
    Truncate {
        /// The position of the commit.
        commit: u64,
        /// The place in the transaction.
        ordinal: u64,
        /// The name in keys.
        table: String,
        /// The time of the commit, by the server's clock.
        time: SystemTime,
    },
    /// The transaction is complete.
    #[non_exhaustive]
    Commit {
        /// The position of the commit.
        commit: u64,
        /// The time of the commit, by the server's clock.
        time: SystemTime,
        /// Whether it was a page of a load. The next page comes only once this one is confirmed.
        ends_page: bool,
    },
    /// Every transaction from before the consumer's start has arrived, and no load is open. This comes once.
    CaughtUp,
    /// A [load](crate::Slot::with_state) begins: forget all rows.
    #[non_exhaustive]
    Reset {
        /// The position of the page's commit.
        commit: u64,
    },
    /// A whole row, as it was at this commit or later: from a load, or after a `Put` with `unchanged` columns.
    #[non_exhaustive]
    State {
        /// The position of the commit.
        commit: u64,
        /// The key, as for [`RowKey`](crate::RowKey).
        key: Bytes,
        /// The columns as JSON, for [`decode`](crate::decode).
        row: Bytes,
    },
    /// The load is complete.
    #[non_exhaustive]
    Ready {
        /// The position of the page's commit.
        commit: u64,
    },
    /// The next change cannot be passed, as after the drop of a chosen column. This is the last chance to confirm the earlier
    /// transactions, because the next receive returns the error.
    Stopping,
}
