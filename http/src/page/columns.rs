//! Shortens a row of a table for the page's grid, value by value, so that a long value hides no later column.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

/// The columns that the grid shows. `MOST` in `columns.js` is the same number.
const COLUMNS: usize = 8;

/// The most bytes of a value's JSON that stay whole.
const WHOLE_BYTES: usize = 160;

/// The characters that stay of a longer value. They fill the widest column, and take at most [`WHOLE_BYTES`] in UTF-8.
const CHARACTERS: usize = 40;

/// The start of a row.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shortened {
    /// An object with the first columns.
    pub(super) json: String,
    /// The number of further columns.
    pub(super) omitted: usize,
}

/// Returns `None` if the value is no JSON object.
pub(super) fn shorten(row: &[u8]) -> Option<Shortened> {
    let mut parser = serde_json::Deserializer::from_slice(row);
    parser.deserialize_map(FirstColumns).ok()
}

struct FirstColumns;

impl<'de> Visitor<'de> for FirstColumns {
    type Value = Shortened;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with the columns of a row")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut row: A) -> Result<Shortened, A::Error> {
        let (mut columns, mut omitted) = (Vec::new(), 0);
        while let Some(name) = row.next_key::<&RawValue>()? {
            if columns.len() < COLUMNS {
                let value: &RawValue = row.next_value()?;
                columns.push(format!("{name}:{}", shorten_value(value.get())));
            } else {
                row.next_value::<IgnoredAny>()?;
                omitted += 1;
            }
        }
        let json = format!("{{{}}}", columns.join(","));
        Ok(Shortened { json, omitted })
    }
}

fn shorten_value(json: &str) -> String {
    if json.len() <= WHOLE_BYTES {
        return json.to_owned();
    }
    // A blob is an object, which the grid shows as its JSON.
    let text = serde_json::from_str::<String>(json).ok();
    let mut characters = text.as_deref().unwrap_or(json).chars();
    let mut start: String = characters.by_ref().take(CHARACTERS).collect();
    if characters.next().is_some() {
        start.push('…');
    }
    Value::from(start).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_hide_no_later_column() {
        let row = |body: String| format!(r#"{{"id":9007199254740993,"body":"{body}","a":null}}"#);
        let shortened = shorten(row(r"ä\n".repeat(500)).as_bytes()).unwrap();
        assert_eq!(shortened.json, row(r"ä\n".repeat(20) + "…"));
        assert_eq!(shortened.omitted, 0);
    }

    #[test]
    fn counts_the_columns_after_the_eighth() {
        let row = |count| format!("{{{}}}", vec![r#""a":1"#; count].join(","));
        let (json, omitted) = (row(8), 4);
        assert_eq!(
            shorten(row(12).as_bytes()),
            Some(Shortened { json, omitted })
        );
        assert_eq!(shorten(b"no row"), None);
    }
}
