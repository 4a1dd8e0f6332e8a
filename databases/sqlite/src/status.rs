//! What a database has of this crate, for the `kvwatch` command. It is no part of the public API.

use std::path::{Path, PathBuf};

use rusqlite::Connection;

use crate::choices::{self, Choices};
use crate::error::{Doing as _, Error};
use crate::schema::query;
use crate::settings::Settings;
use crate::state::{self, Health, Position};
use crate::{install, read_only};

/// The tables of a database, and the state of its log.
#[derive(Debug)]
pub struct Status {
    /// The tables of the application.
    pub tables: Vec<String>,
    /// The watched tables. A migration may have dropped some.
    pub watched: Vec<WatchedTable>,
    /// The tables with chosen columns, in lower case. A restored backup may lack their triggers.
    pub chosen: Vec<String>,
    /// Whether the database has any table or trigger of this crate.
    pub is_installed: bool,
    /// Whether another release has written the log, in another format.
    pub has_other_format: bool,
    /// The number of rows in the log. `None` if it is missing or damaged.
    pub log_rows: Option<u64>,
}

/// The file that each new choice of columns replaces.
#[must_use]
pub fn choices_file(database: &Path) -> PathBuf {
    choices::file_of(database)
}

/// A table whose changes are to be logged.
#[derive(Debug)]
pub struct WatchedTable {
    /// Its name.
    pub name: String,
    /// The chosen columns. `None` for all.
    pub columns: Option<Vec<String>>,
    /// The table that has its triggers. They follow a rename, and a migration may drop them.
    pub triggers_on: Option<String>,
}

impl Status {
    /// Reads the status. Like [`ReadOnly`](crate::ReadOnly), it writes nothing and creates no file.
    ///
    /// # Errors
    /// [`File`](Error::File) if there is no such file, and [`Sqlite`](Error::Sqlite) if SQLite cannot read it.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let mut status = read_only::read(path, |it| Self::of(it).doing("read the database"))?;
        let beside = Choices::beside(path)?;
        status.chosen.extend(beside.tables());
        Ok(status)
    }

    fn of(connection: &Connection) -> rusqlite::Result<Self> {
        let own = state::tables(connection)?;
        let sql = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*' ORDER BY name";
        let mut tables: Vec<String> = query(connection, sql, [], |row| row.get(0))?;
        tables.retain(|table| !own.contains(table));
        let triggers = install::existing(connection)?;
        let choices = Settings::salvage(connection, Settings::default())?.tables;
        let chosen = choices.iter().filter(|it| it.columns.is_some());
        let chosen = chosen.map(|it| it.table.to_ascii_lowercase()).collect();
        let watched = choices.into_iter().map(|choice| {
            let sql = "SELECT tbl_name FROM sqlite_master WHERE type = 'trigger' AND name = 'kvwatch_insert_' || ?1";
            let triggers_on = query(connection, sql, [&choice.table], |row| row.get(0))?.pop();
            Ok(WatchedTable {
                name: choice.table,
                columns: choice.columns,
                triggers_on,
            })
        });
        let health = Health::check(connection)?;
        let log = (health == Health::Intact).then(|| Position::read(connection));
        Ok(Self {
            tables,
            watched: watched.collect::<rusqlite::Result<_>>()?,
            chosen,
            is_installed: !own.is_empty() || !triggers.is_empty(),
            has_other_format: matches!(health, Health::OtherFormat(_)),
            log_rows: log.transpose()?.map(|log| log.last.abs_diff(log.floor)),
        })
    }
}
