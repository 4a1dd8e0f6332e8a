//! The migration from formats 1 and 2, within the transaction of a start: a crash leaves one format or the other.
//!
//! The log stays in its place, with its numbers.

use kvwatch_log::Retention;
use rusqlite::{Connection, params};

use crate::capture::catalog::Catalog;
use crate::capture::retention;
use crate::capture::schema::{query, value};
use crate::capture::state::{self, COLUMNS, FORMAT, Position, log_columns, unless_dropped};
use crate::capture::triggers::size;
use crate::error::{Doing as _, Error};
use crate::history::ends::Ends;
use crate::upkeep::objects::Inspector;
use crate::upkeep::{check, install};

/// Format 1 created the trigger `kvwatch_last` after its others. Any of them that is newer was created by somebody
/// else, and a newer unique index is one that they do not know.
const HAS_TRIGGERS: &str = "
WITH last(at) AS (SELECT rowid FROM sqlite_master WHERE name = 'kvwatch_last')
SELECT EXISTS (SELECT 1 FROM last)
    AND NOT EXISTS (SELECT 1 FROM sqlite_master AS newer, last WHERE newer.rowid > at
        AND (newer.type = 'trigger' AND newer.name GLOB 'kvwatch_*'
            OR newer.sql LIKE 'CREATE UNIQUE%' AND newer.tbl_name COLLATE NOCASE IN (SELECT name FROM kvwatch_tables)))";
/// Whether a watched table lacks one of the triggers that both formats have.
const LACKS_TRIGGERS: &str = "
SELECT EXISTS (SELECT 1 FROM kvwatch_tables AS watched WHERE shape NOTNULL AND 3 <> (
    SELECT count(*) FROM sqlite_master WHERE type = 'trigger' AND tbl_name = watched.name COLLATE NOCASE
    AND name IN ('kvwatch_insert_' || tbl_name, 'kvwatch_update_' || tbl_name, 'kvwatch_delete_' || tbl_name)))";
const UNIQUE_INDEXES: &str = "SELECT 'index ' || name FROM sqlite_master \
    WHERE sql LIKE 'CREATE UNIQUE%' AND tbl_name COLLATE NOCASE IN (SELECT name FROM kvwatch_tables)";

/// Converts the tables of an earlier format, and returns whether the log has every change. The caller replaces
/// the triggers, which until then tell the names of renamed columns.
pub(crate) fn upgrade(
    connection: &Connection,
    ends: &Ends,
    retention: Retention,
) -> Result<bool, Error> {
    let convert = || {
        let is_complete = match state::format(connection)? {
            Some(1) => convert_format_1(connection, ends, retention)?,
            _ => has_checked_triggers(connection, ends)?,
        };
        state::set(connection, "format", FORMAT)?;
        Ok(is_complete && !value::<bool>(connection, LACKS_TRIGGERS, [])?)
    };
    Ok(convert().doing("migrate the log")?
        && check::outdated(
            connection,
            Inspector::default().inspect(connection)?,
            check::Compare::Columns,
        )?
        .is_empty())
}

/// Whether the triggers and unique indexes are still those that a follower of format 2 has checked. The rows of that
/// format need no conversion.
fn has_checked_triggers(connection: &Connection, ends: &Ends) -> rusqlite::Result<bool> {
    let Some(checked) = Catalog::checked(connection, ends.connection())? else {
        return Ok(false);
    };
    let now = Catalog::read(connection)?;
    let unique: Vec<String> = query(connection, UNIQUE_INDEXES, [], |row| row.get(0))?;
    let matters = |object: &String| object.starts_with("trigger ") || unique.contains(object);
    Ok(now.follows(&checked) && !now.changes(&checked).any(matters))
}

/// Returns whether the log has every change, as far as format 1 can tell.
fn convert_format_1(
    connection: &Connection,
    ends: &Ends,
    retention: Retention,
) -> rusqlite::Result<bool> {
    let has_triggers: bool = value(connection, HAS_TRIGGERS, [])?;
    let columns = state::get::<u16>(connection, "columns")?.map_or(0, usize::from);
    connection.execute_batch(
        "ALTER TABLE kvwatch_tables ADD COLUMN chosen TEXT; ALTER TABLE kvwatch_log ADD COLUMN size",
    )?;
    for column in log_columns(COLUMNS).iter().skip(columns) {
        connection.execute_batch(&format!("ALTER TABLE kvwatch_log ADD COLUMN {column}"))?;
    }
    state::end_at_floor(connection)?;
    let last_end = save_ends(connection, ends)?;
    measure(connection, columns, retention)?;
    Ok(has_triggers && last_read(connection)? <= last_end)
}

/// Marks the ends in the log that a killed follower has left beside it. Returns the last end.
fn save_ends(connection: &Connection, ends: &Ends) -> rusqlite::Result<i64> {
    let sql = "SELECT revision, mark FROM ends";
    let left = query::<(i64, i64)>(ends.connection(), sql, [], |row| row.try_into());
    for end in unless_dropped(left)?.unwrap_or_default() {
        let sql = "UPDATE kvwatch_log SET ends = 1 WHERE seq = ?1 AND mark = ?2";
        connection.execute(sql, end)?;
    }
    // Up to here the log itself has every end, whatever happens to the file beside it.
    let sql =
        "SELECT ifnull((SELECT seq FROM kvwatch_log WHERE ends ORDER BY seq DESC LIMIT 1), 0)";
    let last: i64 = connection.query_row(sql, [], |row| row.get(0))?;
    state::set(connection, "migrated", last).map(|()| last)
}

/// The last row that consumers or earlier followers have read. If it is beyond the last end, the rows there may have
/// the numbers of deleted ones.
fn last_read(connection: &Connection) -> rusqlite::Result<i64> {
    let mut closed = state::kept_epochs(connection)?;
    closed.pop();
    let closed = closed.iter().map(|it| it.revision.cast_signed());
    Ok(closed.fold(install::last_held(connection)?, i64::max))
}

/// Sets the marks anew. Those of format 1 had the bytes of their own segment, and ended where a follower had stopped.
fn measure(connection: &Connection, columns: usize, retention: Retention) -> rusqlite::Result<()> {
    let Position { floor, last } = Position::read(connection)?;
    let sql = "SELECT revision, time FROM kvwatch_marks ORDER BY revision";
    let times: Vec<(i64, i64)> = query(connection, sql, [], |row| row.try_into())?;
    let now = i64::try_from(install::now().as_millis()).unwrap_or(i64::MAX);
    connection.execute("DELETE FROM kvwatch_marks", [])?;
    let mut mark = connection.prepare("INSERT INTO kvwatch_marks VALUES(?1, ?2, ?3)")?;
    let size = size(&log_columns(columns));
    let sql = format!("SELECT seq, {size} FROM kvwatch_log WHERE seq > ?1 ORDER BY seq");
    let mut rows = connection.prepare(&sql)?;
    let (segment, large) = retention::segment(retention);
    let mut bytes = 0;
    for row in rows.query_map([floor], |row| <(i64, i64)>::try_from(row))? {
        let (seq, size) = row?;
        bytes += size;
        if seq.unsigned_abs() % segment == 0 || size.unsigned_abs() > large || seq == last {
            let time = times.get(times.partition_point(|(revision, _)| *revision < seq));
            mark.execute(params![seq, time.map_or(now, |(_, time)| *time), bytes])?;
        }
    }
    Ok(())
}
