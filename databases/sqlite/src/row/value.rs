//! A row as the value of an event: a JSON object from which each column reads as it was stored.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use rusqlite::types::{FromSql, ValueRef};
use serde::de::{self, Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value as Json;

use crate::error::ReadError;
use crate::row::cell::Cell;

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
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    columns: Vec<(String, Cell)>,
}

impl Row {
    /// Reads the value or the previous value of an event.
    ///
    /// # Errors
    /// If the bytes are not a row.
    pub fn parse(value: &[u8]) -> Result<Self, ReadError> {
        serde_json::from_slice(value).map_err(ReadError::not_a_row)
    }

    /// A column by its name, in any case, as SQLite compares names.
    ///
    /// Any type that rusqlite reads will do: `i64`, `String`, `Vec<u8>`, `Option<f64>`,
    /// `rusqlite::types::Value`.
    ///
    /// # Errors
    /// If there is no such column, or if it has another type.
    pub fn get<T: FromSql>(&self, column: &str) -> Result<T, ReadError> {
        let cell = self.cell(column);
        let cell = cell.ok_or_else(|| ReadError::missing(format!("`{column}`")))?;
        cell.read()
            .map_err(|error| ReadError::wrong_type(format!("`{column}`"), error))
    }

    /// A column as SQLite stored it. `None` if there is no such column.
    #[must_use]
    pub fn get_ref(&self, column: &str) -> Option<ValueRef<'_>> {
        self.cell(column).map(Cell::as_value)
    }

    /// The names of the columns, in the order of the table.
    pub fn columns(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|(name, _)| name.as_str())
    }

    fn cell(&self, column: &str) -> Option<&Cell> {
        let mut columns = self.columns.iter();
        let found = columns.find(|(name, _)| name.eq_ignore_ascii_case(column));
        found.map(|(_, cell)| cell)
    }
}

impl<'de> Deserialize<'de> for Row {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Columns;

        impl<'de> Visitor<'de> for Columns {
            type Value = Row;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object with the columns of a row")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Row, A::Error> {
                let mut columns = Vec::new();
                while let Some((name, value)) = map.next_entry::<String, Json>()? {
                    let cell = cell(value);
                    let cell = cell.ok_or_else(|| de::Error::custom(format!("column `{name}`")))?;
                    columns.push((name, cell));
                }
                Ok(Row { columns })
            }
        }

        deserializer.deserialize_map(Columns)
    }
}

/// The value that this JSON stands for in a row.
pub(crate) fn cell(value: Json) -> Option<Cell> {
    Some(match value {
        Json::Null => Cell::Null,
        Json::Number(number) => match number.as_i64() {
            Some(number) => Cell::Integer(number),
            None => Cell::Real(number.as_f64()?),
        },
        Json::String(text) => Cell::Text(text.into_bytes()),
        Json::Object(object) => {
            let (form, Json::String(text)) = object.into_iter().next()? else {
                return None;
            };
            match form.as_str() {
                "blob" => Cell::Blob(BASE64.decode(text).ok()?),
                "text" => Cell::Text(BASE64.decode(text).ok()?),
                "real" => Cell::Real(text.parse().ok()?),
                _ => return None,
            }
        }
        Json::Bool(_) | Json::Array(_) => return None,
    })
}

/// Writes rows of one table.
#[derive(Debug)]
pub(crate) struct RowWriter {
    /// What comes before each column: its name, and the punctuation.
    heads: Vec<Box<[u8]>>,
}

impl RowWriter {
    pub(crate) fn new(columns: &[String]) -> Self {
        let head = |(nth, name): (usize, &String)| {
            let mut head = vec![if nth == 0 { b'{' } else { b',' }];
            write_json(name.as_str(), &mut head);
            head.push(b':');
            head.into_boxed_slice()
        };
        Self {
            heads: columns.iter().enumerate().map(head).collect(),
        }
    }

    /// The value of an event for a row, whose columns `read` returns.
    pub(crate) fn write<'a>(
        &self,
        mut read: impl FnMut(usize) -> rusqlite::Result<ValueRef<'a>>,
    ) -> rusqlite::Result<Bytes> {
        let mut out = Vec::with_capacity(32 * self.heads.len());
        for (nth, head) in self.heads.iter().enumerate() {
            out.extend_from_slice(head);
            write_cell(read(nth)?, &mut out);
        }
        out.push(b'}');
        Ok(out.into())
    }
}

fn write_json(value: impl serde::Serialize, out: &mut Vec<u8>) {
    serde_json::to_writer(out, &value).expect("text and numbers have a JSON form");
}

fn write_cell(value: ValueRef<'_>, out: &mut Vec<u8>) {
    let mut write_object = |form: &str, text: &str| {
        out.extend_from_slice(format!("{{\"{form}\":\"{text}\"}}").as_bytes());
    };
    match value {
        ValueRef::Null => out.extend_from_slice(b"null"),
        ValueRef::Integer(number) => write_json(number, out),
        ValueRef::Real(number) if number.is_finite() => write_json(number, out),
        ValueRef::Real(number) => write_object("real", &number.to_string()),
        ValueRef::Text(text) => match str::from_utf8(text) {
            Ok(text) => write_json(text, out),
            Err(_) => write_object("text", &BASE64.encode(text)),
        },
        ValueRef::Blob(blob) => write_object("blob", &BASE64.encode(blob)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::row::cell::tests::cell;

    proptest! {
        #[test]
        fn rows_lose_nothing(columns in proptest::collection::vec((any::<String>(), cell()), 1..5)) {
            let names: Vec<String> = columns.iter().map(|(name, _)| name.clone()).collect();
            let writer = RowWriter::new(&names);
            let value = writer.write(|nth| Ok(columns[nth].1.as_value())).unwrap();
            prop_assert_eq!(Row::parse(&value).unwrap(), Row { columns });
        }
    }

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
        for other in ["", "80", r#"{"a":[1]}"#, r#"{"a":{"blob":"?"}}"#] {
            assert!(Row::parse(other.as_bytes()).is_err(), "{other}");
        }
    }
}
