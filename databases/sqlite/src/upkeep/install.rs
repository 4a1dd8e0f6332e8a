//! Bringing the triggers in line with the tables, also after a migration.
//!
//! Callers of the functions that write have begun a write transaction.

use std::time::{Duration, UNIX_EPOCH};

use rusqlite::{Connection, params};
use serde_json::json;

use crate::capture::catalog::Catalog;
use crate::capture::choices::{self, Choices};
use crate::capture::definitions::Definitions;
use crate::capture::schema::{query, quote, value};
use crate::capture::settings::{Choice, Settings};
use crate::capture::state::{self, GAP, Position, unless_dropped};
use crate::capture::triggers::{self, INSERT, SHAPE, image};
use crate::capture::{dropped, retention};
use crate::error::{Doing as _, Error};
use crate::file::migration_lock;
use crate::history::doubts::{self, DoubtfulRanges, Migrated};
use crate::history::ends::{End, Ends};
use crate::history::log::Shape;
use crate::history::positions;
use crate::upkeep::check::migrated;
use crate::upkeep::objects::{Inspector, OWN, inspect, wanted, widest_note};
use crate::upkeep::types::declare_types;

/// A table that is watched from now on beside others gets its rows into the log, if it has no more than this.
/// Otherwise every watcher is told that it lagged.
const MAX_COPIED_ROWS: i64 = 10_000;

/// Stores the settings, and replaces all triggers.
pub(crate) fn install(connection: &Connection, settings: &Settings) -> Result<(), Error> {
    let is_suspended = is_suspended(connection).doing("install the triggers")?;
    replace_objects(connection, settings, is_suspended)
}

/// Ends a suspension without a gap. The triggers must have been sound before it, and nobody may have committed since.
///
/// Without proof of that, a migration ends with a gap even if it has only read. There is no proof if the file was replaced or
/// restored, or got another owner or mode, if the WAL is above 1 GiB, or if the file system's times are coarser than 50 ms.
/// The proof may also fail if a reader blocks the checkpoint before the migration for over a second, or after a large rollback.
pub(crate) fn resume_untouched(connection: &Connection) -> Result<(), Error> {
    let doing = "install the triggers again";
    let doubts = DoubtfulRanges::load(connection).doing(doing)?;
    replace_objects(connection, &Settings::load(connection).doing(doing)?, false)?;
    doubts.store(connection).doing(doing)
}

fn replace_objects(
    connection: &Connection,
    settings: &Settings,
    is_suspended: bool,
) -> Result<(), Error> {
    let found = inspect(connection, &Definitions::read(connection)?, settings)?;
    let install = || {
        drop_triggers(connection)?;
        retention::store(connection, settings.retention)?;
        // If a migration has run `VACUUM`, a renamed table without rows is recorded as dropped, and any table with a changed
        // definition counts as new. If such a table has rows, a dropped table stays missing.
        dropped::prune(connection, settings)?;
        let dropped = dropped::except(connection, &[])?;
        connection.execute("DELETE FROM kvwatch_tables", [])?;
        for (choice, table) in &found {
            let table = table.as_ref().map(|(table, _)| table);
            let shape = match table {
                Ok(table) => {
                    let chosen = choice.columns.iter().flatten();
                    for column in chosen.filter(|it| !table.watches(it)) {
                        tracing::warn!(table = table.name, column, "a chosen column is missing");
                    }
                    let width = image(table).len();
                    state::widen(connection, width)?;
                    state::widen(connection, 2 * width)?;
                    Some(Shape::store(connection, table)?)
                }
                // Followers report a dropped table themselves.
                Err(_) if choices::contains(&dropped, &choice.table) => None,
                Err(reason) => {
                    tracing::warn!(%reason, "a watched table is not logged");
                    None
                }
            };
            let chosen = choice.columns.as_ref().map(|it| json!(it).to_string());
            // After a rename from `todos` to `Todos`, keys keep the old spelling until `install --table Todos`.
            let insert = "INSERT INTO kvwatch_tables VALUES(?1, ?2, ?3)";
            connection.execute(insert, params![choice.table, shape, chosen])?;
        }
        let mut objects = Vec::new();
        if !is_suspended {
            objects = wanted(connection, settings, &found)?;
        }
        // Checks rely on this order: the helpers and the shared triggers come last.
        for (_, sql) in objects.extract_if(.., |(table, _)| {
            !matches!(&**table, "kvwatch_due" | "kvwatch_log" | "kvwatch_notes")
        }) {
            connection.execute_batch(&sql)?;
        }
        state::create_helpers(connection, widest_note(&found))?;
        for (_, sql) in objects {
            connection.execute_batch(&sql)?;
        }
        // `DELETE FROM kvwatch_log` removes the padding. If `ANALYZE` runs before the log has grown again, each trim scans the
        // whole log until the next `install` or start.
        state::pad(connection)?;
        declare_types(connection)?;
        Catalog::read(connection)?.store(connection)
    };
    install().doing("install the triggers")
}

/// Installs the triggers anew, with a gap in the log, if changes may be missing.
pub(crate) fn repair(connection: &Connection, ends: &Ends) -> Result<(), Error> {
    let doing = "install the triggers again";
    if is_suspended(connection).doing(doing)? {
        return Ok(());
    }
    let Some(migrated) = migrated(connection, ends, &mut Inspector::default())? else {
        return Ok(());
    };
    let mut doubts = DoubtfulRanges::load(connection).doing(doing)?;
    install(connection, &Settings::load(connection).doing(doing)?)?;
    add_gap(connection).doing(doing)?;
    doubts.add(connection, ends, migrated).doing(doing)?;
    doubts.store(connection).doing(doing)
}

