//! The record of watched tables that a successful `kvwatch migrate` has dropped.
//!
//! Any other missing table may still have its rows under a new name, so it makes the source stale. A recorded table
//! counts as empty, except for programs that name it. It stays watched, and returns with its chosen columns.

use rusqlite::Connection;

use crate::capture::choices::contains;
use crate::capture::schema::{Column, query, quote, value};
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
        if let Some(table) = before.find(&choice.table)
            && now.find(&choice.table).is_none()
            && !now.may_have_renamed(table, before)
            && !now.has_filled_new_table(log, before)?
        {
            dropped.push(choice.table.clone());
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
    columns: Vec<String>,
}

impl Entry {
    fn has_columns_of(&self, other: &Self) -> bool {
        other
            .columns
            .iter()
            .all(|name| contains(&self.columns, name))
    }
}

impl Inventory {
    pub(crate) fn read(connection: &Connection) -> rusqlite::Result<Self> {
        let sql = "SELECT name, rowid FROM sqlite_master WHERE type = 'table' AND rootpage > 0 \
                   AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'kvwatch_*'";
        let tables = query(connection, sql, [], |row| {
            let (name, rowid): (String, i64) = row.try_into()?;
            let columns = Column::all(connection, &name)?;
            let columns = columns.into_iter().map(|column| column.name).collect();
            Ok(Entry {
                name,
                rowid,
                columns,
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

    /// Whether a table with a new name has rows. A table that is both renamed and rebuilt may leave no other trace.
    fn has_filled_new_table(&self, log: &Connection, before: &Self) -> rusqlite::Result<bool> {
        for table in &self.tables {
            let sql = format!("SELECT EXISTS (SELECT 1 FROM {})", quote(&table.name));
            if before.find(&table.name).is_none() && value(log, &sql, [])? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether one of these tables may have the rows of a table that is `gone`.
    fn may_have_renamed(&self, gone: &Entry, before: &Self) -> bool {
        self.tables.iter().any(|table| {
            let earlier = before.find(&table.name);
            let had_columns = earlier.is_some_and(|earlier| earlier.has_columns_of(gone));
            if table.has_columns_of(gone) && !had_columns {
                // Some tools rename a table by copying it.
                return true;
            }
            if self.anchor == before.anchor {
                table.rowid == gone.rowid
            } else {
                earlier.is_none()
            }
        })
    }
}
