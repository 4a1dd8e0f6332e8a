//! The conversion of a claim or a word to the type of a column.

use kvwatch_rows::encoding::Cell;
use kvwatch_rows::schema::Kind;
use serde_json::Value;

/// Converts a value of a token or a request.
pub(crate) fn from_json(value: &Value, kind: Kind) -> Option<Cell> {
    kind.convert(match value {
        Value::Bool(truth) => Cell::Boolean(*truth),
        Value::Number(number) => Cell::Integer(number.as_i64()?),
        Value::String(text) => Cell::Text(text.clone().into()),
        _ => return None,
    })
}

/// The values that a constant matches. A command line has no types, so 7 is both text and an integer.
pub(crate) fn from_word(word: &str, kind: Kind) -> Option<Vec<Cell>> {
    let text = Cell::Text(word.into());
    let mut values = vec![text.clone(), kind.convert(text.clone())?];
    let mut others = vec![Kind::Integer];
    if matches!(kind, Kind::Integer | Kind::Numeric) {
        // Many applications of SQLite declare their booleans as integers.
        others.extend((word.len() > 1).then_some(Kind::Bit));
    }
    for value in others
        .into_iter()
        .filter_map(|kind| kind.convert(text.clone()))
    {
        if !values.contains(&value) {
            values.push(value);
        }
    }
    values.dedup();
    Some(values)
}

/// The way in which an id is written. Two ids of different shapes are never equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Integer,
    IntegerAsText,
    Uuid,
    UpperCaseUuid,
    /// A uuid as SQLAlchemy and Django store it in SQLite.
    HexDigits,
    Blob,
    OtherText,
}

impl Shape {
    /// Classifies a value as keys spell it.
    pub(super) fn from_key(text: &str) -> Self {
        let digits = text.replace('-', "");
        let is_hex = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        match text.len() {
            _ if text
                .parse::<i64>()
                .is_ok_and(|number| number.to_string() == text) =>
            {
                Self::Integer
            }
            _ if text.starts_with("x'") => Self::Blob,
            _ if text.starts_with('\'') && text.trim_matches('\'').parse::<i64>().is_ok() => {
                Self::IntegerAsText
            }
            32 if is_hex => Self::HexDigits,
            36 if is_hex && text.contains(|digit: char| digit.is_ascii_uppercase()) => {
                Self::UpperCaseUuid
            }
            36 if is_hex => Self::Uuid,
            _ => Self::OtherText,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Integer => "an integer",
            Self::IntegerAsText => "an integer as text",
            Self::Uuid => "a uuid in lower case with hyphens",
            Self::UpperCaseUuid => "a uuid in upper case with hyphens",
            Self::HexDigits => "32 hexadecimal digits without hyphens",
            Self::Blob => "a blob",
            Self::OtherText => "other text",
        }
    }
}
