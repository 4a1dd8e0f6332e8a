//! The barrier that keeps changes from overtaking one that the triggers have missed.
//!
//! A unique index or a trigger can hide a change, and be gone before the next check. Most watchers prefer the logged
//! changes and a later lag. Access rules cannot accept that order: if the hidden change removes a member, the logged ones
//! must not reach that member.
//!
//! The barrier does not judge what a migration did. It passes a row only if the schema had the same, sound version
//! before and after the row was written. The follower skips all other rows, and its mirrors read the tables again.
//!
//! The only exception is a migration without any commit. It raises the version by dropping and creating the triggers, and
//! [records](record_idle_migration) that.

use rusqlite::Connection;

use crate::capture::state;
use crate::history::doubts::DoubtfulRanges;

/// The first and the last version of the schema between which only idle migrations have changed it.
const IDLE: &str = "idle migrations";

/// Records that nobody has committed without the triggers since the schema had the version `before`. Call it in the
/// transaction that has installed them again.
pub(crate) fn record_idle_migration(log: &Connection, before: i64) -> rusqlite::Result<()> {
    let first = match state::get_json::<(i64, i64)>(log, IDLE)? {
        // A follower may miss several in a row.
        Some((first, last)) if last == before => first,
        _ => before,
    };
    state::set_json(log, IDLE, &(first, state::schema_version(log)?))
}

#[derive(Debug)]
pub(crate) struct Barrier {
    /// The version of the schema at the last skip or idle migration, if it was sound.
    schema: Option<i64>,
    /// The last skipped row.
    skipped: i64,
}

impl Barrier {
    /// Passes the rows after `skipped`, which was the last row of a snapshot with this sound `schema`.
    pub(crate) fn after(skipped: i64, schema: Option<i64>) -> Self {
        Self { schema, skipped }
    }

    /// Whether the new rows of a snapshot may be published. `schema` is its version, if it is sound.
    pub(crate) fn passes(
        &mut self,
        log: &Connection,
        schema: Option<i64>,
    ) -> rusqlite::Result<bool> {
        let Some((known, now)) = self.schema.zip(schema) else {
            return Ok(false);
        };
        if known == now {
            return Ok(true);
        }
        let idle = state::get_json::<(i64, i64)>(log, IDLE)?;
        let is_same =
            idle.is_some_and(|(first, last)| last == now && (first..last).contains(&known));
        if is_same {
            self.schema = schema;
        }
        Ok(is_same)
    }

    /// The rows that replays must report as missing.
    pub(crate) fn doubts(&self) -> DoubtfulRanges {
        DoubtfulRanges::pending(0, self.skipped, None, Vec::new())
    }
}
