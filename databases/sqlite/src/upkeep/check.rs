//! The check of a schema: whether the log has every change, and whether its rows mean what they say.
//!
//! A table's rows count only with proof that it has kept its names and triggers since the last check. An equal schema is
//! no proof, because a migration can be undone:
//!
//! | migration | exposed by |
//! | --- | --- |
//! | a rename | the names of the table and its columns |
//! | a rename and its reversal | the SQL of the delete trigger, whose backticks no rename writes |
//! | a trigger that is dropped and created again | SQLite's count of statements, and then the trigger's place in `sqlite_master` |
//!
//! The count is [`Catalog::other_statements`]: each `DROP`, `ALTER` and `VACUUM` since the last check, and each `CREATE` that
//! left no new object. A dropped table also makes one `CREATE TABLE` count, because the pair looks like a rename. If a
//! migration leaves the watched tables and their triggers alone, the count decides:
//!
//! | count | repair | rows since the last check |
//! | --- | --- | --- |
//! | at most 1, as for one `VACUUM` | no | arrive |
//! | 2, and an object that the last check saw was dropped or altered | no | arrive |
//! | any other count below 10, as for two `VACUUM`s, or two `ALTER`s of a new table | yes | arrive |
//! | 10 or more | yes | arrive, but all tables are in doubt if a `VACUUM` has run since the last `install` or start |
//!
//! Ten statements can recreate a trigger and restore the order of triggers. Only their place before the table `kvwatch_due`
//! then proves their origin, and `VACUUM` destroys that proof.
//!
//! Triggers of earlier releases have no backticks. Until the next start, their table is in doubt whenever the count
//! leaves the question open.
//!
//! A table is only *widened* if it passes the same check without the columns that it has gained.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::capture::catalog::Catalog;
use crate::capture::definitions::Definitions;
use crate::capture::schema::{Column, Table, query, value};
use crate::capture::settings::Settings;
use crate::capture::{choices, shadow, state};
use crate::error::{Doing as _, Error, LostTable};
use crate::history::doubts::{self, Migrated};
use crate::history::ends::Ends;
use crate::history::log::Shape;
use crate::upkeep::added;
use crate::upkeep::objects::{Found, Inspection, Inspector, existing, inspect, wanted};

/// The tables with a trigger of ours after a row of `sqlite_master`. A trigger that is created again comes last.
const CREATED_AFTER: &str = "SELECT tbl_name FROM sqlite_master WHERE type = 'trigger' AND name GLOB 'kvwatch_*' \
    AND tbl_name NOT IN ('kvwatch_due', 'kvwatch_log', 'kvwatch_notes') AND rowid > ?1";
/// An installation creates this table after those triggers. A copy of it from its SQL has no row.
const LATER_TABLE: &str = "SELECT ifnull(min(rowid), 0) FROM sqlite_master WHERE name = 'kvwatch_due' \
    AND EXISTS (SELECT 1 FROM kvwatch_due)";
/// These triggers come later too. `VACUUM` moves all tables to the front, but keeps the order of triggers.
const LATER_TRIGGERS: &str = "SELECT ifnull(min(rowid), 0) FROM sqlite_master \
    WHERE name IN ('kvwatch_trim', 'kvwatch_floor', 'kvwatch_keep', 'kvwatch_settle')";
/// The statements that it takes to drop and create these four triggers and one more.
const TO_RESTORE_ORDER: u64 = 10;
/// The most added columns that explain a statement each. Six statements can rebuild a table with its triggers, and
/// with any number of new columns.
const MAX_COUNTED_COLUMNS: usize = 4;
/// Whether a watched table has a unique index whose SQL no trigger checks.
const HAS_UNKNOWN_INDEX: &str = "SELECT EXISTS (SELECT 1 FROM sqlite_master AS own WHERE sql GLOB 'CREATE UNIQUE *' \
    AND tbl_name COLLATE NOCASE IN (SELECT name FROM kvwatch_tables) \
    AND NOT EXISTS (SELECT 1 FROM sqlite_master WHERE type = 'trigger' AND instr(sql, quote(own.sql))))";

