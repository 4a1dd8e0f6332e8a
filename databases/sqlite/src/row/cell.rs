//! One value of SQLite, stored as it is.

use rusqlite::types::{FromSql, FromSqlError, Value, ValueRef};

/// A value with the type that SQLite stored it with. Text is bytes here, as SQLite does not check it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Cell {
    Null,
    Integer(i64),
    Real(f64),
    Text(Vec<u8>),
    Blob(Vec<u8>),
}

impl Cell {
    pub(crate) fn as_value(&self) -> ValueRef<'_> {
        match self {
            Self::Null => ValueRef::Null,
            Self::Integer(number) => ValueRef::Integer(*number),
            Self::Real(number) => ValueRef::Real(*number),
            Self::Text(text) => ValueRef::Text(text),
            Self::Blob(blob) => ValueRef::Blob(blob),
        }
    }

    pub(crate) fn read<T: FromSql>(&self) -> Result<T, FromSqlError> {
        T::column_result(self.as_value())
    }
}

impl From<ValueRef<'_>> for Cell {
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(number) => Self::Integer(number),
            ValueRef::Real(number) => Self::Real(number),
            ValueRef::Text(text) => Self::Text(text.to_vec()),
            ValueRef::Blob(blob) => Self::Blob(blob.to_vec()),
        }
    }
}

impl From<Value> for Cell {
    fn from(value: Value) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Integer(number) => Self::Integer(number),
            Value::Real(number) => Self::Real(number),
            Value::Text(text) => Self::Text(text.into_bytes()),
            Value::Blob(blob) => Self::Blob(blob),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::Cell;

    /// Every value that SQLite can store.
    pub(crate) fn cell() -> impl Strategy<Value = Cell> {
        let real = any::<f64>().prop_filter("SQLite stores NULL instead", |it| !it.is_nan());
        prop_oneof![
            Just(Cell::Null),
            any::<i64>().prop_map(Cell::Integer),
            real.prop_map(Cell::Real),
            any::<Vec<u8>>().prop_map(Cell::Blob),
            any::<Vec<u8>>().prop_map(Cell::Text),
            any::<String>().prop_map(|text| Cell::Text(text.into_bytes())),
            // Text that resembles the other forms of a key.
            "[-0-9.e,%'/xNUL]{0,6}".prop_map(|text| Cell::Text(text.into_bytes())),
        ]
    }
}
