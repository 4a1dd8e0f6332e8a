//! Shortens a row of a table for the page, value by value, so that a long value hides no later column.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde_json::Value;
use serde_json::value::RawValue;

/// How much of a row stays.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    columns: usize,
    /// The most bytes of a value.
    pub(super) bytes: usize,
    /// The most characters that stay of a value whose JSON has more than `bytes`.
    characters: usize,
}

/// For the grid. `MOST` in `columns.js` is the same number of columns, and the characters fill the widest column.
pub(super) const GRID: Limits = Limits {
    columns: 8,
    bytes: 160,
    characters: 40,
};

/// For the details of one key. Megabytes of text would freeze the browser's tab. `details.js` names the size.
pub(super) const DETAILS: Limits = Limits {
    columns: usize::MAX,
    bytes: 64_000,
    characters: usize::MAX,
};

/// The start of a row.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shortened {
    /// An object with the first columns.
    pub(super) json: String,
    /// The number of further columns.
    pub(super) omitted: usize,
    /// The place of each column whose value is cut, and the bytes of its whole JSON.
    pub(super) cuts: Vec<(usize, usize)>,
}

/// Returns `None` if the value is no JSON object.
pub(super) fn shorten(row: &[u8], limits: Limits) -> Option<Shortened> {
    let mut parser = serde_json::Deserializer::from_slice(row);
    parser.deserialize_map(limits).ok()
}

impl<'de> Visitor<'de> for Limits {
    type Value = Shortened;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with the columns of a row")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut row: A) -> Result<Shortened, A::Error> {
        let (mut columns, mut omitted, mut cuts) = (Vec::new(), 0, Vec::new());
        while let Some(name) = row.next_key::<&RawValue>()? {
            if columns.len() < self.columns {
                let value = row.next_value::<&RawValue>()?.get();
                let start = cut(value, self);
                if start.is_some() {
                    cuts.push((columns.len(), value.len()));
                }
                columns.push(format!("{name}:{}", start.as_deref().unwrap_or(value)));
            } else {
                row.next_value::<IgnoredAny>()?;
                omitted += 1;
            }
        }
        let json = format!("{{{}}}", columns.join(","));
        Ok(Shortened {
            json,
            omitted,
            cuts,
        })
    }
}

/// Returns the start of a value as a JSON string, or `None` if the value stays whole.
fn cut(json: &str, limits: Limits) -> Option<String> {
    if json.len() <= limits.bytes {
        return None;
    }
    // A blob is an object, which the page shows as its JSON.
    let text = serde_json::from_str::<String>(json).ok();
    let text = text.as_deref().unwrap_or(json);
    let start = &text[..text.floor_char_boundary(limits.bytes)];
    let start: String = start.chars().take(limits.characters).collect();
    (start.len() < text.len()).then(|| Value::from(start + "…").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_values_hide_no_later_column() {
        let row = |body: String| format!(r#"{{"id":9007199254740993,"body":"{body}","a":null}}"#);
        let shortened = shorten(row(r"ä\n".repeat(500)).as_bytes(), GRID).unwrap();
        assert_eq!(shortened.json, row(r"ä\n".repeat(20) + "…"));
        assert_eq!(shortened.omitted, 0);
    }

    #[test]
    fn counts_the_columns_after_the_eighth() {
        let row = |count| format!("{{{}}}", vec![r#""a":1"#; count].join(","));
        let shortened = shorten(row(12).as_bytes(), GRID).unwrap();
        assert_eq!((shortened.json, shortened.omitted), (row(8), 4));
        assert_eq!(shorten(b"no row", GRID), None);
    }
}
