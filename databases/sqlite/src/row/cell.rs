//! Conversions between rusqlite's values and those of the shared encoding.

use kvwatch_rows::encoding::{Cell, CellRef};
use rusqlite::types::{FromSql, Value, ValueRef};

use crate::error::{ReadError, Reason};

pub(super) fn as_value(cell: &Cell) -> ValueRef<'_> {
    match cell {
        Cell::Null => ValueRef::Null,
        Cell::Boolean(truth) => ValueRef::Integer((*truth).into()),
        Cell::Integer(number) => ValueRef::Integer(*number),
        Cell::Real(number) => ValueRef::Real(*number),
        Cell::Text(text) => ValueRef::Text(text),
        Cell::Blob(blob) => ValueRef::Blob(blob),
    }
}

pub(super) fn borrowed(value: ValueRef<'_>) -> CellRef<'_> {
    match value {
        ValueRef::Null => CellRef::Null,
        ValueRef::Integer(number) => CellRef::Integer(number),
        ValueRef::Real(number) => CellRef::Real(number),
        ValueRef::Text(text) => CellRef::Text(text),
        ValueRef::Blob(blob) => CellRef::Blob(blob),
    }
}

pub(super) fn owned(value: Value) -> Cell {
    match value {
        Value::Null => Cell::Null,
        Value::Integer(number) => Cell::Integer(number),
        Value::Real(number) => Cell::Real(number),
        Value::Text(text) => Cell::Text(text.into_bytes()),
        Value::Blob(blob) => Cell::Blob(blob),
    }
}

/// Converts a column, which errors call `name`.
pub(super) fn read<T: FromSql>(
    value: Option<ValueRef<'_>>,
    name: impl Fn() -> String,
) -> Result<T, ReadError> {
    let value = value.ok_or_else(|| ReadError(Reason::Missing(name())))?;
    T::column_result(value).map_err(|error| ReadError(Reason::WrongType(name(), error)))
}
