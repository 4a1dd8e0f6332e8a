//! A row as the value of an event: a JSON object from which each column reads as it was stored.

use std::fmt;

use kvwatch_rows::encoding::{self, Cell, write_cell};
use rusqlite::types::{FromSql, ValueRef};
use serde::de::{Deserialize, Deserializer};

use crate::error::{ReadError, Reason};
use crate::row::cell;

/// A row of a table, from the value of an event.
///
/// The value is a JSON object, so a browser or `serde_json` can read it too:
/// `{"name":"port","value":80}`. Integers have all their digits. JSON has no form for these values, so they
/// are objects:
///
/// | value | JSON |
/// | --- | --- |
/// | a blob | `{"blob":"AP8="}`, in base64 |
/// | text that is not UTF-8 | `{"text":"/w=="}`, in base64 |
/// | an infinite real | `{"real":"inf"}` or `{"real":"-inf"}` |
///
/// ```
/// use kvwatch_sqlite::Row;
///
/// let row = Row::parse(br#"{"name":"port","value":9007199254740993,"note":null}"#)?;
/// assert_eq!(row.get::<i64>("value")?, 9_007_199_254_740_993);
/// assert_eq!(row.get::<Option<String>>("note")?, None);
/// assert_eq!(row.columns().collect::<Vec<_>>(), ["name", "value", "note"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq)]
pub struct Row(kvwatch_rows::Row);

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Row {
    /// Reads the value or the previous value of an event.
    ///
    /// # Errors
    /// If the bytes are not a row.
    pub fn parse(value: &[u8]) -> Result<Self, ReadError> {
        serde_json::from_slice(value).map_err(|error| ReadError(Reason::NotARow(error)))
    }

    /// A column by its name, in any case, as SQLite compares names.
    ///
    /// Any type that rusqlite reads will do: `i64`, `String`, `Vec<u8>`, `Option<f64>`,
    /// `rusqlite::types::Value`.
    ///
    /// # Errors
    /// If there is no such column, or if it has another type.
    pub fn get<T: FromSql>(&self, column: &str) -> Result<T, ReadError> {
        cell::read(self.get_ref(column), || format!("`{column}`"))
    }

    /// A column as SQLite stored it. `None` if there is no such column.
    #[must_use]
    pub fn get_ref(&self, column: &str) -> Option<ValueRef<'_>> {
        self.0.cell(column).map(cell::as_value)
    }

    /// The names of the columns, in the order of the table.
    pub fn columns(&self) -> impl Iterator<Item = &str> {
        self.0.columns()
    }
}

impl<'de> Deserialize<'de> for Row {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let can_store = |cell: &Cell| !matches!(cell, Cell::Boolean(_));
        kvwatch_rows::Row::deserialize_if(deserializer, can_store).map(Self)
    }
}

/// Writes rows of one table.
#[derive(Debug)]
pub(crate) struct RowWriter(encoding::RowWriter);

impl RowWriter {
    pub(crate) fn new(columns: &[String]) -> Self {
        Self(encoding::RowWriter::new(columns))
    }

    /// The value of an event for a row, whose columns `read` returns.
    pub(crate) fn write<'a>(
        &self,
        mut read: impl FnMut(usize) -> rusqlite::Result<ValueRef<'a>>,
    ) -> rusqlite::Result<Vec<u8>> {
        let mut out = Vec::with_capacity(32 * self.0.columns());
        self.0.write(&mut out, |nth, out| {
            read(nth).map(|value| write_cell(cell::borrowed(value), out))
        })?;
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_what_cannot_be_read() {
        let row = Row::parse(br#"{"Port":"eighty"}"#).unwrap();
        assert_eq!(row.get::<String>("port").unwrap(), "eighty");
        let error = row.get::<i64>("port").unwrap_err();
        assert!(error.to_string().contains("`port`"), "{error}");
        assert!(
            row.get::<i64>("host")
                .unwrap_err()
                .to_string()
                .contains("`host`")
        );
        for other in [
            "",
            "80",
            r#"{"a":true}"#,
            r#"{"a":[1]}"#,
            r#"{"a":{"blob":"?"}}"#,
        ] {
            assert!(Row::parse(other.as_bytes()).is_err(), "{other}");
        }
    }
}
