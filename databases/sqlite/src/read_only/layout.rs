//! The columns and the key with which the read-only mode reads a table.

use rusqlite::Connection;

use crate::capture::definitions::Definitions;
use crate::capture::schema::{Column, ROWID_NAMES, Table, quote};
use crate::capture::triggers::image;
use crate::error::{Doing as _, Error};
use crate::history::log::Shape;

#[derive(Debug)]
pub(super) struct Layout {
    /// Selects all rows, with the cells that `shape` expects.
    pub(super) query: String,
    pub(super) shape: Shape,
    pub(super) columns: Vec<Column>,
}

impl Layout {
    /// Returns the name of a table as it was created, or the reason why this mode cannot read it.
    pub(super) fn check(
        connection: &Connection,
        definitions: &Definitions,
        name: &str,
    ) -> Result<String, Error> {
        match Table::inspect_any_width(connection, definitions, name, None) {
            Err(Error::NoPrimaryKey { table }) => Self::by_rowid(connection, &table).map(|_| table),
            table => Ok(table?.name),
        }
    }

    /// Returns `None` if the table is missing.
    pub(super) fn inspect(
        connection: &Connection,
        definitions: &Definitions,
        name: &str,
    ) -> Result<Option<Self>, Error> {
        match Table::inspect_any_width(connection, definitions, name, None) {
            Ok(mut table) => {
                // The keys keep their spelling, even if a migration has changed the case of the name.
                name.clone_into(&mut table.name);
                Ok(Some(Self {
                    query: select(&image(&table), name),
                    shape: Shape::of(&table),
                    columns: table.columns,
                }))
            }
            Err(Error::NoPrimaryKey { .. }) => Self::by_rowid(connection, name).map(Some),
            Err(Error::NoSuchTable { .. } | Error::NotATable { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Inspects a table without a key. The read-only mode has no log to replay, so the rowid will do.
    fn by_rowid(connection: &Connection, table: &str) -> Result<Self, Error> {
        let mut columns = Column::all(connection, table).doing("read the columns of a table")?;
        let is_free = |name: &&str| !columns.iter().any(|column| column.is_called(name));
        let Some(rowid) = ROWID_NAMES.into_iter().find(is_free) else {
            let table = table.to_owned();
            return Err(Error::NoPrimaryKey { table });
        };
        // A virtual column may need a function that only the application has.
        columns.retain(|column| {
            connection
                .prepare(&select(&[quote(&column.name)], table))
                .is_ok()
        });
        let names = Vec::from_iter(columns.iter().map(|column| column.name.clone()));
        let mut cells = Vec::from_iter(names.iter().map(|name| quote(name)));
        cells.push(rowid.to_owned());
        Ok(Self {
            query: select(&cells, table),
            shape: Shape::by_rowid(table, &names),
            columns,
        })
    }
}

fn select(cells: &[String], table: &str) -> String {
    format!("SELECT {} FROM {}", cells.join(", "), quote(table))
}
