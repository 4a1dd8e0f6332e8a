//! A row as the value of an event: a JSON object from which each column reads as it was stored.

use std::fmt;

use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, MapAccess, Visitor};
use serde_json::Value as Json;

use crate::cell::{Cell, cell, write_json};
use crate::decode::decode_cell;
use crate::error::{ReadError, Reason};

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
/// | a real that is not finite | `{"real":"inf"}`, `{"real":"-inf"}` or `{"real":"nan"}` |
///
/// ```
/// use kvwatch_rows::Row;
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
        serde_json::from_slice(value).map_err(|error| ReadError(Reason::NotARow(error)))
    }

    /// Reads a column as any type that a field of a [decoded](crate::decode()) struct may have. If no column has
    /// exactly this name, case is ignored.
    ///
    /// # Errors
    /// If there is no such column, or if it has another type.
    pub fn get<T: DeserializeOwned>(&self, column: &str) -> Result<T, ReadError> {
        decode_cell(self.find(column), || format!("`{column}`"))
    }

    /// The column with exactly this name, or else with this name in any case.
    fn find(&self, column: &str) -> Option<&Cell> {
        let exact = self.columns.iter().find(|(name, _)| name == column);
        exact.map(|(_, cell)| cell).or_else(|| self.cell(column))
    }

    /// The names of the columns, in the order of the table.
    pub fn columns(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|(name, _)| name.as_str())
    }

    /// The first column with this name, in any case.
    #[doc(hidden)]
    #[must_use]
    pub fn cell(&self, column: &str) -> Option<&Cell> {
        let mut columns = self.columns.iter();
        let found = columns.find(|(name, _)| name.eq_ignore_ascii_case(column));
        found.map(|(_, cell)| cell)
    }

    /// Deserializes a row, and refuses the values that `can_store` rejects.
    #[doc(hidden)]
    pub fn deserialize_if<'de, D: Deserializer<'de>>(
        deserializer: D,
        can_store: fn(&Cell) -> bool,
    ) -> Result<Self, D::Error> {
        struct Columns(fn(&Cell) -> bool);

        impl<'de> Visitor<'de> for Columns {
            type Value = Row;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object with the columns of a row")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Row, A::Error> {
                let mut columns = Vec::new();
                while let Some((name, value)) = map.next_entry::<String, Json>()? {
                    let cell = cell(value).filter(self.0);
                    let cell = cell.ok_or_else(|| de::Error::custom(format!("column `{name}`")))?;
                    columns.push((name, cell));
                }
                Ok(Row { columns })
            }
        }

        deserializer.deserialize_map(Columns(can_store))
    }
}

impl<'de> Deserialize<'de> for Row {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::deserialize_if(deserializer, |_| true)
    }
}

/// Writes rows of one table.
#[derive(Debug)]
pub struct RowWriter {
    /// What comes before each column: its name, and the punctuation.
    heads: Vec<Box<[u8]>>,
}

impl RowWriter {
    /// Prepares for rows with these columns.
    #[must_use]
    pub fn new(columns: &[String]) -> Self {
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

    /// The number of columns.
    #[must_use]
    pub fn columns(&self) -> usize {
        self.heads.len()
    }

    /// Appends the value of an event. `write_column` appends the JSON of each column.
    pub fn write<E>(
        &self,
        out: &mut Vec<u8>,
        mut write_column: impl FnMut(usize, &mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        for (nth, head) in self.heads.iter().enumerate() {
            out.extend_from_slice(head);
            write_column(nth, out)?;
        }
        out.push(b'}');
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cell::tests::cell;
    use crate::cell::write_cell;

    proptest! {
        #[test]
        fn rows_lose_nothing(columns in proptest::collection::vec((any::<String>(), cell()), 1..5)) {
            let names: Vec<String> = columns.iter().map(|(name, _)| name.clone()).collect();
            let writer = RowWriter::new(&names);
            let mut value = Vec::new();
            let written = writer.write(&mut value, |nth, out| {
                write_cell(columns[nth].1.as_value(), out);
                Ok::<_, ()>(())
            });
            written.unwrap();
            prop_assert_eq!(Row::parse(&value).unwrap(), Row { columns });
        }
    }

    #[test]
    fn reads_booleans_nan_and_names_differing_in_case() {
        let row = Row::parse(br#"{"A":true,"a":{"real":"nan"}}"#).unwrap();
        assert!(row.get::<bool>("A").unwrap());
        assert!(row.get::<f64>("a").unwrap().is_nan());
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
