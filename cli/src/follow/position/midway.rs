//! The progress of `run --once` beyond its position.
//!
//! Under a rate limit, a start may get only one run. With these facts, the next start still makes progress.
//!
//! For example, a transaction has 500 rows, and `--max-rows` is 100. The first run succeeds, and the second is rate
//! limited. The position cannot pass half a transaction, so [`Handled`] lets the next start skip the first 100 rows.
//! If the command refuses the second run instead, and `--dead-letters` is set, smaller runs look for the refused row.
//! [`Search`] lets the next start continue at their size.

use serde::{Deserialize, Serialize};

#[derive(Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Midway {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) handled: Option<Handled>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) search: Option<Search>,
    /// Whether a run has had a reset behind some changes, and no run with a reset has succeeded since. This is one form
    /// of [a due reset](super).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) owes_reset: bool,
}

/// The first lines of the transaction after the position, which need no further run.
#[derive(Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Handled {
    pub(crate) bytes: usize,
    /// SipHash-1-3 with 128 bits and a key of zeros, in hex. Only lines with this hash are skipped.
    pub(crate) hash: String,
}

/// The size of the runs between a refusal and the next success. Without it, a start that gets only one request would
/// send the same full run each time, and never reach the refused row.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Search {
    pub(crate) rows: usize,
    /// Whether the size also divides the first transaction.
    pub(crate) splits: bool,
}
