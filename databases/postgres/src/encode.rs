//! The conversion of PostgreSQL's text into keys and values, for both the read and the stream.
//!
//! The text of a type such as `regclass` is the name of another object. Renaming that object changes no row, so it causes
//! no event, and consumers keep the old name.

use std::collections::HashMap;

use bytes::Bytes;
use kvwatch::mirror::pack;
use kvwatch_rows::encoding::{CellRef, RowWriter, print_column, table_prefix, write_cell};
use kvwatch_rows::schema::{Column, Kind};
use serde_json::value::RawValue;

use crate::catalog::table::Table;
use crate::error::Error;
use crate::pgoutput::Datum;

/// The text of a value depends on these settings. `row_security` makes a filtered read fail.
pub(crate) const SETTINGS: [&str; 9] = [
    "search_path = pg_catalog",
    "TimeZone = 'UTC'",
    "DateStyle = 'ISO, MDY'",
    "IntervalStyle = postgres",
    "extra_float_digits = 3",
    "bytea_output = hex",
    "lc_monetary = 'C'",
    "quote_all_identifiers = off",
    "row_security = off",
];

const BOOL: u32 = 16;
const BYTEA: u32 = 17;
const INTEGERS: [u32; 3] = [20, 21, 23];
const FLOATS: [u32; 2] = [700, 701];
const UUID: u32 = 2950;

/// The columns that the table's events carry.
pub(crate) fn published_columns(table: &Table) -> impl Iterator<Item = Column> {
    table
        .columns
        .iter()
        .enumerate()
        .map(|(nth, column)| Column {
            name: column.name.clone(),
            type_name: column.type_name.clone(),
            kind: kind_of(column.kind),
            in_key: table.key.iter().position(|own| *own == nth),
            labels: column.labels.clone(),
            is_primary: table.has_primary_key && table.key.contains(&nth),
            is_unique: column.is_unique,
            element: column.element.map(kind_of),
            foreign_keys: column.foreign_keys.clone(),
        })
}

fn kind_of(oid: u32) -> Kind {
    match oid {
        BOOL => Kind::Boolean,
        UUID => Kind::Uuid,
        _ if INTEGERS.contains(&oid) => Kind::Integer,
        _ if oid == BYTEA || FLOATS.contains(&oid) => Kind::Other,
        _ => Kind::Text,
    }
}

/// A row as its key and value.
#[derive(Clone, Debug)]
pub(crate) struct Encoded {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The offsets in `value` that lack an unchanged column, each with the column's name.
    pub(crate) gaps: Vec<(usize, String)>,
}

#[derive(Debug)]
pub(crate) struct Encoder<'t> {
    table: &'t Table,
    prefix: Vec<u8>,
    writer: RowWriter,
    buffer: Vec<u8>,
}

impl<'t> Encoder<'t> {
    pub(crate) fn new(table: &'t Table) -> Self {
        let names = Vec::from_iter(table.columns.iter().map(|it| it.name.clone()));
        Self {
            table,
            prefix: table_prefix(&table.name.in_keys()),
            writer: RowWriter::new(&names),
            buffer: Vec::new(),
        }
    }

    /// The key alone. `datum` returns the table's nth watched column.
    pub(crate) fn key<'a>(&mut self, datum: impl Fn(usize) -> Datum<'a>) -> Result<Bytes, Error> {
        self.write_key(datum)?;
        Ok(Bytes::copy_from_slice(&self.buffer))
    }

    fn write_key<'a>(&mut self, datum: impl Fn(usize) -> Datum<'a>) -> Result<(), Error> {
        self.buffer.clone_from(&self.prefix);
        for (nth, column) in self.table.key.iter().enumerate() {
            let Datum::Text(text) = datum(*column) else {
                return Err(Error::reloading("a change lacks its key"));
            };
            self.buffer.extend((nth > 0).then_some(b','));
            convert(self.table.columns[*column].kind, text, |cell| {
                print_column(cell, &mut self.buffer);
            })?;
        }
        Ok(())
    }

    pub(crate) fn row<'a>(&mut self, datum: impl Fn(usize) -> Datum<'a>) -> Result<Encoded, Error> {
        self.write_key(&datum)?;
        let (key_length, mut gaps) = (self.buffer.len(), Vec::new());
        self.writer.write(&mut self.buffer, |nth, out| {
            let column = &self.table.columns[nth];
            match datum(nth) {
                Datum::Null => write_cell(CellRef::Null, out),
                Datum::Unchanged => gaps.push((out.len() - key_length, column.name.clone())),
                Datum::Text(text) => convert(column.kind, text, |cell| write_cell(cell, out))?,
            }
            Ok::<_, Error>(())
        })?;
        let (key, value) = pack(&self.buffer[..key_length], &self.buffer[key_length..]);
        self.buffer.clear();
        self.buffer.shrink_to(64 << 10);
        Ok(Encoded { key, value, gaps })
    }
}

impl Encoded {
    /// The size of its allocations.
    pub(crate) fn bytes(&self) -> usize {
        let gaps = self.gaps.iter().map(|gap| size_of_val(gap) + gap.1.len());
        self.key.len() + self.value.len() + gaps.sum::<usize>()
    }

    /// Fills the gaps from the row's previous value.
    pub(crate) fn complete(&mut self, previous: &[u8]) -> Option<()> {
        let previous: HashMap<String, &RawValue> = serde_json::from_slice(previous).ok()?;
        let (mut row, mut copied) = (Vec::new(), 0);
        for (offset, column) in self.gaps.drain(..) {
            row.extend_from_slice(&self.value[copied..offset]);
            row.extend_from_slice(previous.get(&column)?.get().as_bytes());
            copied = offset;
        }
        row.extend_from_slice(&self.value[copied..]);
        (self.key, self.value) = pack(&self.key, &row);
        Some(())
    }
}

/// Returns the oid of a built-in type whose values are no plain text.
pub(crate) fn oid_of_builtin(name: &[u8]) -> Option<u32> {
    match name {
        b"bool" => Some(BOOL),
        b"bytea" => Some(BYTEA),
        b"int2" | b"int4" | b"int8" => Some(INTEGERS[0]),
        b"float4" | b"float8" => Some(FLOATS[0]),
        _ => None,
    }
}

pub(crate) fn convert(
    kind: u32,
    text: &[u8],
    write: impl FnOnce(CellRef<'_>),
) -> Result<(), Error> {
    fn parse<T: std::str::FromStr>(text: &[u8]) -> Result<T, Error> {
        // A type has changed, and the fingerprint has not been checked yet.
        str::from_utf8(text)
            .ok()
            .and_then(|it| it.parse().ok())
            .ok_or_else(Error::schema_changed)
    }
    match kind {
        BOOL => write(CellRef::Boolean(text == b"t")),
        BYTEA => write(CellRef::Blob(
            &from_hex(text).ok_or_else(Error::schema_changed)?,
        )),
        _ if INTEGERS.contains(&kind) => write(CellRef::Integer(parse(text)?)),
        _ if FLOATS.contains(&kind) => write(CellRef::Real(parse(text)?)),
        _ => write(CellRef::Text(text)),
    }
    Ok(())
}

/// Parses the text of a `bytea`.
pub(crate) fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16).map(|it| it as u8);
    let (pairs, _) = text.strip_prefix(b"\\x")?.as_chunks();
    pairs
        .iter()
        .map(|[high, low]| Some(digit(*high)? << 4 | digit(*low)?))
        .collect()
}
