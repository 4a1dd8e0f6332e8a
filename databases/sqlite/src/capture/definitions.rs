//! The rows of `sqlite_master`, indexed by name.
//!
//! SQLite has no index on that table, and each watched table adds up to a dozen rows to it. A query per table would make
//! the time of a start grow with the square of the tables.

use std::borrow::Cow;
use std::collections::HashMap;

use rusqlite::types::Type;
use rusqlite::{Connection, Row};

use crate::error::{Doing as _, Error};

/// The objects of one version of a schema. Keys in lower case stand for names that SQLite compares in any case.
#[derive(Debug)]
pub(crate) struct Definitions {
    version: i64,
    /// The tables, views and indexes, which share a namespace, by their names in lower case.
    named: HashMap<String, Definition>,
    /// The triggers of this crate, by their exact names.
    own_triggers: HashMap<String, Definition>,
    /// The application's triggers, by the names of their tables in lower case.
    user_triggers: HashMap<String, Vec<Definition>>,
}

/// One row of `sqlite_master`.
#[derive(Debug)]
pub(crate) struct Definition {
    /// Newer objects have higher numbers.
    pub(crate) rowid: i64,
    pub(crate) kind: Kind,
    pub(crate) name: String,
    /// The table of an index or a trigger.
    pub(crate) table: String,
    /// Empty for the index of a constraint.
    sql: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Table,
    VirtualTable,
    View,
    Index,
    Trigger,
}

impl Definitions {
    pub(crate) fn read(connection: &Connection) -> Result<Self, Error> {
        let read = || {
            // Outside a transaction, the rows may be newer than this version, but never older.
            let mut definitions = Self {
                version: version(connection)?,
                named: HashMap::new(),
                own_triggers: HashMap::new(),
                user_triggers: HashMap::new(),
            };
            let sql = "SELECT rowid, type, ifnull(rootpage, 0), name, tbl_name, ifnull(sql, '') FROM sqlite_master";
            for definition in connection
                .prepare(sql)?
                .query_map([], Definition::from_row)?
            {
                definitions.add(definition?);
            }
            Ok(definitions)
        };
        read().doing("read the schema")
    }

    fn add(&mut self, definition: Definition) {
        let name = definition.name.to_ascii_lowercase();
        if definition.kind != Kind::Trigger {
            self.named.insert(name, definition);
        } else if name.starts_with("kvwatch_") {
            self.own_triggers
                .insert(definition.name.clone(), definition);
        } else {
            let table = definition.table.to_ascii_lowercase();
            self.user_triggers
                .entry(table)
                .or_default()
                .push(definition);
        }
    }

    /// Whether the database still has this version of the schema.
    pub(crate) fn is_current(&self, connection: &Connection) -> Result<bool, Error> {
        Ok(version(connection).doing("read the schema")? == self.version)
    }

    /// Finds a table, a view or an index, whose name may have any case.
    pub(crate) fn get(&self, name: &str) -> Option<&Definition> {
        self.named.get(&name.to_ascii_lowercase())
    }

    /// Like [`get`](Self::get), for one kind of object.
    pub(crate) fn find(&self, kind: Kind, name: &str) -> Option<&Definition> {
        self.get(name).filter(|found| found.kind == kind)
    }

    /// All objects except the triggers of this crate, in no order.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Definition> {
        let triggers = self.user_triggers.values().flatten();
        self.named.values().chain(triggers)
    }

    /// The table that has the triggers which were installed for a watched table. They follow a rename.
    pub(crate) fn table_with_triggers_of(&self, watched: &str) -> Option<&str> {
        let trigger = self
            .own_triggers
            .get(&format!("kvwatch_insert_{watched}"))?;
        Some(&trigger.table)
    }

    /// The tables that have a newer trigger than ours. SQLite runs it first, and `RAISE(IGNORE)` or a failure in it skips
    /// the older ones.
    pub(crate) fn overtaken_tables(&self) -> Vec<String> {
        let is_overtaken = |own: &&Definition| {
            let others = self.user_triggers.get(&own.table.to_ascii_lowercase());
            own.name.strip_prefix("kvwatch_insert_") == Some(&own.table)
                && others
                    .into_iter()
                    .flatten()
                    .any(|other| other.rowid > own.rowid)
        };
        let overtaken = self.own_triggers.values().filter(is_overtaken);
        overtaken.map(|own| own.table.clone()).collect()
    }
}

impl Definition {
    fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        let kind = match &*lossy_text(row, 1)? {
            "table" if row.get::<_, i64>(2)? == 0 => Kind::VirtualTable,
            "table" => Kind::Table,
            "view" => Kind::View,
            "trigger" => Kind::Trigger,
            _ => Kind::Index,
        };
        Ok(Self {
            rowid: row.get(0)?,
            kind,
            name: lossy_text(row, 3)?,
            table: lossy_text(row, 4)?,
            sql: row.get_ref(5)?.as_bytes()?.to_vec(),
        })
    }

    /// The statement, for triggers that quote parts of it. Fails unless it is UTF-8.
    pub(crate) fn sql(&self) -> rusqlite::Result<&str> {
        str::from_utf8(&self.sql)
            .map_err(|error| rusqlite::Error::FromSqlConversionFailure(0, Type::Text, error.into()))
    }

    /// The statement, for a search for keywords.
    pub(crate) fn lossy_sql(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.sql)
    }
}

fn version(connection: &Connection) -> rusqlite::Result<i64> {
    let mut statement = connection.prepare_cached("PRAGMA schema_version")?;
    statement.query_row([], |row| row.get(0))
}

/// Reads a text of the schema. SQLite accepts invalid UTF-8 there, and an unwatched table must not fail the read.
pub(crate) fn lossy_text(row: &Row<'_>, column: usize) -> rusqlite::Result<String> {
    Ok(String::from_utf8_lossy(row.get_ref(column)?.as_bytes()?).into_owned())
}
