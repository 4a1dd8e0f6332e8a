//! What a database has of this crate, for the `kvwatch` command. It is no part of the public API.

use std::path::{Path, PathBuf};

use kvwatch_log::Retention;
use rusqlite::Connection;

use crate::capture::catalog::Catalog;
use crate::capture::choices::{self, Choices};
use crate::capture::definitions::Definitions;
use crate::capture::schema::{Table, query};
use crate::capture::settings::{Choice, Settings};
use crate::capture::state::{self, FORMAT, Health, Position};
use crate::capture::{dropped, retention, shadow};
use crate::error::{Doing as _, Error};
use crate::read_only;
use crate::upkeep::objects::Inspector;
use crate::upkeep::{check, install, objects};

/// The tables of a database, and the state of its log.
#[derive(Debug)]
pub struct Status {
    /// The tables of the application.
    pub tables: Vec<String>,
    /// The tables of this crate.
    pub own_tables: Vec<String>,
    /// The shadow tables of its virtual tables, which cannot have triggers.
    pub shadows: Vec<String>,
    /// Whether the triggers are kept away for a migration.
    pub is_suspended: bool,
    /// The watched tables. A migration may have dropped some.
    pub watched: Vec<WatchedTable>,
    /// The watched tables that a successful `kvwatch migrate` has dropped.
    pub dropped: Vec<String>,
    /// The tables with chosen columns, in lower case. A restored backup may lack their triggers.
    pub chosen: Vec<String>,
    /// Whether the database has any table or trigger of this crate.
    pub is_installed: bool,
    /// Whether a follower would have to convert a log of format 1, or refuse a later one.
    pub has_other_format: bool,
    /// The rows and the bytes in the log. `None` if it is missing or damaged.
    pub log_size: Option<(u64, u64)>,
    /// The limits of the log.
    pub retention: Retention,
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
    /// Whether the schema has changed so that the triggers must be replaced.
    pub is_outdated: bool,
    /// Why a migration has left the table unfit for triggers.
    pub refusal: Option<String>,
}

impl Status {
    /// Reads the status. Like [`ReadOnly`](crate::ReadOnly), it writes nothing and creates no file.
    ///
    /// # Errors
    /// [`File`](Error::File) if there is no such file, and [`Sqlite`](Error::Sqlite) if SQLite cannot read it.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let mut status = read_only::read(path, Self::of)?;
        status.chosen.extend(Choices::beside(path)?.tables());
        Ok(status)
    }

    fn of(connection: &Connection) -> Result<Self, Error> {
        let doing = "read the database";
        let own = state::tables(connection).doing(doing)?;
        let sql = "SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*' ORDER BY name";
        let mut tables: Vec<String> = query(connection, sql, [], |row| row.get(0)).doing(doing)?;
        tables.retain(|table| !own.contains(table));
        let definitions = Definitions::read(connection)?;
        let shadows =
            Vec::from_iter(tables.extract_if(.., |table| shadow::is_shadow(&definitions, table)));
        let settings = Settings::salvage(connection, Settings::default()).doing(doing)?;
        let chosen = settings.tables.iter().filter(|it| it.columns.is_some());
        let chosen = chosen.map(|it| it.table.to_ascii_lowercase()).collect();
        let health = Health::glance(connection).doing(doing)?;
        let is_intact = health == Health::Intact && state::has_tables(connection).doing(doing)?;
        let triggers = objects::existing(connection).doing(doing)?;
        let outdated = is_intact.then(|| outdated(connection));
        let outdated = outdated.transpose()?.unwrap_or_default();
        let watched = settings.tables.into_iter().map(
            |Choice {
                 table: name,
                 columns,
             }| {
                let table = Table::inspect(connection, &definitions, &name, columns.as_deref());
                let refusal = shadow::refuse(&definitions, &name).and(table).err();
                WatchedTable {
                    triggers_on: definitions.table_with_triggers_of(&name).map(str::to_owned),
                    // All triggers need the second one.
                    is_outdated: outdated.iter().any(|it| *it == name || it == "kvwatch_due"),
                    refusal: refusal.map(|error| error.to_string()),
                    name,
                    columns,
                }
            },
        );
        let size = || {
            let Position { floor, last } = Position::read(connection)?;
            Ok((last.abs_diff(floor), retention::bytes(connection)?))
        };
        let dropped = is_intact.then(|| dropped::except(connection, &[]));
        Ok(Self {
            tables,
            watched: watched.collect(),
            dropped: dropped.transpose().doing(doing)?.unwrap_or_default(),
            chosen,
            shadows,
            is_suspended: is_intact && install::is_suspended(connection).doing(doing)?,
            is_installed: !own.is_empty() || !triggers.is_empty(),
            has_other_format: matches!(health, Health::OtherFormat(_)),
            log_size: is_intact.then(size).transpose().doing(doing)?,
            retention: settings.retention,
            own_tables: own,
        })
    }
}

/// The tables whose triggers do not fit the schema. The wording of an earlier release does not count.
fn outdated(connection: &Connection) -> Result<Vec<String>, Error> {
    let compare = || {
        if state::format(connection)? != Some(FORMAT) {
            return Ok(check::Compare::Columns);
        }
        Ok(match Catalog::checked(connection, connection)? {
            Some(checked) if check::fit_as_released(connection, &checked)? => {
                check::Compare::Columns
            }
            _ => check::Compare::Sql,
        })
    };
    let compare = compare().doing("check the triggers")?;
    check::outdated(
        connection,
        Inspector::default().inspect(connection)?,
        compare,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Watched;
    use crate::capture::scale_tests::{Steps, assert_linear, chain_of_tables};

    #[test]
    fn a_status_is_linear_in_tables() {
        let directory = tempfile::tempdir().unwrap();
        assert_linear(|count| {
            let (path, tables) = chain_of_tables(directory.path(), count);
            let watched = Watched::open(&path).unwrap();
            let watched = tables
                .iter()
                .try_fold(watched, |watched, name| watched.table(name));
            drop(watched.unwrap().spawn().unwrap());
            let mut connection = Connection::open(&path).unwrap();
            let steps = Steps::count_on(&mut connection);
            assert_eq!(Status::of(&connection).unwrap().watched.len(), count);
            steps.take()
        });
    }
}
