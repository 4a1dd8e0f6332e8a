//! The triggers and spare tables that a database should have, and those that it has.
//!
//! The triggers change what a few unusual statements of the application do:
//!
//! - `INSERT OR IGNORE` can fail for a row that it would skip, because SQLite checks `STRICT` types and computes index expressions
//!   first. With a unique index on `json_extract(data, '$.id')`, a row that violates `NOT NULL` and has invalid JSON is an error.
//! - `INSERT ... SELECT` reads all source rows before it writes. If `REPLACE INTO parents SELECT ... FROM children` deletes
//!   children through `ON DELETE CASCADE`, it still processes them. Without triggers, the `SELECT` skips them.
//! - `DROP COLUMN` fails for any column but the last 900 of a table.
//! - With FTS5, `changes()` may differ after a later statement such as `COMMIT`, because FTS5 writes its index at another time.
//! - `last_insert_rowid()` can differ after `VACUUM`, and after an insert that a foreign key refuses.
//! - If `ANALYZE` ran while a table had one row, each write may scan its partial unique indexes on expressions, until the next
//!   `ANALYZE`. This affects SQLite 3.13 and 3.46, among others.
//! - If a delete, or an update of a unique column, cascades to a trigger that calls `RAISE(FAIL)`, SQLite keeps the change but
//!   skips our trigger. Watchers get a lag in its place. With such a schema, they also get a lag if `UPDATE OR IGNORE` skips a
//!   change of a unique column, because the log cannot tell the two cases apart.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::capture::cascades::Cascades;
use crate::capture::conflicts::Conflicts;
use crate::capture::definitions::Definitions;
use crate::capture::schema::{Object, Table, query};
use crate::capture::settings::{Choice, Settings};
use crate::capture::state::{self, SPARE};
use crate::capture::triggers::{self, Triggers, image};
use crate::capture::{retention, shadow};
use crate::error::{Doing as _, Error};
use crate::history::log::Shape;

/// The triggers of this crate, and the spare tables that they need.
pub(super) const OWN: &str = "FROM sqlite_master WHERE type = 'trigger' AND name LIKE 'kvwatch\\_%' ESCAPE '\\' \
    OR type = 'table' AND name GLOB 'kvwatch_spare_*'";

/// A watched table as the schema has it now, or the reason why it cannot be logged.
pub(super) type Found = (Choice, Result<(Table, Conflicts), Error>);

/// The watched tables in one version of the schema.
#[derive(Debug)]
pub(crate) struct Inspection {
    pub(crate) definitions: Definitions,
    pub(super) settings: Settings,
    pub(super) found: Vec<Found>,
}

/// Shares an [`Inspection`] among the checks of one start or one migration.
///
/// The version of the schema covers the settings too, because an installation replaces the triggers. Do not keep an
/// inspector after a rollback, because SQLite then uses the same version again.
#[derive(Debug, Default)]
pub(crate) struct Inspector(Option<Inspection>);

impl Inspector {
    /// Inspects the watched tables, unless the schema is unchanged since the last call. Call it within a transaction.
    pub(crate) fn inspect(&mut self, connection: &Connection) -> Result<&Inspection, Error> {
        let inspection = match self.0.take() {
            Some(last) if last.definitions.is_current(connection)? => last,
            _ => {
                let definitions = Definitions::read(connection)?;
                let settings = Settings::load(connection).doing("check the triggers")?;
                let found = inspect(connection, &definitions, &settings)?;
                Inspection {
                    definitions,
                    settings,
                    found,
                }
            }
        };
        Ok(self.0.insert(inspection))
    }
}

pub(super) fn inspect(
    connection: &Connection,
    definitions: &Definitions,
    settings: &Settings,
) -> Result<Vec<Found>, Error> {
    let cascades = Cascades::read(connection, definitions).doing("read the foreign keys")?;
    let inspect = |choice: &Choice| {
        let table = shadow::refuse(definitions, &choice.table)
            .and_then(|()| choice.inspect(connection, definitions));
        let conflicts = |table: &Table| {
            Conflicts::of(connection, definitions, &cascades, table).doing("read the indexes")
        };
        match table.and_then(|table| conflicts(&table).map(|conflicts| (table, conflicts))) {
            Err(error @ Error::Sqlite { .. }) => Err(error),
            found => Ok((choice.clone(), found)),
        }
    };
    settings.tables.iter().map(inspect).collect()
}

/// The most values that a trigger notes for a `REPLACE`.
pub(super) fn widest_note(found: &[Found]) -> usize {
    let tables = found.iter().filter_map(|(_, table)| table.as_ref().ok());
    let noting = tables.filter(|(_, conflicts)| !conflicts.lookups.is_empty());
    noting
        .map(|(table, _)| image(table).len())
        .max()
        .unwrap_or(1)
}

/// The triggers and spare tables that the database should have. The shapes of its tables are stored.
pub(super) fn wanted(
    connection: &Connection,
    settings: &Settings,
    found: &[Found],
) -> rusqlite::Result<Vec<Object>> {
    let trim = &retention::trim_if_due(settings.retention);
    let mut wanted = Vec::from(retention::triggers(settings.retention));
    wanted.push(triggers::settle_notes(widest_note(found), trim));
    let widths = state::widths(connection)?;
    wanted.extend(
        widths
            .into_iter()
            .flat_map(|width| triggers::wide(width, trim)),
    );
    for (choice, table) in found {
        if let Ok((table, conflicts)) = table
            && let Some(shape) = Shape::find(connection, table)?
        {
            let triggers = Triggers {
                table,
                conflicts,
                shape,
                trim,
            };
            wanted.extend(triggers.objects(choice.columns.is_some()));
        }
    }
    Ok(wanted)
}

pub(crate) fn existing(connection: &Connection) -> rusqlite::Result<BTreeSet<Object>> {
    let owner = "CASE type WHEN 'table' THEN substr(name, length(?1) + 1) ELSE tbl_name END";
    let sql = format!("SELECT {owner}, sql {OWN}");
    query(connection, &sql, [SPARE], |row| row.try_into()).map(BTreeSet::from_iter)
}
