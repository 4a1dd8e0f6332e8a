//! The record of watched tables that a successful `kvwatch migrate` has dropped.
//!
//! Any other missing table may still have its rows under a new name, so it makes the source stale. A recorded table
//! counts as empty, except for programs that name it. It stays watched, and returns with its chosen columns.

use rusqlite::Connection;

use crate::capture::choices::contains;
use crate::capture::schema::{query, quote, value};
use crate::capture::settings::Settings;
use crate::capture::state::{self, unless_dropped};

const DROPPED: &str = "dropped";

/// The dropped tables that count as empty for a program that has `named` these tables.
pub(crate) fn except(log: &Connection, named: &[String]) -> rusqlite::Result<Vec<String>> {
    let mut dropped = Vec::new();
    for table in state::get_json::<Vec<String>>(log, DROPPED)?.unwrap_or_default() {
        let sql =
            "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name = ?1 COLLATE NOCASE";
        let is_back: bool = value(log, sql, [&table])?;
        if !is_back && !contains(named, &table) {
            dropped.push(table);
        }
    }
    Ok(dropped)
}

/// Forgets the tables that are back or no longer watched, so that their next loss is reported.
pub(crate) fn prune(log: &Connection, settings: &Settings) -> rusqlite::Result<()> {
    let mut dropped = except(log, &[])?;
    dropped.retain(|table| settings.find(table).is_some());
    if dropped.is_empty() {
        return state::unset(log, DROPPED);
    }
    state::set_json(log, DROPPED, &dropped)
}

/// Records the watched tables that a migration has dropped, within a write transaction.
pub(crate) fn record(
    log: &Connection,
    settings: &Settings,
    before: &Inventory,
) -> rusqlite::Result<()> {
    // The migration may have dropped the log too.
    let Some(mut dropped) = unless_dropped(except(log, &[]))? else {
        return Ok(());
    };
    let now = Inventory::read(log)?;
    for choice in &settings.tables {
        let table = &choice.table;
        let (Some(gone), None) = (before.find(table), now.find(table)) else {
            continue;
        };
        if let Some(suspect) = now.successor(log, gone, before)? {
            tracing::warn!(
                "table `{table}` stays missing, because `{suspect}` may be its new name. If so, install `{suspect}` \
                 first. In either case, unwatch `{table}` with `kvwatch remove FILE --table NAME`"
            );
        } else {
            dropped.push(table.clone());
        }
    }
    state::set_json(log, DROPPED, &dropped)
}

/// The application's ordinary tables at one time. Without triggers, only a comparison tells a drop from a rename.
#[derive(Debug)]
pub(crate) struct Inventory {
    tables: Vec<Entry>,
    /// The row of `kvwatch_due` in `sqlite_master`. It follows all watched tables, so it moves if `VACUUM` moves them.
    anchor: Option<i64>,
}

#[derive(Debug)]
struct Entry {
    name: String,
    /// Its row in `sqlite_master`, which a rename keeps.
    rowid: i64,
    definition: String,
}

impl Inventory {
    pub(crate) fn read(connection: &Connection) -> rusqlite::Result<Self> {
        let sql = "SELECT name, rowid, sql FROM sqlite_master WHERE type = 'table' AND rootpage > 0 \
                   AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'kvwatch_*'";
        let tables = query(connection, sql, [], |row| {
            let (name, rowid, definition) = row.try_into()?;
            Ok(Entry {
                name,
                rowid,
                definition,
            })
        })?;
        let sql = "SELECT max(rowid) FROM sqlite_master WHERE name = 'kvwatch_due'";
        let anchor = value(connection, sql, [])?;
        Ok(Self { tables, anchor })
    }

    fn find(&self, name: &str) -> Option<&Entry> {
        self.tables
            .iter()
            .find(|table| table.name.eq_ignore_ascii_case(name))
    }

    /// Finds a table that may continue the one that is `gone`: the same table under another name, or a new table with rows.
    fn successor(
        &self,
        log: &Connection,
        gone: &Entry,
        before: &Self,
    ) -> rusqlite::Result<Option<&str>> {
        let is_vacuumed = self.anchor != before.anchor;
        for table in &self.tables {
            if !is_vacuumed && table.rowid == gone.rowid {
                return Ok(Some(&table.name));
            }
            // After `VACUUM`, only the definition shows that a name still belongs to the same table.
            let is_new = before
                .find(&table.name)
                .is_none_or(|earlier| is_vacuumed && earlier.definition != table.definition);
            let has_rows = format!("SELECT EXISTS (SELECT 1 FROM {})", quote(&table.name));
            if is_new && value(log, &has_rows, [])? {
                return Ok(Some(&table.name));
            }
        }
        Ok(None)
    }
}