/// Records that changes may be missing up to here. Every watcher gets a lag.
pub(crate) fn add_gap(connection: &Connection) -> rusqlite::Result<()> {
    state::seal(connection)?;
    // While the triggers were gone, somebody may have deleted the last rows of the log.
    let last = Position::read(connection)?.last.max(last_held(connection)?);
    let sql = "INSERT INTO kvwatch_log(seq, ends, tag) VALUES(?1, 1, ?2)";
    connection.execute(sql, [last + 1, GAP]).map(drop)
}

/// The last row that a start takes for a revision of the log without checking a mark.
pub(crate) fn last_held(connection: &Connection) -> rusqlite::Result<i64> {
    let mut last = unless_dropped(state::get(connection, "migrated"))?.flatten();
    for position in positions::inside(connection)?.into_values() {
        if state::is_kept(connection, position)? {
            last = last.max(Some(position.revision.cast_signed()));
        }
    }
    Ok(last.unwrap_or(0))
}

/// Replaces the remains of a log with an empty one that begins after every revision so far. Returns the `known`
/// settings with those that the remains tell. The caller installs the triggers.
pub(crate) fn rebuild(
    connection: &Connection,
    ends: &Ends,
    known: Settings,
    choices: &Choices,
) -> rusqlite::Result<Settings> {
    tracing::warn!("tables of the log were dropped or emptied, and are created again");
    let settings = Settings::salvage(connection, known)?;
    let epoch = unless_dropped(state::get::<i64>(connection, "epoch"))?.flatten();
    let lineage = unless_dropped(state::get::<String>(connection, "lineage"))?.flatten();
    let sql = "SELECT ifnull(max(seq), 0) FROM kvwatch_log";
    let last = unless_dropped(connection.query_row(sql, [], |row| row.get(0)))?;
    let last = ends.last_end()?.seq.max(last.unwrap_or(0));
    let last = last.max(last_held(connection)?);
    drop_triggers(connection)?;
    state::create(connection, last + 1)?;
    choices.store(connection)?;
    if let Some((epoch, lineage)) = epoch.zip(lineage) {
        state::set(connection, "epoch", epoch)?;
        state::set(connection, "lineage", lineage)?;
    }
    Ok(settings)
}

/// Tells those who follow the log already about the rows of a new table.
pub(crate) fn announce_rows(
    connection: &Connection,
    definitions: &Definitions,
    choice: &Choice,
) -> Result<(), Error> {
    let table = choice.inspect(connection, definitions)?;
    let from = format!("FROM {}", quote(&table.name));
    let announce = || {
        let count = format!("SELECT count(*) FROM (SELECT 1 {from} LIMIT {MAX_COPIED_ROWS} + 1)");
        if value::<i64>(connection, &count, [])? > MAX_COPIED_ROWS {
            return add_gap(connection);
        }
        state::seal(connection)?;
        let tag = Shape::store(connection, &table)? * SHAPE + INSERT;
        let (to, row) = (state::log_for(image(&table).len()), image(&table));
        connection.execute_batch(&triggers::copy(&table, &to, tag, &row, ["", &from]))
    };
    let last = announce().and_then(|()| Position::read(connection));
    let noted = last.and_then(|it| state::set(connection, &since(&table.name), it.last));
    noted.doing("log the rows of a new table")
}

/// The revision that announced the rows of a table. 0 if the log began with the table, or has a gap instead.
pub(crate) fn watched_since(connection: &Connection, table: &str) -> rusqlite::Result<i64> {
    Ok(state::get(connection, &since(table))?.unwrap_or(0))
}

fn since(table: &str) -> String {
    format!("since {}", table.to_ascii_lowercase())
}

/// Whether anybody may have followed the log.
pub(crate) fn was_followed(connection: &Connection) -> rusqlite::Result<bool> {
    Ok(Position::read(connection)?.last > 0 || state::get::<i64>(connection, "epoch")?.is_some())
}

/// Removes every trigger of this crate, and the spare tables.
pub(crate) fn drop_triggers(connection: &Connection) -> rusqlite::Result<()> {
    let sql = format!("SELECT type, name {OWN}");
    for (kind, name) in query::<(String, String)>(connection, &sql, [], |row| row.try_into())? {
        connection.execute_batch(&format!("DROP {kind} {}", quote(&name)))?;
    }
    Ok(())
}

/// Drops the triggers for a migration, which takes at most this long.
pub(crate) fn suspend(connection: &Connection, ends: &Ends, limit: Duration) -> Result<(), Error> {
    let is_trusted = matches!(
        migrated(connection, ends, &mut Inspector::default())?,
        None | Some(Migrated::Unwatched)
    );
    let suspend = || {
        if is_trusted {
            // Without triggers, no later check could prove the unread rows.
            let seq = Position::read(connection)?.last;
            let mark = state::mark(connection, seq)?.unwrap_or_default();
            doubts::note_checked(ends, End { seq, mark })?;
        }
        let end = i64::try_from(now().saturating_add(limit).as_millis()).unwrap_or(i64::MAX);
        state::set(connection, "suspended", end)?;
        drop_triggers(connection)
    };
    suspend().doing("drop the triggers")
}

/// Whether the triggers must stay away.
pub(crate) fn is_suspended(connection: &Connection) -> rusqlite::Result<bool> {
    Ok(suspended_for(connection)?.is_some() || migration_lock::is_held(connection))
}

/// How long a suspension with a time limit lasts.
pub(crate) fn suspended_for(connection: &Connection) -> rusqlite::Result<Option<Duration>> {
    let end = state::get::<i64>(connection, "suspended")?.unwrap_or(0);
    let end = Duration::from_millis(end.try_into().unwrap_or(0));
    Ok(end.checked_sub(now()).filter(|left| !left.is_zero()))
}

/// The time since 1970.
pub(crate) fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}
