//! The application of transactions to the rows in memory.

use std::collections::HashMap;

use bytes::Bytes;
use kvwatch::mirror::Snapshot;
use kvwatch::{Change, PrevValue, Revision};

use super::transaction::{MAX_BYTES, Transaction, Write, exceeds_limit};
use crate::catalog::table::Table;
use crate::error::Error;

/// What each row counts against the limit beside its key and its value, in bytes.
pub(super) const ROW_OVERHEAD: usize = 200;
/// A batch ends with the transaction that brings its filled-in values to this size.
const MAX_FILLED_BYTES: usize = 1 << 20;

pub(super) fn size_of_row(key: &[u8], value: &[u8]) -> usize {
    ROW_OVERHEAD + key.len() + value.len()
}

pub(super) fn too_large(table: &Table, limit: usize) -> Error {
    let table = table.name.to_string();
    Error::TooLarge { table, limit }
}

/// The rows after a batch of transactions, and the revisions that lead there.
pub(super) struct Applied {
    pub(super) rows: Snapshot,
    /// The size of all rows.
    pub(super) bytes: usize,
    pub(super) revisions: Vec<(Revision, Vec<Change>)>,
    /// The size of the unchanged values that were copied. The stream omits them, so its queue cannot count them.
    filled: usize,
}

impl Applied {
    pub(super) fn new(rows: Snapshot, bytes: usize) -> Self {
        Self {
            rows,
            bytes,
            revisions: Vec::new(),
            filled: 0,
        }
    }

    /// Applies transactions until the batch is full.
    pub(super) fn extend(
        &mut self,
        transactions: &mut impl Iterator<Item = Transaction>,
        tables: &[Table],
        limit: usize,
    ) -> Result<(), Error> {
        while self.filled < MAX_FILLED_BYTES
            && let Some(transaction) = transactions.next()
        {
            self.push(transaction, tables, limit)?;
        }
        Ok(())
    }

    pub(super) fn push(
        &mut self,
        mut transaction: Transaction,
        tables: &[Table],
        limit: usize,
    ) -> Result<(), Error> {
        let revision = self.rows.revision() + 1;
        let mut changes = Vec::with_capacity(transaction.writes.len());
        let mut filler = Filler {
            sent: transaction.bytes,
            ..Filler::default()
        };
        // Filling in more than all rows takes repeated updates of large rows, whose versions may be too many to keep.
        let mut rehearse_at = Some(self.bytes.max(MAX_FILLED_BYTES));
        // The table with which the rows have exceeded the limit. A later delete may make them fit again.
        let mut grown = None;
        while let Some(write) = transaction.writes.pop_front() {
            let table = &tables[write.table];
            let first = changes.len();
            self.filled += filler.translate(write, table, &self.rows, &mut changes)?;
            for change in &changes[first..] {
                let size = |value: &Bytes| size_of_row(change.key(), value);
                if let PrevValue::Value(previous) = change.prev_value() {
                    self.bytes -= size(previous);
                }
                self.bytes += change.value().map_or(0, size);
                self.rows.apply(revision, [change]);
            }
            grown = Some(grown.unwrap_or(table)).filter(|_| self.bytes > limit);
            if rehearse_at.take_if(|bytes| filler.kept > *bytes).is_some() {
                filler
                    .clone()
                    .rehearse(transaction.writes.iter(), tables, self.rows.clone())?;
            }
        }
        if let Some(table) = grown {
            return Err(too_large(table, limit));
        }
        if !changes.is_empty() {
            self.revisions.push((revision, changes));
        }
        Ok(())
    }
}

/// Fills in the unchanged values of one transaction, and limits its size.
#[derive(Clone, Default)]
struct Filler {
    /// The transaction's size in the stream.
    sent: usize,
    /// The size of the values that were filled into its changes.
    kept: usize,
    /// For each key, the last update as it was sent, if it has changed nothing. Filling in its repeats would be work
    /// that no limit counts.
    ineffective: HashMap<Bytes, Bytes>,
}

impl Filler {
    /// Like [`translate`], but skips ineffective repeats, and fails above the limit.
    fn translate(
        &mut self,
        write: Write,
        table: &Table,
        rows: &Snapshot,
        changes: &mut Vec<Change>,
    ) -> Result<usize, Error> {
        let update = write
            .new
            .as_ref()
            .filter(|new| !new.gaps.is_empty() && write.old_key.as_ref() == Some(&new.key))
            .map(|new| (new.key.clone(), new.value.clone()));
        if let Some((key, value)) = &update
            && self.ineffective.get(key) == Some(value)
        {
            return Ok(0);
        }
        let first = changes.len();
        let filled = translate(write, table, rows, changes)
            .ok_or_else(|| Error::reloading("a change does not fit the rows in memory"))?;
        if changes.len() > first {
            self.kept += filled;
        } else {
            self.ineffective.extend(update);
        }
        if self.sent + self.kept > MAX_BYTES {
            return Err(exceeds_limit());
        }
        if !self.ineffective.is_empty() {
            for change in &changes[first..] {
                self.ineffective.remove(change.key());
            }
        }
        Ok(filled)
    }