/// The tables whose changes the log may misstate since the schema was last checked. `None` if the triggers are
/// sound: the log has every change, and will get the next ones.
///
/// While nothing at all has changed, the triggers are sound whichever release wrote them. Followers of two releases
/// would otherwise replace each other's triggers for ever.
pub(crate) fn migrated(
    connection: &Connection,
    ends: &Ends,
    inspector: &mut Inspector,
) -> Result<Option<Migrated>, Error> {
    let doing = "check the triggers";
    let checked = Catalog::checked(connection, ends.connection()).doing(doing)?;
    let now = Catalog::read(connection).doing(doing)?;
    let is_logged =
        |checked: &Catalog| now.has_triggers() && !now.has_other_shared_triggers(checked);
    let Some(checked) = checked.filter(is_logged) else {
        return Ok(Some(Migrated::Any));
    };
    let inspection = inspector.inspect(connection)?;
    let settings = &inspection.settings;
    let is_explained = now.explains(&checked);
    let compare = if now.other_statements(&checked) >= TO_RESTORE_ORDER {
        Compare::Origin
    } else if !is_explained {
        Compare::Order
    } else if now == checked || fit_as_released(connection, &checked).doing(doing)? {
        Compare::Columns
    } else {
        Compare::Sql
    };
    let outdated = outdated(connection, inspection, compare)?;
    // The triggers may fit an altered table: its column was dropped and added again, or it has come back without a key.
    let altered = now
        .changes(&checked)
        .filter_map(|name| name.strip_prefix("table "));
    let tables: BTreeSet<String> = altered
        .chain(outdated.iter().map(String::as_str))
        .filter_map(|name| Some(settings.find(name)?.table.clone()))
        .collect();
    if !tables.is_empty() {
        // One statement that leaves the triggers fit has touched only a column that is not chosen.
        if outdated.is_empty() && now.other_statements(&checked) == 1 {
            return Ok(Some(Migrated::Unwatched));
        }
        return Ok(Some(Migrated::Only {
            tables: Vec::from_iter(tables),
            widened: widened(connection, inspection, &checked, compare)?,
        }));
    }
    if !outdated.is_empty() {
        return Ok(Some(Migrated::Any));
    }
    // Statements have run, but every watched table has its old definition, as after adding a column and dropping it. Nothing
    // shows which table they touched, so watchers get the rows and then a lag. Rows from in between lack the added column, or
    // have NULL for a last column that was dropped and added again.
    Ok((!is_explained).then_some(Migrated::Unwatched))
}

/// The watched tables that have gained columns since the schema was `checked`, and whose triggers still log all other
/// columns correctly.
fn widened(
    connection: &Connection,
    inspection: &Inspection,
    checked: &Catalog,
    mut compare: Compare,
) -> Result<Vec<String>, Error> {
    let (definitions, settings) = (&inspection.definitions, &inspection.settings);
    let doing = "look for added columns";
    let now = Catalog::read(connection).doing(doing)?;
    let mut widened = Vec::new();
    let mut added_columns = 0;
    let mut found = inspect(connection, definitions, settings)?;
    for (name, growth) in now.grown_tables(checked) {
        let added = added::columns(connection, definitions, name, growth).doing(doing)?;
        if added.is_empty() {
            continue;
        }
        added_columns += added.len();
        let watched = found
            .iter_mut()
            .find(|(choice, _)| choice.table.eq_ignore_ascii_case(name));
        let Some((choice, Ok((table, _)))) = watched else {
            continue;
        };
        let is_kept = |column: &Column| !added.contains(&column.name);
        if table.keys.iter().all(|key| is_kept(&table.columns[*key])) {
            // The added columns come last, so the key keeps its positions.
            table.columns.retain(is_kept);
            widened.push(choice.table.clone());
        }
    }
    if widened.is_empty() {
        return Ok(widened);
    }
    if fit_despite(connection, checked, &widened, added_columns).doing(doing)? {
        compare = Compare::Columns;
    }
    // The table stays in doubt if its triggers would differ even without the new columns. Causes are a rename, a dropped column
    // or a unique index, and can be a new column that is called `rowid`, `_rowid_` or `oid`, or that cascades into its own table.
    // The old triggers take a new column `_rowid_` for the rowid, so a doubtful backlog may confuse one row with another.
    let outdated = outdated_among(connection, definitions, settings, &found, compare)?;
    widened.retain(|table| !choices::contains(&outdated, table));
    Ok(widened)
}

/// Whether an earlier release has written the triggers, and nothing that concerns them has changed since it has
/// `checked` them. Their SQL cannot tell, because that release words them differently.
pub(crate) fn fit_as_released(
    connection: &Connection,
    checked: &Catalog,
) -> rusqlite::Result<bool> {
    fit_despite(connection, checked, &[], 0)
}

