//! The record of when columns were chosen, so that a column that was left out never comes back by accident.
//!
//! The log's record hides the column in the rows that were logged earlier. A copy beside the database outlasts the
//! restore of an older backup.

use std::collections::BTreeMap;

use rusqlite::Connection;

use crate::ends::Ends;
use crate::settings::{Choice, Settings};
use crate::state::{self, Position};

const NAME: &str = "choices";

/// A random id, the last row of the log before the choice, and the columns under their names at that time.
type Record = (i64, i64, Vec<String>);

/// The last choice of each table, by its name in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Choices(BTreeMap<String, Record>);

impl Choices {
    /// Reads the records of a database, or of the file beside it.
    pub(crate) fn load(connection: &Connection) -> rusqlite::Result<Self> {
        Ok(Self(state::get_json(connection, NAME)?.unwrap_or_default()))
    }

    pub(crate) fn store(&self, connection: &Connection) -> rusqlite::Result<()> {
        match Self::load(connection)? == *self {
            true => Ok(()),
            false => state::set_json(connection, NAME, &self.0),
        }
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

pub(crate) fn contains(columns: &[String], column: &str) -> bool {
    columns.iter().any(|it| it.eq_ignore_ascii_case(column))
}

/// Leaves out the columns that a restore has brought back, except in the tables that `is_requested` names. Records
/// each choice that differs from the `known` one. The caller has begun a write transaction.
pub(crate) fn settle(
    log: &Connection,
    ends: &Ends,
    known: &Settings,
    settings: &mut Settings,
    is_requested: impl Fn(&str) -> bool,
) -> rusqlite::Result<()> {
    let (mut own, beside) = (Choices::load(log)?, Choices::load(ends.connection())?);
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
            let id = log.query_row("SELECT random()", [], |row| row.get(0))?;
            let record = (id, Position::read(log)?.last, columns.clone());
            own.0.insert(name, record);
        }
    }
    own.store(log)
}

/// Copies the settled choices beside the database. Call it before the commit of the log, so that neither a crash nor
/// another start finds an older choice there.
pub(crate) fn copy(
    log: &Connection,
    ends: &Ends,
    settings: &Settings,
    is_requested: impl Fn(&str) -> bool,
) -> rusqlite::Result<()> {
    let (mut own, mut beside) = (Choices::load(log)?, Choices::load(ends.connection())?);
    own.0.retain(|table, _| settings.find(table).is_some());
    beside.0.retain(|table, _| !is_requested(table));
    beside.0.extend(own.0);
    ends.write(|| beside.store(ends.connection()))
}
