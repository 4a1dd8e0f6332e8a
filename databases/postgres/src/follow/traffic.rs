//! The part of the stream that can outgrow the tables: updates, deletes, and the inserts of rows that are gone again.
//!
//! Other inserts do not count, because they add as much to a read of the tables as to the stream.

use std::collections::BTreeMap;
use std::mem;

/// The headers around a message's content.
const ENVELOPE_BYTES: usize = 31;

/// Counts changes as they arrive, committed or not.
#[derive(Default)]
pub(super) struct Traffic {
    /// The inserts that do not count yet, by table.
    inserts: BTreeMap<usize, Inserts>,
    churn_bytes: usize,
}

#[derive(Default)]
struct Inserts {
    rows: usize,
    bytes: usize,
}

impl Traffic {
    /// Counts an insert, update or delete with this much content.
    pub(super) fn count_write(&mut self, table: usize, kind: u8, bytes: usize) {
        let inserts = self.inserts.entry(table).or_default();
        if kind == b'I' {
            inserts.rows = inserts.rows.saturating_add(1);
            inserts.bytes = inserts.bytes.saturating_add(ENVELOPE_BYTES + bytes);
            return;
        }
        self.churn_bytes += ENVELOPE_BYTES + bytes;
        // A delete has only the key, so it stands for an insert of average size.
        if kind == b'D' && inserts.rows > 0 {
            let average = inserts.bytes / inserts.rows;
            inserts.rows -= 1;
            inserts.bytes -= average;
            self.churn_bytes += average;
        }
    }

    pub(super) fn count_truncation(&mut self, table: usize) {
        let inserts = self.inserts.remove(&table).unwrap_or_default();
        self.churn_bytes += inserts.bytes;
    }

    /// Returns the bytes that were counted since the last call.
    pub(super) fn take_churn(&mut self) -> usize {
        mem::take(&mut self.churn_bytes)
    }
}
