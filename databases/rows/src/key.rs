//! The key of a row's events: the table and the primary key, readable and without loss.

use std::io::Write as _;

use bytes::Bytes;
use kvwatch::Selector;
use serde::de::DeserializeOwned;

use crate::cell::{Cell, CellRef, write_json};
use crate::decode::decode_cell;
use crate::error::{KeyError, ReadError};

/// The key of a row: its table, and the columns of its primary key.
///
/// Events carry it as bytes, `settings/port` for example. It follows these rules:
///
/// | primary key | key of the event |
/// | --- | --- |
/// | text `port` | `settings/port` |
/// | text `app/port` | `settings/app/port`, so a prefix selects a folder |
/// | integer `7` | `settings/7` |
/// | integer `7` and text `ann` | `members/7,ann` |
/// | text that looks like another type, such as `7` | `settings/'7'` |
/// | real `1.5`, blob, NULL | `settings/1.5`, `settings/x'00FF'`, `settings/NULL` |
///
/// In text, `%` becomes `%25` and `,` becomes `%2C`. In the name of a table, `%` and `/` do so.
/// Everything else stays as it is.
///
/// ```
/// use kvwatch_rows::RowKey;
///
/// let key = RowKey::new("members").column(7).column("ann");
/// assert_eq!(key.to_bytes(), "members/7,ann");
///
/// let key = RowKey::parse(b"members/7,ann")?;
/// assert_eq!(key.table(), "members");
/// assert_eq!((key.get::<i64>(0)?, key.get::<String>(1)?), (7, "ann".to_owned()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct RowKey {
    table: String,
    columns: Vec<Cell>,
}

impl RowKey {
    /// The key of this table without any column. Add them with [`column`](Self::column), in the order of the
    /// primary key.
    #[must_use]
    pub fn new(table: impl Into<String>) -> Self {
        Self {
            table: table.into(),
            columns: Vec::new(),
        }
    }

    /// Adds a column of the primary key. Its type counts: the integer 7 is another key than the text `7`.
    #[must_use]
    pub fn column(mut self, value: impl Into<KeyColumn>) -> Self {
        self.columns.push(value.into().0);
        self
    }

    /// Reads the key of an event.
    ///
    /// # Errors
    /// If the bytes are not the key of a row.
    pub fn parse(key: &[u8]) -> Result<Self, KeyError> {
        let wrong = || KeyError::new(key);
        let slash = key.iter().position(|byte| *byte == b'/');
        let (table, columns) = key.split_at(slash.ok_or_else(wrong)?);
        let table = unescape(table).ok_or_else(wrong)?;
        let columns = columns[1..].split(|byte| *byte == b',').map(parse_column);
        Ok(Self {
            table: String::from_utf8(table).map_err(|_| wrong())?,
            columns: columns.collect::<Option<_>>().ok_or_else(wrong)?,
        })
    }

    /// The key as events carry it.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut key = table_prefix(&self.table);
        for (nth, column) in self.columns.iter().enumerate() {
            if nth > 0 {
                key.push(b',');
            }
            print_column(column.as_value(), &mut key);
        }
        key.into()
    }

    /// Selects the rows whose keys begin with these columns, and have more.
    ///
    /// ```
    /// let own = kvwatch_rows::RowKey::new("todos").column(1).prefix();
    /// assert!(own.matches(b"todos/1,42") && !own.matches(b"todos/10,42"));
    /// ```
    #[must_use]
    pub fn prefix(&self) -> Selector {
        let separator: &[u8] = if self.is_empty() { b"" } else { b"," };
        Selector::prefix([&self.to_bytes(), separator].concat())
    }

    /// The name of the table.
    #[must_use]
    pub fn table(&self) -> &str {
        &self.table
    }

    /// The number of columns.
    #[must_use]
    pub fn len(&self) -> usize {
        self.columns.len()
    }

    /// Whether the key has no column.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.columns.is_empty()
    }

    /// A column of the primary key, counted from 0.
    ///
    /// # Errors
    /// If there is no such column, or if it has another type.
    pub fn get<T: DeserializeOwned>(&self, column: usize) -> Result<T, ReadError> {
        decode_cell(self.columns.get(column), || format!("{column} of the key"))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn cells(&self) -> &[Cell] {
        &self.columns
    }
}

/// A value of a primary key, for [`RowKey::column`]: from a number, text or bytes.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyColumn(#[doc(hidden)] pub Cell);

macro_rules! impl_key_column {
    ($($type:ty => $cell:expr,)+) => {$(
        impl From<$type> for KeyColumn {
            fn from(value: $type) -> Self {
                let cell: fn($type) -> Cell = $cell;
                Self(cell(value))
            }
        }
    )+};
}

impl_key_column! {
    i32 => |value| Cell::Integer(value.into()),
    i64 => Cell::Integer,
    u32 => |value| Cell::Integer(value.into()),
    f64 => Cell::Real,
    &str => |value| Cell::Text(value.into()),
    String => |value| Cell::Text(value.into()),
    &[u8] => |value| Cell::Blob(value.into()),
    Vec<u8> => Cell::Blob,
}

/// Watches this row.
impl From<RowKey> for Selector {
    fn from(key: RowKey) -> Self {
        Self::exact(key.to_bytes())
    }
}

/// Selects every row of a table.
///
/// ```
/// let settings = kvwatch_rows::table("settings");
/// assert!(settings.matches(b"settings/port"));
/// assert!(!settings.matches(b"settings2/port"));
/// ```
#[must_use]
pub fn table(name: &str) -> Selector {
    Selector::prefix(table_prefix(name))
}