/// Like [`fit_as_released`], but accepts that the `widened` tables and unwatched ones have gained columns.
fn fit_despite(
    connection: &Connection,
    checked: &Catalog,
    widened: &[String],
    added_columns: usize,
) -> rusqlite::Result<bool> {
    if doubts::is_record_complete(connection)? {
        return Ok(false);
    }
    let now = Catalog::read(connection)?;
    let settings = Settings::load(connection)?;
    for name in now.changes(checked) {
        let is_watched = name
            .strip_prefix("table ")
            .filter(|table| !choices::contains(widened, table))
            .is_some_and(|table| settings.find(table).is_some());
        // The catalog has recorded each unique index under this name.
        let is_unique_index =
            name.starts_with("index ") && state::get::<i64>(connection, name)?.is_some();
        if is_watched || is_unique_index || name.starts_with("trigger ") {
            return Ok(false);
        }
    }
    let explained = added_columns.min(MAX_COUNTED_COLUMNS) as u64;
    Ok(now.has_triggers()
        && now.other_statements(checked) < explained + 2
        && !value::<bool>(connection, HAS_UNKNOWN_INDEX, [])?)
}

/// The first of the `needed` tables whose changes are not logged. An empty list stands for all watched tables.
///
/// A table that is both gone and unwatched is not lost: somebody has confirmed that it has no rows. Neither are the
/// [`dropped`](crate::capture::dropped) tables.
pub(crate) fn lost_table(
    connection: &Connection,
    inspection: &Inspection,
    needed: &[String],
    dropped: &[String],
) -> Result<Option<LostTable>, Error> {
    let Inspection {
        definitions,
        settings,
        found,
    } = inspection;
    let is_needed = |table: &str| needed.is_empty() || choices::contains(needed, table);
    for (choice, table) in found {
        if let Err(cause) = table
            && is_needed(&choice.table)
            && !choices::contains(dropped, &choice.table)
        {
            return Ok(Some(if shadow::is_shadow(definitions, &choice.table) {
                LostTable::because(&choice.table, "is a shadow table of a virtual table")
            } else {
                LostTable::new(&choice.table, cause)
            }));
        }
    }
    for name in needed {
        if settings.tables.iter().any(|choice| choice.table == *name) {
            continue;
        }
        match Table::inspect(connection, definitions, name, None) {
            Err(Error::NoSuchTable { .. }) => {}
            Err(error @ Error::Sqlite { .. }) => return Err(error),
            _ => {
                return Ok(Some(LostTable::because(
                    name,
                    "is no longer watched under this spelling",
                )));
            }
        }
    }
    Ok(None)
}

/// How closely installed triggers must match new ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compare {
    /// They log the same columns.
    Columns,
    /// They have the same SQL.
    Sql,
    /// They also precede the shared triggers.
    Order,
    /// They are the very triggers that were installed.
    Origin,
}

/// The tables whose triggers are overtaken, or differ from new ones.
pub(crate) fn outdated(
    connection: &Connection,
    inspection: &Inspection,
    compare: Compare,
) -> Result<Vec<String>, Error> {
    let Inspection {
        definitions,
        settings,
        found,
    } = inspection;
    outdated_among(connection, definitions, settings, found, compare)
}

fn outdated_among(
    connection: &Connection,
    definitions: &Definitions,
    settings: &Settings,
    found: &[Found],
    compare: Compare,
) -> Result<Vec<String>, Error> {
    let check = || {
        let mut outdated = definitions.overtaken_tables();
        for (choice, table) in found {
            let sql = "SELECT shape FROM kvwatch_tables WHERE name = ?1";
            let logged: Option<i64> = value(connection, sql, [&choice.table])?;
            let now = table
                .as_ref()
                .ok()
                .map(|(table, _)| Shape::find(connection, table));
            if now.transpose()? != logged.map(Some) {
                outdated.push(choice.table.clone());
            }
        }
        if compare != Compare::Columns {
            let wanted = BTreeSet::from_iter(wanted(connection, settings, found)?);
            let differing = &wanted ^ &existing(connection)?;
            outdated.extend(differing.into_iter().map(|(table, _)| table));
        }
        let later: i64 = match compare {
            Compare::Order => value(connection, LATER_TRIGGERS, [])?,
            Compare::Origin => value(connection, LATER_TABLE, [])?,
            Compare::Columns | Compare::Sql => return Ok(outdated),
        };
        outdated.extend(query::<String>(
            connection,
            CREATED_AFTER,
            [later],
            |row| row.get(0),
        )?);
        Ok(outdated)
    };
    check().doing("check the triggers")
}
