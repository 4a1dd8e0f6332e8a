//! Rows as SQLite returns them. Copying them takes a fraction of the time of writing their keys and JSON.

use std::hash::Hasher;

use rusqlite::Row;
use rusqlite::types::ValueRef;

/// A chunk takes no further row at this size. Freeing each one after use keeps the copy out of the peak of memory.
const CHUNK_BYTES: usize = 60 << 10;
/// Spare capacity for the last row of a chunk.
const SLACK_BYTES: usize = 4 << 10;
/// The quotes, the colon and the comma that JSON adds to each cell.
const PUNCTUATION_BYTES: usize = 4;

const NULL: u8 = 0;
const INTEGER: u8 = 1;
const REAL: u8 = 2;
const TEXT: u8 = 3;
const BLOB: u8 = 4;

/// Rows of one width. Each cell is its type, then a number or a length in eight bytes, and then its text or blob.
pub(super) struct Cells {
    width: usize,
    chunks: Vec<Vec<u8>>,
}

impl Cells {
    pub(super) fn new(width: usize) -> Self {
        let chunks = vec![Vec::new()];
        Self { width, chunks }
    }

    /// Appends a row. Returns a lower bound for the size of its key and JSON.
    pub(super) fn push(&mut self, row: &Row<'_>) -> rusqlite::Result<usize> {
        let chunk = self.chunks.last_mut().expect("there is always a chunk");
        let mut size = 0;
        for nth in 0..self.width {
            let (kind, number, bytes): (u8, u64, &[u8]) = match row.get_ref(nth)? {
                ValueRef::Null => (NULL, 0, &[]),
                ValueRef::Integer(number) => (INTEGER, number.cast_unsigned(), &[]),
                ValueRef::Real(number) => (REAL, number.to_bits(), &[]),
                ValueRef::Text(text) => (TEXT, text.len() as u64, text),
                ValueRef::Blob(blob) => (BLOB, blob.len() as u64, blob),
            };
            chunk.push(kind);
            chunk.extend_from_slice(&number.to_ne_bytes());
            chunk.extend_from_slice(bytes);
            size += bytes.len() + PUNCTUATION_BYTES;
        }
        if chunk.len() >= CHUNK_BYTES {
            self.chunks
                .push(Vec::with_capacity(CHUNK_BYTES + SLACK_BYTES));
        }
        Ok(size)
    }

    /// The hash of each row, which continues from `seed`.
    pub(super) fn hashes(&self, seed: &(impl Hasher + Clone)) -> Vec<u64> {
        let mut hashes = Vec::new();
        for chunk in &self.chunks {
            let mut rest = chunk.as_slice();
            while !rest.is_empty() {
                let row = rest;
                for _ in 0..self.width {
                    take_cell(&mut rest).expect("a chunk has whole rows");
                }
                let mut hasher = seed.clone();
                hasher.write(&row[..row.len() - rest.len()]);
                hashes.push(hasher.finish());
            }
        }
        hashes
    }

    /// Calls `visit` with each row, until it fails.
    pub(super) fn try_for_each<E>(
        self,
        mut visit: impl FnMut(&[ValueRef<'_>]) -> Result<(), E>,
    ) -> Result<(), E> {
        for chunk in self.chunks {
            let mut rest = chunk.as_slice();
            let mut row = Vec::with_capacity(self.width);
            while let Some(cell) = take_cell(&mut rest) {
                row.push(cell);
                if row.len() == self.width {
                    visit(&row)?;
                    row.clear();
                }
            }
            debug_assert!(row.is_empty() && rest.is_empty(), "a chunk has whole rows");
        }
        Ok(())
    }
}

fn take_cell<'a>(rest: &mut &'a [u8]) -> Option<ValueRef<'a>> {
    let (&[kind, number @ ..], tail) = rest.split_first_chunk::<9>()?;
    let number = u64::from_ne_bytes(number);
    *rest = tail;
    Some(match kind {
        INTEGER => ValueRef::Integer(number.cast_signed()),
        REAL => ValueRef::Real(f64::from_bits(number)),
        TEXT => ValueRef::Text(rest.split_off(..number as usize)?),
        BLOB => ValueRef::Blob(rest.split_off(..number as usize)?),
        _ => ValueRef::Null,
    })
}
