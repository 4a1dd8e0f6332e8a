//! Keys and values as the page takes them.
//!
//! They are bytes, and JSON has only text: each byte becomes the character with its number. The page orders
//! keys as the store does, tells all of them apart, and decodes only those that it shows.

use serde::Serialize;

/// The bytes of a value that the page gets.
const VALUE_BYTES: usize = 512;

/// A key, and its state if it exists.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Row {
    /// The key, the start of its value, the length of the whole value, its revision, and its lease in
    /// hexadecimal, as `etcdctl` prints it. Without a lease it is empty.
    Exists(String, String, usize, u64, String),
    /// The key alone.
    Deleted([String; 1]),
}

impl Row {
    /// A key that exists. Lease 0 means none.
    #[must_use]
    pub fn put(key: &[u8], value: &[u8], revision: u64, lease: i64) -> Self {
        let lease = match lease {
            0 => String::new(),
            lease => format!("{lease:016x}"),
        };
        Self::Exists(text(key), text(begin(value)), value.len(), revision, lease)
    }

    /// A key that was deleted.
    #[must_use]
    pub fn delete(key: &[u8]) -> Self {
        Self::Deleted([text(key)])
    }
}

pub(super) fn text(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// The first bytes of a value, without a part of a character at their end.
pub(super) fn begin(value: &[u8]) -> &[u8] {
    if value.len() <= VALUE_BYTES {
        return value;
    }
    let is_start = |end: &usize| value[*end] & 0b1100_0000 != 0b1000_0000;
    let end = (VALUE_BYTES - 3..=VALUE_BYTES).rev().find(is_start);
    &value[..end.unwrap_or(VALUE_BYTES)]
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