    /// Fails if the remaining writes would, but keeps only the last version of each row.
    fn rehearse<'a>(
        mut self,
        writes: impl Iterator<Item = &'a Write>,
        tables: &[Table],
        mut rows: Snapshot,
    ) -> Result<(), Error> {
        let mut changes = Vec::new();
        for write in writes {
            self.translate(write.clone(), &tables[write.table], &rows, &mut changes)?;
            rows.apply(rows.revision(), &changes);
            changes.clear();
        }
        Ok(())
    }
}

pub(super) fn change(previous: Option<Bytes>, key: Bytes, value: Option<Bytes>) -> Change {
    let change = match value {
        Some(value) => Change::put(key, value),
        None => Change::delete(key),
    };
    change.with_prev_value(previous.map_or(PrevValue::Absent, PrevValue::Value))
}

/// Appends the changes of a write, and returns the size of the values that it has filled in. Returns `None` if the
/// write contradicts the rows.
fn translate(
    write: Write,
    table: &Table,
    rows: &Snapshot,
    changes: &mut Vec<Change>,
) -> Option<usize> {
    let Write {
        old_key, mut new, ..
    } = write;
    let previous = match &old_key {
        Some(key) => Some(rows.get(key)?.clone()),
        None => None,
    };
    let mut filled = 0;
    if let Some(new) = new.as_mut().filter(|new| !new.gaps.is_empty()) {
        let sent = new.value.len();
        new.complete(previous.as_ref()?)?;
        filled = new.value.len() - sent;
    }
    match (old_key, new) {
        (Some(key), Some(new)) if key == new.key => {
            // An update of other columns is no change.
            if !table.is_partial || previous.as_ref() != Some(&new.value) {
                changes.push(change(previous, new.key, Some(new.value)));
            }
        }
        (_, Some(new)) if rows.get(&new.key).is_some() => return None,
        (old_key, new) => {
            changes.extend(old_key.map(|key| change(previous, key, None)));
            changes.extend(new.map(|new| change(None, new.key, Some(new.value))));
        }
    }
    Some(filled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encode::Encoder;
    use crate::follow::blocks::Blocks;
    use crate::pgoutput::Datum;

    /// Applies one batch of five updates that leave 400 kB unchanged, and that each took `bytes` in the stream.
    fn apply_updates(bytes: usize) -> Result<Applied, Error> {
        let tables = [Table::example()];
        let mut encoder = Encoder::new(&tables[0]);
        let text = vec![b'x'; 400_000];
        let mut row = |value| encoder.row(|nth| [Datum::Text(b"1"), value][nth]).unwrap();
        let old = row(Datum::Text(&text));
        let mut applied = Applied::new(Snapshot::at(0), size_of_row(&old.key, &old.value));
        applied.rows.insert(old.key.clone(), old.value);
        let mut updates = (0..5).map(|_| Transaction {
            writes: Blocks::from_iter([Write {
                table: 0,
                old_key: Some(old.key.clone()),
                new: Some(row(Datum::Unchanged)),
            }]),
            bytes,
            ..Transaction::default()
        });
        applied.extend(&mut updates, &tables, applied.bytes)?;
        Ok(applied)
    }

    #[test]
    fn repeated_hidden_updates_are_filled_once() {
        let tables = [Table {
            is_partial: true,
            ..Table::example()
        }];
        let mut encoder = Encoder::new(&tables[0]);
        let mut write = |old_key, value| Write {
            table: 0,
            old_key,
            new: encoder.row(|nth| [Datum::Text(b"k"), value][nth]).ok(),
        };
        let mut writes = vec![write(None, Datum::Text(b"old"))];
        for value in [Datum::Unchanged, Datum::Text(b"newer"), Datum::Unchanged] {
            writes.extend((0..3).map(|_| write(Some("t/k".into()), value)));
        }
        let mut applied = Applied::new(Snapshot::at(0), 0);
        applied
            .push(
                Transaction {
                    writes: Blocks::from_iter(writes),
                    ..Transaction::default()
                },
                &tables,
                1000,
            )
            .unwrap();
        assert_eq!(applied.filled, r#""old""newer""#.len());
        assert_eq!(applied.revisions[0].1.len(), 2);
    }

    #[test]
    fn oversized_transaction_fails_before_its_versions_accumulate() {
        let tables = [Table::example()];
        let mut encoder = Encoder::new(&tables[0]);
        let text = vec![b'x'; 400_000];
        let mut row = |value| encoder.row(|nth| [Datum::Text(b"1"), value][nth]).unwrap();
        let old = row(Datum::Text(&text));
        let update = Write {
            table: 0,
            old_key: Some(old.key.clone()),
            new: Some(row(Datum::Unchanged)),
        };
        for (updates, versions) in [(7, 7), (8, 3)] {
            let mut applied = Applied::new(Snapshot::at(0), size_of_row(&old.key, &old.value));
            applied.rows.insert(old.key.clone(), old.value.clone());
            let transaction = Transaction {
                writes: Blocks::from_iter(vec![update.clone(); updates]),
                bytes: MAX_BYTES - 3_000_000,
                ..Transaction::default()
            };
            let result = applied.push(transaction, &tables, usize::MAX);
            assert_eq!(result.is_ok(), versions == updates);
            assert_eq!(applied.filled / text.len(), versions);
        }
    }

    #[test]
    fn limits_count_rows_after_filling() {
        assert_eq!(apply_updates(100).unwrap().revisions.len(), 3);
        assert!(matches!(
            apply_updates(MAX_BYTES - 100),
            Err(Error::Reloading { .. })
        ));
    }
}
