//! The record of when columns were chosen, so that a column that was left out never comes back by accident.
//!
//! The log's record hides the column in the rows that were logged earlier. A copy beside the database outlasts the
//! restore of an older backup. It has a file of its own, because the ends of revisions are restored too.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use rusqlite::Connection;

use crate::capture::settings::{Choice, Settings};
use crate::capture::state::{self, Position};
use crate::error::{Doing as _, Error};
use crate::file;

const NAME: &str = "choices";
const ENDING: &str = "-kvwatch-columns";
const DAMAGED: &str = "it is damaged: delete it, and choose the columns again";

/// A random id, the last row of the log before the choice, and the columns under their names at that time.
type Record = (i64, i64, Vec<String>);

/// The last choice of each table, by its name in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Choices(BTreeMap<String, Record>);

impl Choices {
    /// Reads the records in a database.
    pub(crate) fn load(connection: &Connection) -> rusqlite::Result<Self> {
        Ok(Self(state::get_json(connection, NAME)?.unwrap_or_default()))
    }

    pub(crate) fn store(&self, connection: &Connection) -> rusqlite::Result<()> {
        match Self::load(connection)? == *self {
            true => Ok(()),
            false => state::set_json(connection, NAME, &self.0),
        }
    }

    /// Reads the copy beside a database.
    pub(crate) fn beside(database: &Path) -> Result<Self, Error> {
        let path = file_of(database);
        let damaged = |_| io::Error::new(ErrorKind::InvalidData, DAMAGED);
        let read = match fs::read(&path) {
            Ok(json) => serde_json::from_slice(&json).map_err(damaged),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeMap::new()),
            Err(error) => Err(error),
        };
        read.map(Self)
            .map_err(|source| Error::File { path, source })
    }

    /// The same for an open database.
    pub(crate) fn copy_of(log: &Connection) -> Result<Self, Error> {
        Self::beside(file::location(log).ok_or(Error::NotAFile)?)
    }

    /// Replaces the copy, or removes it if there is no choice.
    pub(crate) fn store_beside(&self, database: &Path) -> Result<(), Error> {
        let path = file_of(database);
        let directory = path.parent().unwrap_or(&path);
        let replace = || {
            let next = file::beside(&path, ".new");
            // A crash may have left it.
            _ = fs::remove_file(&next);
            if self.0.is_empty() {
                return match path.exists() {
                    true => fs::remove_file(&path),
                    false => Ok(()),
                };
            }
            // The name is fixed, so that the next call finds what a crash has left.
            let mut file = tempfile::Builder::new()
                .prefix(next.file_name().unwrap_or_default())
                .rand_bytes(0)
                .tempfile_in(directory)?;
            file::share_access(database, &next);
            file.write_all(&serde_json::to_vec(&self.0)?)?;
            file.as_file().sync_all()?;
            file.persist(&path)?;
            // Not every system can open a directory.
            _ = File::open(directory).and_then(|it| it.sync_all());
            Ok(())
        };
        replace().map_err(|source| Error::File { path, source })
    }

    pub(crate) fn tables(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    fn get(&self, table: &str) -> Option<&Record> {
        self.0.get(&table.to_ascii_lowercase())
    }

    /// The last row of the log that may have other columns of this table, and the chosen columns.
    pub(crate) fn of(&self, table: &str) -> Option<(i64, &[String])> {
        let (_, upto, columns) = self.get(table)?;
        Some((*upto, columns))
    }
}

/// Where the copy of a database's choices is.
pub(crate) fn file_of(database: &Path) -> PathBuf {
    file::beside(&database.canonicalize().unwrap_or(database.into()), ENDING)
}

pub(crate) fn contains(columns: &[String], column: &str) -> bool {
    columns.iter().any(|it| it.eq_ignore_ascii_case(column))
}

/// Leaves out the columns that a restore has brought back, except in the tables that `is_requested` names. Records
/// each choice that differs from the `known` one. The caller has begun a write transaction.
pub(crate) fn settle(
    log: &Connection,
    known: &Settings,
    settings: &mut Settings,
    is_requested: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let doing = "record the choices of columns";
    let (mut own, beside) = (Choices::load(log).doing(doing)?, Choices::copy_of(log)?);
    for Choice { table, columns } in &mut settings.tables {
        // A rebuilt log has its record from the copy, but its triggers may be from a backup. Renames add no column.
        let is_wider = |it: &Record| columns.as_ref().is_none_or(|now| now.len() > it.2.len());
        let is_lost =
            |it: &&Record| !is_requested(table) && (is_wider(it) || own.get(table) != Some(it));
        let lost = beside.get(table).filter(is_lost);
        if let Some((_, _, chosen)) = lost {
            tracing::warn!(
                table,
                ?chosen,
                "the database has lost a choice of columns, which applies again"
            );
            let columns = columns.get_or_insert_with(|| chosen.clone());
            columns.retain(|column| contains(chosen, column));
        }
        let is_same = known.find(table).is_some_and(|it| it.columns == *columns);
        let (name, is_new) = (table.to_ascii_lowercase(), !is_same || lost.is_some());
        let Some(columns) = columns else {
            own.0.remove(&name);
            continue;
        };
        if is_new || !own.0.contains_key(&name) {
            let id = log.query_row("SELECT random()", [], |row| row.get(0));
            let upto = Position::read(log).doing(doing)?.last;
            own.0
                .insert(name, (id.doing(doing)?, upto, columns.clone()));
        }
    }
    own.store(log).doing(doing)
}

/// Copies the settled choices beside the database. Call it before the commit of the log, so that neither a crash nor
/// another start finds an older choice there.
pub(crate) fn copy(
    log: &Connection,
    database: &Path,
    settings: &Settings,
    is_requested: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let mut own = Choices::load(log).doing("read the choices of columns")?;
    own.0.retain(|table, _| settings.find(table).is_some());
    let before = Choices::beside(database)?;
    let mut beside = before.clone();
    beside.0.retain(|table, _| !is_requested(table));
    beside.0.extend(own.0);
    match beside == before {
        true => Ok(()),
        false => beside.store_beside(database),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_copy_is_not_retryable() {
        let directory = tempfile::tempdir().unwrap();
        let database = directory.path().join("app.db");
        fs::write(file_of(&database), "{").unwrap();
        assert!(!Choices::beside(&database).unwrap_err().is_retryable());
    }

    #[test]
    fn removes_what_a_crash_has_left() {
        let directory = tempfile::tempdir().unwrap();
        let database = directory.path().join("app.db");
        fs::write(file::beside(&file_of(&database), ".new"), "{").unwrap();
        Choices::default().store_beside(&database).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
