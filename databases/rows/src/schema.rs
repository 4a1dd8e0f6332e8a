//! The columns of followed tables, as their database declares them. This is not part of the API.

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};

use crate::cell::Cell;

/// The type of a column, as far as comparisons depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// An integer of any width.
    Integer,
    /// Any other type for which SQLite stores the text `7` as an integer, such as DECIMAL or UUID.
    Numeric,
    /// PostgreSQL's boolean.
    Boolean,
    /// SQLite's boolean, which is 0 or 1.
    Bit,
    /// PostgreSQL's uuid, which rows have in lower case.
    Uuid,
    /// Any other type that rows have as text.
    Text,
    /// Reals, blobs, and columns without a type.
    #[default]
    Other,
}

impl Kind {
    /// The value as a column of this kind has it. `None` if it equals no value of such a column.
    ///
    /// Two different users never become one.
    #[must_use]
    pub fn convert(self, value: Cell) -> Option<Cell> {
        match (value, self) {
            (Cell::Text(text), Self::Boolean) => truth(&text).map(Cell::Boolean),
            (Cell::Text(text), Self::Bit) if let Some(truth) = truth(&text) => {
                Some(Cell::Integer(truth.into()))
            }
            (Cell::Text(text), Self::Integer | Self::Numeric)
                if let Some(number) = integer(&text) =>
            {
                Some(Cell::Integer(number))
            }
            (Cell::Text(text), Self::Uuid) => Some(Cell::Text(text.to_ascii_lowercase())),
            (Cell::Boolean(truth), Self::Bit) => Some(Cell::Integer(truth.into())),
            // SQLite stores text and blobs in columns of every type.
            (value @ (Cell::Text(_) | Cell::Blob(_)), _)
            | (value @ Cell::Boolean(_), Self::Boolean)
            | (value @ Cell::Integer(_), Self::Integer | Self::Numeric | Self::Bit | Self::Other) => {
                Some(value)
            }
            _ => None,
        }
    }
}

/// Parses only the one spelling that an integer prints as.
fn integer(text: &[u8]) -> Option<i64> {
    let number: i64 = str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

fn truth(text: &[u8]) -> Option<bool> {
    match &text.to_ascii_lowercase()[..] {
        b"true" | b"t" | b"1" => Some(true),
        b"false" | b"f" | b"0" => Some(false),
        _ => None,
    }
}

/// A column that events carry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Column {
    /// The name in rows.
    pub name: String,
    /// The database's name for the type, in lower case.
    pub type_name: String,
    /// The declared type.
    pub kind: Kind,
    /// Its place in the database's key, from 0, if keys show its value.
    pub in_key: Option<usize>,
    /// The values of an enum. Other types have none.
    pub labels: Vec<String>,
    /// Whether it belongs to a declared primary key, rather than to a unique index that serves as the key.
    pub is_primary: bool,
    /// Whether it is the only column of a primary key, or of a unique index that covers all rows.
    pub is_unique: bool,
    /// The type of the elements, if this is an array of PostgreSQL.
    pub element: Option<Kind>,
    /// The foreign keys that contain it. PostgreSQL's follower notices a new one within about 10 seconds.
    pub foreign_keys: Vec<ForeignKey>,
}

/// A foreign key, as one of its columns sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignKey {
    /// The referenced table, spelled as for [`table`](crate::table). On SQLite, compare it in any case.
    pub table: String,
    /// Each own column with the column that it references, in order.
    pub columns: Vec<(String, String)>,
    /// Whether the column that this column references is unique by itself.
    pub is_unique_alone: bool,
}

/// The columns that a follower has seen last. Clones share them, and reading them causes no query.
#[derive(Clone, Debug, Default)]
pub struct Schema(Arc<RwLock<Tables>>);

#[derive(Debug, Default)]
struct Tables {
    columns: HashMap<String, Arc<[Column]>>,
    generated: HashMap<String, Vec<String>>,
    version: u64,
}

impl Schema {
    /// Replaces the columns of a table. Spell its name as for [`table`](crate::table).
    pub fn set(&self, table: &str, columns: impl IntoIterator<Item = Column>) {
        let columns = columns.into_iter().collect();
        let mut tables = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if tables.columns.get(table) != Some(&columns) {
            tables.columns.insert(table.to_owned(), columns);
            tables.version += 1;
        }
    }

    /// Notes the columns that a table's rows lack because they are generated. They serve only for messages.
    pub fn set_generated(&self, table: &str, columns: Vec<String>) {
        let mut tables = self.0.write().unwrap_or_else(PoisonError::into_inner);
        tables.generated.insert(table.to_owned(), columns);
    }

    /// Those columns, by table.
    #[must_use]
    pub fn generated(&self) -> HashMap<String, Vec<String>> {
        let tables = self.0.read().unwrap_or_else(PoisonError::into_inner);
        tables.generated.clone()
    }

    /// The number of changes so far.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .version
    }

    /// The columns of a table. A table that has gone missing keeps its last ones.
    #[must_use]
    pub fn get(&self, table: &str) -> Option<Arc<[Column]>> {
        let tables = self.0.read().unwrap_or_else(PoisonError::into_inner);
        tables.columns.get(table).cloned()
    }
}
