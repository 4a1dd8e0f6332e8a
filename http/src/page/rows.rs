//! Keys and values as the page takes them.
//!
//! They are bytes, and JSON has only text: each byte becomes the character with its number. The page orders
//! keys as the store does, tells all of them apart, and decodes only those that it shows.

use serde::Serialize;

use super::columns::{DETAILS, GRID, shorten};

/// The bytes of a value that the page gets for its grid.
const VALUE_BYTES: usize = 512;

/// A key, and its state if it exists.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Row {
    /// The key, the start of its value, the length of the whole value, its revision, and its lease in
    /// hexadecimal, as `etcdctl` prints it. Without a lease it is empty.
    Exists(String, String, usize, u64, String),
    /// Like `Exists`, for a long row of a table: the start of each of its first columns, and at the end the number
    /// of further columns.
    Shortened(String, String, usize, u64, String, usize),
    /// Like `Exists`, for the details of a long row: all columns, and at the end the place and the whole length of
    /// each column whose value is cut.
    Cut(String, String, usize, u64, String, Vec<(usize, usize)>),
    /// The key alone.
    Deleted([String; 1]),
}

impl Row {
    /// A key that exists, with the start of its value. Lease 0 means none.
    #[must_use]
    pub fn put(key: &[u8], value: &[u8], revision: u64, lease: i64) -> Self {
        Self::exists(key, value, VALUE_BYTES, revision, lease)
    }

    /// Like [`put`](Self::put), with as much of the value as the details show.
    #[must_use]
    pub fn details(key: &[u8], value: &[u8], revision: u64, lease: i64) -> Self {
        Self::exists(key, value, DETAILS.bytes, revision, lease)
    }

    fn exists(key: &[u8], value: &[u8], most: usize, revision: u64, lease: i64) -> Self {
        let start = text(first_bytes(value, most));
        Self::Exists(text(key), start, value.len(), revision, lease_id(lease))
    }

    /// Like [`put`](Self::put), for a row of a table.
    #[must_use]
    pub fn columns(key: &[u8], row: &[u8], revision: u64) -> Self {
        if row.len() > VALUE_BYTES
            && let Some(start) = shorten(row, GRID)
        {
            let json = text(start.json.as_bytes());
            return Self::Shortened(
                text(key),
                json,
                row.len(),
                revision,
                String::new(),
                start.omitted,
            );
        }
        Self::put(key, row, revision, 0)
    }

    /// Like [`details`](Self::details), for a row of a table.
    #[must_use]
    pub fn column_details(key: &[u8], row: &[u8], revision: u64) -> Self {
        if row.len() > DETAILS.bytes
            && let Some(start) = shorten(row, DETAILS)
        {
            let json = text(start.json.as_bytes());
            return Self::Cut(
                text(key),
                json,
                row.len(),
                revision,
                String::new(),
                start.cuts,
            );
        }
        Self::details(key, row, revision, 0)
    }

    /// A key that was deleted.
    #[must_use]
    pub fn delete(key: &[u8]) -> Self {
        Self::Deleted([text(key)])
    }
}

fn lease_id(lease: i64) -> String {
    match lease {
        0 => String::new(),
        lease => format!("{lease:016x}"),
    }
}

/// The inverse of [`text`]. Returns `None` if a character stands for no byte.
pub(super) fn bytes(text: &str) -> Option<Vec<u8>> {
    text.chars()
        .map(|character| u8::try_from(character).ok())
        .collect()
}

pub(super) fn text(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// The start of a value for the grid.
pub(super) fn begin(value: &[u8]) -> &[u8] {
    first_bytes(value, VALUE_BYTES)
}

/// The first bytes of a value, without a part of a character at their end.
fn first_bytes(value: &[u8], most: usize) -> &[u8] {
    if value.len() <= most {
        return value;
    }
    let is_start = |end: &usize| value[*end] & 0b1100_0000 != 0b1000_0000;
    let end = (most - 3..=most).rev().find(is_start);
    &value[..end.unwrap_or(most)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(key: &[u8], value: &[u8], lease: i64) -> String {
        serde_json::to_string(&Row::put(key, value, 7, lease)).unwrap()
    }

    #[test]
    fn every_byte_becomes_one_character() {
        assert_eq!(json(b"a", b"\0\xff", 0), r#"["a","\u0000ÿ",2,7,""]"#);
        let lease = json(b"\n", b"", 0x1a2b);
        assert_eq!(lease, r#"["\n","",0,7,"0000000000001a2b"]"#);
    }

    #[test]
    fn long_values_end_between_characters() {
        let value = "ä".repeat(VALUE_BYTES);
        assert_eq!(begin(value.as_bytes()).len(), VALUE_BYTES);
        assert_eq!(begin(format!("a{value}").as_bytes()).len(), VALUE_BYTES - 1);
        assert_eq!(begin(&[0x80; 2 * VALUE_BYTES]).len(), VALUE_BYTES);
    }
}
