//! The tables of a SQLite file, and its errors in the terms of this command.

use std::io::ErrorKind;
use std::path::Path;

use kvwatch_sqlite::rusqlite::{ErrorCode, ffi};
use kvwatch_sqlite::status::{Status, WatchedTable};
use kvwatch_sqlite::{Error as SqliteError, Watched};

use crate::args::typos;
use crate::error::Error;
use crate::terminal::quote;

/// The most tables that a message lists.
const LISTED: usize = 20;

/// A SQLite file, as it was when it was inspected.
pub(crate) struct Database<'a> {
    pub(crate) path: &'a Path,
    pub(crate) status: Status,
}

impl<'a> Database<'a> {
    /// Reads the tables of a file. Changes none of its content, and creates no file.
    pub(crate) fn inspect(path: &'a Path) -> Result<Self, Error> {
        let name = path.display();
        let remedy = "name an existing SQLite file, postgres://HOST/DATABASE, etcd://HOST:PORT or http://HOST:PORT";
        match path.metadata() {
            Ok(found) if found.is_file() => {}
            Ok(_) => return Err(format!("{name} is no regular file: {remedy}").into()),
            Err(_) if let Some(advice) = typos::file_advice(path) => {
                return Err(Error::Unavailable(advice));
            }
            // A URL may have a password.
            Err(_) if name.to_string().contains("://") => {
                return Err(
                    "this URL names no database: name a SQLite file, or postgres://HOST/DATABASE"
                        .into(),
                );
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let text = format!("{name} does not exist: {remedy}");
                return Err(Error::Unavailable(text));
            }
            Err(error) => return Err(format!("{name}: {error}").into()),
        }
        let status = Status::read(path).or_else(|error| match code(&error) {
            // Opening rolls back the journal of a writer that is gone.
            Some(ErrorCode::ReadOnly) => Watched::open(path).and_then(|_| Status::read(path)),
            _ => Err(error),
        });
        let status = status.map_err(|error| explain(path, &[], &error))?;
        Ok(Self { path, status })
    }

    /// Returns the name of a table as it was created: SQLite ignores the case, and keys do not.
    pub(crate) fn spell(&self, table: &str) -> String {
        let mut tables = self.status.tables.iter().chain(&self.status.shadows);
        let found = tables.find(|name| name.eq_ignore_ascii_case(table));
        found.map_or(table, String::as_str).to_owned()
    }

    pub(crate) fn has_table(&self, table: &str) -> bool {
        let mut tables = self.status.tables.iter().chain(&self.status.shadows);
        tables.any(|name| name.eq_ignore_ascii_case(table))
    }

    pub(crate) fn watched(&self, table: &str) -> Option<&WatchedTable> {
        let mut watched = self.status.watched.iter();
        watched.find(|watched| watched.name.eq_ignore_ascii_case(table))
    }

    pub(crate) fn watched_names(&self) -> Vec<String> {
        let watched = self.status.watched.iter();
        watched.map(|watched| watched.name.clone()).collect()
    }

    /// Returns the command that installs the triggers of these tables.
    pub(crate) fn install_command(&self, tables: &[String]) -> String {
        let flags = tables.iter().map(|it| format!(" --table {}", quote(it)));
        let file = quote(self.path.display());
        format!("kvwatch install {file}{}", String::from_iter(flags))
    }

    pub(crate) fn no_table_named(&self) -> Error {
        format!(
            "name a table with --table: {}",
            list(self.path, &self.status.tables)
        )
        .into()
    }

    pub(crate) fn explain(&self, error: &SqliteError) -> Error {
        explain(self.path, &self.status.tables, error)
    }
}

fn list(path: &Path, tables: &[String]) -> String {
    match tables.split_at(tables.len().min(LISTED)) {
        ([], _) => "the database has no tables yet".to_owned(),
        (all, []) => format!("the database has {}", all.join(", ")),
        (first, rest) => format!(
            "the database has {} and {} more, which `kvwatch status {}` lists",
            first.join(", "),
            rest.len(),
            quote(path.display())
        ),
    }
}