/// What the keys of this table begin with.
#[must_use]
pub fn table_prefix(table: &str) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(table.len() + 24);
    escape(table.as_bytes(), b'/', &mut prefix);
    prefix.push(b'/');
    prefix
}

/// Appends a column of a key.
pub fn print_column(value: CellRef<'_>, key: &mut Vec<u8>) {
    match value {
        CellRef::Null => key.extend_from_slice(b"NULL"),
        CellRef::Boolean(truth) => key.push(if truth { b't' } else { b'f' }),
        CellRef::Integer(number) => write_json(number, key),
        CellRef::Real(number) => key.extend_from_slice(format!("{number:?}").as_bytes()),
        CellRef::Text(text) => {
            let start = key.len();
            escape(text, b',', key);
            if !is_plain_text(&key[start..]) {
                key.insert(start, b'\'');
                key.push(b'\'');
            }
        }
        CellRef::Blob(blob) => {
            key.extend_from_slice(b"x'");
            for byte in blob {
                write!(key, "{byte:02X}").expect("a vector takes everything");
            }
            key.push(b'\'');
        }
    }
}

/// Whether [`parse_column`] reads this as text without quotes.
pub(crate) fn is_plain_text(column: &[u8]) -> bool {
    !column.is_empty() && parse_other(column).is_none() && quoted(column).is_none()
}

pub(crate) fn parse_column(column: &[u8]) -> Option<Cell> {
    if let Some(cell) = parse_other(column) {
        return Some(cell);
    }
    unescape(quoted(column).unwrap_or(column)).map(Cell::Text)
}

/// The text between quotes.
fn quoted(column: &[u8]) -> Option<&[u8]> {
    column.strip_prefix(b"'")?.strip_suffix(b"'")
}

/// A value that is not text, written exactly as [`print_column`] does.
fn parse_other(column: &[u8]) -> Option<Cell> {
    let first = *column.first()?;
    if !matches!(first, b'0'..=b'9' | b'-' | b'N' | b'x' | b'i') {
        return None;
    }
    // Dates and uuids are common, and a number has a later hyphen only in its exponent.
    if column
        .windows(2)
        .any(|pair| pair[1] == b'-' && pair[0] != b'e')
    {
        return None;
    }
    let text = str::from_utf8(column).ok()?;
    if text == "NULL" {
        return Some(Cell::Null);
    }
    if let Some(hex) = text.strip_prefix("x'").and_then(|it| it.strip_suffix('\'')) {
        let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'A'..=b'F');
        if hex.len() % 2 == 1 || !hex.bytes().all(is_hex) {
            return None;
        }
        let bytes = (0..hex.len()).step_by(2);
        let blob = bytes.map(|at| u8::from_str_radix(&hex[at..at + 2], 16).ok());
        return blob.collect::<Option<_>>().map(Cell::Blob);
    }
    if let Ok(number) = text.parse::<i64>() {
        return (number.to_string() == text).then_some(Cell::Integer(number));
    }
    let number = text.parse::<f64>().ok().filter(|number| !number.is_nan())?;
    (format!("{number:?}") == text).then_some(Cell::Real(number))
}

fn escape(text: &[u8], separator: u8, out: &mut Vec<u8>) {
    for byte in text {
        if *byte == b'%' || *byte == separator {
            out.extend_from_slice(format!("%{byte:02X}").as_bytes());
        } else {
            out.push(*byte);
        }
    }
}

fn unescape(text: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((byte, after)) = rest.split_first() {
        rest = after;
        if *byte == b'%' {
            let (hex, after) = rest.split_at_checked(2)?;
            out.push(u8::from_str_radix(str::from_utf8(hex).ok()?, 16).ok()?);
            rest = after;
        } else {
            out.push(*byte);
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cell::tests::cell;

    proptest! {
        #[test]
        fn keys_lose_nothing(
            table in "[a-z/%,']{1,4}",
            columns in proptest::collection::vec(cell(), 1..4),
        ) {
            let key = RowKey { table, columns };
            prop_assert_eq!(RowKey::parse(&key.to_bytes()).unwrap(), key);
        }
    }

    #[test]
    fn keeps_text_readable_and_types_apart() {
        let print = |value: Cell| RowKey::new("t").column(KeyColumn(value)).to_bytes();
        let text = |text: &str| print(Cell::Text(text.into()));
        assert_eq!(text("app/port"), "t/app/port");
        assert_eq!(text("2026-12-24"), "t/2026-12-24");
        assert_eq!(text("007"), "t/007");
        assert_eq!(text("Doe, J."), "t/Doe%2C J.");
        for like in ["7", "-7", "1.5", "inf", "NULL", "x'00'", "'a'", ""] {
            assert_eq!(text(like), format!("t/'{like}'"));
        }
        assert_eq!(print(Cell::Integer(i64::MIN)), "t/-9223372036854775808");
        assert_eq!(print(Cell::Real(7.0)), "t/7.0");
        assert_eq!(print(Cell::Blob(vec![0, 255])), "t/x'00FF'");
    }

    #[test]
    fn refuses_other_keys() {
        for other in ["", "settings", "a/%2", "a/%zz", "%/a"] {
            let error = RowKey::parse(other.as_bytes()).unwrap_err();
            assert!(error.to_string().contains("table/key"), "{error}");
        }
    }
}
