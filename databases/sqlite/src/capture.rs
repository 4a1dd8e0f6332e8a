//! The tables and triggers that this crate keeps in the user's database, and the schema that they are made for.
//!
//! | object | holds |
//! | --- | --- |
//! | `kvwatch_log`, `kvwatch_wide_N` | changes; those with more than 16 values |
//! | `kvwatch_state`, `kvwatch_tables`, `kvwatch_shapes` | settings, doubtful ranges, dropped and watched tables, and their columns over time |
//! | `kvwatch_marks`, `kvwatch_due` | the retention's segments and its trigger |
//! | rows with negative numbers | nothing. Without them, an early `ANALYZE` would make SQLite scan the log |
//! | `kvwatch_notes` | rows that a `REPLACE` may delete |
//! | `kvwatch_spare_TABLE` | no rows. Its columns stand in for dropped ones |

pub(crate) mod cascades;
pub(crate) mod catalog;
pub(crate) mod choices;
pub(crate) mod conflicts;
pub(crate) mod definitions;
pub(crate) mod dropped;
pub(crate) mod references;
pub(crate) mod retention;
#[cfg(test)]
pub(crate) mod scale_tests;
pub(crate) mod schema;
pub(crate) mod settings;
pub(crate) mod shadow;
pub(crate) mod state;
pub(crate) mod tokens;
pub(crate) mod triggers;