/// Whether the user lacks the permission to write the database or the files beside it.
pub(crate) fn is_denied(error: &SqliteError) -> bool {
    use ErrorKind::{PermissionDenied, ReadOnlyFilesystem};

    match error {
        SqliteError::File { source, .. } => {
            matches!(source.kind(), PermissionDenied | ReadOnlyFilesystem)
        }
        _ if has_met_journal(error) => false,
        _ => matches!(
            code(error),
            Some(ErrorCode::ReadOnly | ErrorCode::CannotOpen)
        ),
    }
}

pub(crate) fn is_locked(error: &SqliteError) -> bool {
    code(error) == Some(ErrorCode::DatabaseBusy) || has_met_journal(error)
}

/// Whether a read-only connection has found the journal of a writer that SQLite does not see.
fn has_met_journal(error: &SqliteError) -> bool {
    let rollback = ffi::Error::new(ffi::SQLITE_READONLY_ROLLBACK);
    matches!(error, SqliteError::Sqlite { source, .. } if source.sqlite_error() == Some(&rollback))
}

fn code(error: &SqliteError) -> Option<ErrorCode> {
    match error {
        SqliteError::Sqlite { source, .. } => source.sqlite_error_code(),
        _ => None,
    }
}

/// Replaces the remedies that name functions of the library.
fn explain(path: &Path, tables: &[String], error: &SqliteError) -> Error {
    let file = quote(path.display());
    let reason = match error {
        SqliteError::NoSuchTable { table } => format!("no table `{table}`: {}", list(path, tables)),
        SqliteError::TooLarge { table, limit } => format!(
            "with table `{table}`, the rows exceed the {limit} bytes that the read-only mode keeps in memory: raise \
             --max-size, or run `kvwatch install {file} --table {}`",
            quote(table)
        ),
        SqliteError::TooManyColumns { table, columns } => format!(
            "table `{table}` has {columns} columns, too many for the log: choose some with `kvwatch install {file} \
             --table {} --columns A,B`",
            quote(table)
        ),
        SqliteError::MaybeRenamed { missing, table } => format!(
            "table `{missing}` has chosen columns and is missing, so `{table}` may be its new name: choose the \
             columns with --columns, or give the choice up with `kvwatch remove {file} --table {} --forget-columns`",
            quote(missing)
        ),
        SqliteError::InUse => {
            "a program follows the database, such as `kvwatch tail` or `kvwatch serve`: stop it first".to_owned()
        }
        _ if code(error) == Some(ErrorCode::NotADatabase) => {
            "this is no SQLite database, or an encrypted one: check the path".to_owned()
        }
        _ if has_met_journal(error) => "the journal has an unfinished transaction (if its writer was killed, read a \
             table once with write access, or run `sqlite3 FILE .tables`)"
            .to_owned(),
        _ if is_denied(error) => format!("{error}: check the permissions of the file and its directory"),
        _ if matches!(code(error), Some(ErrorCode::DiskFull | ErrorCode::SystemIoFailure)) => {
            format!("{error}: check the free space on its disk")
        }
        _ => error.to_string(),
    };
    let text = format!("{}: {reason}", path.display());
    match error.is_retryable() {
        true if is_locked(error) => Error::Locked(text),
        true => Error::Unavailable(text),
        // A restore or a migration may create it later.
        false if matches!(error, SqliteError::NoSuchTable { .. }) => Error::Unavailable(text),
        false if is_denied(error) => Error::Refused(text),
        false => Error::Failed(text),
    }
}

#[cfg(test)]
mod tests {
    use kvwatch_sqlite::rusqlite;

    use super::*;

    #[test]
    fn a_journal_is_no_lack_of_permission() {
        let code = ffi::Error::new(ffi::SQLITE_READONLY_ROLLBACK);
        let (doing, source) = ("read", rusqlite::Error::SqliteFailure(code, None));
        let error = SqliteError::Sqlite { doing, source };
        assert!(!is_denied(&error));
        let explained = explain(Path::new("app.db"), &[], &error);
        assert!(matches!(explained, Error::Locked(text) if text.contains("unfinished")));
    }
}
