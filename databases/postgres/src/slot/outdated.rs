//! The tables whose copies need a load, because a migration has changed their rows without any event.
//!
//! Each [`Difference`] counts, except for new columns that add no value to the copy: the consumer hides them, the role may not read
//! them, or they are `NULL` in every row.

use std::collections::BTreeMap;

use postgres_protocol::escape::escape_identifier;

use super::loaded::{COLUMN, Difference, IS_STREAMED};
use super::state::{Member, SlotName, State};
use crate::catalog::PREAMBLE;
use crate::catalog::choice::Columns;
use crate::connection::wire::Connection;
use crate::error::Error;

/// A consumer passes no changes during the search for a value. With row security, the search fails instead of missing rows.
const SEARCH_LIMITS: &str = "SET LOCAL statement_timeout = '2s'; SET LOCAL lock_timeout = '100ms'; SET LOCAL row_security = off;";
const QUERY_CANCELED: &str = "57014";

pub(super) struct NeededLoad {
    /// The position of the table's last order.
    pub(super) order: u64,
    /// The cause, and the command that orders the load.
    pub(super) advice: String,
}

#[derive(Default)]
pub(super) struct Outdated {
    /// Whether a new column may have had a value, by its table and its definition. Later values arrive as changes.
    searched: BTreeMap<(u32, String), bool>,
}

impl Outdated {
    /// `chosen` returns the consumer's columns of a table.
    pub(super) async fn find<'a>(
        &mut self,
        db: &mut Connection,
        state: &State,
        slot: &SlotName,
        chosen: impl Fn(&Member) -> &'a Columns,
    ) -> Result<Vec<NeededLoad>, Error> {
        let mut loads = Vec::new();
        let Some(publication) = &state.publication else {
            return Ok(loads);
        };
        for member in &publication.members {
            let Some(&difference) = publication.differences.get(&member.oid) else {
                continue;
            };
            if let Difference::Columns(loaded) = difference
                && self.is_harmless(db, member, loaded, chosen(member)).await?
            {
                continue;
            }
            let order = publication
                .record()
                .and_then(|record| record.ordered_at(member.oid));
            loads.push(NeededLoad {
                order: order.unwrap_or(0),
                advice: difference.advice(&member.name(), slot),
            });
        }
        Ok(loads)
    }

    /// Whether the table still begins with the columns whose hash is `loaded`, and the others add no value to the copy.
    async fn is_harmless(
        &mut self,
        db: &mut Connection,
        member: &Member,
        loaded: i64,
        chosen: &Columns,
    ) -> Result<bool, Error> {
        // A role without any right to the table only monitors, so its rights say nothing about the consumer's.
        let sql = format!(
            "{PREAMBLE} WITH streamed AS (
                SELECT attnum, attname, {COLUMN}::text AS definition,
                    hashtextextended(concat(array_agg({COLUMN}) OVER (ORDER BY attnum)) COLLATE \"C\", 0) AS hash_so_far,
                    has_any_column_privilege(attrelid, 'SELECT') AND NOT has_column_privilege(attrelid, attnum, 'SELECT') AS is_denied
                FROM pg_publication_rel r, pg_attribute WHERE r.oid = {} AND {IS_STREAMED}
            ) SELECT attname, definition, is_denied FROM streamed
            WHERE attnum >= (SELECT min(attnum) FROM streamed WHERE hash_so_far = '{loaded}') ORDER BY attnum",
            member.membership
        );
        let columns = db.query(&sql).await?;
        let Some((_last_loaded, added)) = columns.split_first() else {
            return Ok(false);
        };
        for [name, definition, is_denied] in added {
            let is_shown = chosen.contains(name) && is_denied != "t";
            if is_shown && self.may_have_value(db, member, name, definition).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn may_have_value(
        &mut self,
        db: &mut Connection,
        member: &Member,
        column: &str,
        definition: &str,
    ) -> Result<bool, Error> {
        let key = (member.oid, definition.to_owned());
        if let Some(&has_value) = self.searched.get(&key) {
            return Ok(has_value);
        }
        // Unlike `IS NOT NULL`, this function also finds a composite value with a `NULL` field.
        let sql = format!(
            "{PREAMBLE} {SEARCH_LIMITS} SELECT EXISTS(SELECT FROM {} WHERE num_nonnulls({}) = 1)",
            member.name().sql(),
            escape_identifier(column)
        );
        let has_value = match db.query_one(&sql).await {
            Ok([exists]) => exists == "t",
            // The table is too large, and another search would only delay the changes again.
            Err(error) if error.code() == QUERY_CANCELED => true,
            // A lock, a migration or a missing right is in the way. The next check tries again.
            Err(Error::Server { .. }) => return Ok(true),
            Err(error) => return Err(error),
        };
        self.searched.insert(key, has_value);
        Ok(has_value)
    }
}
