//! A row whose columns are decoded only on demand. Deriving reads few columns of each row.

use std::borrow::Cow;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _};
use serde_json::value::RawValue;

use crate::cell::{Cell, cell, write_json};
use crate::error::{Cause, RekeyError};
use crate::key::print_column;

/// A row that borrows its JSON.
#[derive(Debug)]
pub struct RawRow<'a> {
    /// Only errors need it.
    table: &'a str,
    columns: Vec<(Cow<'a, str>, &'a str)>,
}

impl<'a> RawRow<'a> {
    /// Finds the columns of a value.
    pub fn parse(table: &'a str, value: &'a [u8]) -> Result<Self, RekeyError> {
        // The parser's message could quote the row.
        let columns = split(value).ok_or_else(|| Cause::NoRows(table.to_owned()))?;
        Ok(Self { table, columns })
    }

    /// Decodes the column with exactly this name, or else with this name in any case.
    pub fn cell(&self, column: &str) -> Result<Cell, RekeyError> {
        let columns = || self.columns.iter();
        let exact = columns().find(|(name, _)| name == column);
        let similar = || columns().find(|(name, _)| name.eq_ignore_ascii_case(column));
        let (_, json) = exact.or_else(similar).ok_or_else(|| Cause::NoColumn {
            table: self.table.to_owned(),
            column: column.to_owned(),
            found: Vec::from_iter(columns().map(|(name, _)| &**name)).join(", "),
        })?;
        Ok(decode(json).ok_or_else(|| Cause::NoRows(self.table.to_owned()))?)
    }

    /// Builds a key with some columns between the prefix of a table and the primary key.
    pub fn key(
        &self,
        prefix: &[u8],
        leading: &[String],
        primary_key: &[u8],
    ) -> Result<Vec<u8>, RekeyError> {
        let mut key = Vec::with_capacity(64);
        key.extend_from_slice(prefix);
        for column in leading {
            print_column(self.cell(column)?.as_value(), &mut key);
            key.push(b',');
        }
        key.extend_from_slice(primary_key);
        Ok(key)
    }

    /// Encodes the columns that have exactly one of these names.
    #[must_use]
    pub fn encode_only(&self, names: &[String]) -> Vec<u8> {
        let mut out = vec![b'{'];
        for (name, json) in &self.columns {
            if names.iter().all(|shown| shown != name) {
                continue;
            }
            if out.len() > 1 {
                out.push(b',');
            }
            write_json(name, &mut out);
            out.push(b':');
            out.extend_from_slice(json.as_bytes());
        }
        out.push(b'}');
        out
    }
}

fn decode(json: &str) -> Option<Cell> {
    cell(serde_json::from_str(json).ok()?)
}

fn split(value: &[u8]) -> Option<Vec<(Cow<'_, str>, &str)>> {
    let mut json = serde_json::Deserializer::from_str(str::from_utf8(value).ok()?);
    let columns = json.deserialize_map(Columns).ok()?;
    json.end().ok()?;
    let is_cell = |json: &str| !json.starts_with(['[', '{']) || decode(json).is_some();
    columns
        .iter()
        .all(|(_, json)| is_cell(json))
        .then_some(columns)
}

/// A bare `Cow` would never borrow.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

struct Columns;

impl<'a> Visitor<'a> for Columns {
    type Value = Vec<(Cow<'a, str>, &'a str)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut columns = Vec::with_capacity(16);
        while let Some((Name(name), json)) = map.next_entry::<_, &RawValue>()? {
            columns.push((name, json.get()));
        }
        Ok(columns)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cell::write_cell;

    proptest! {
        #[test]
        fn columns_lose_nothing(name in any::<String>(), cell in crate::cell::tests::cell()) {
            let mut value = vec![b'{'];
            write_json(&name, &mut value);
            value.push(b':');
            write_cell(cell.as_value(), &mut value);
            value.push(b'}');
            let row = RawRow::parse("t", &value).unwrap();
            prop_assert_eq!(row.cell(&name).unwrap(), cell);
            prop_assert_eq!(&row.encode_only(&[name]), &value);
        }
    }
}
