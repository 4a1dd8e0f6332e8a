//! Replays the log to watchers that start, or fall, behind the history in memory.

use std::sync::Weak;

use bytes::Bytes;
use kvwatch::{Change, PrevValue, Replay, ReplayError, ReplayRequest, Replayed, Revision};
use kvwatch_etcd::StoreError;
use redb::{ReadTransaction, ReadableTable};

use super::current::CurrentDatabase;
use super::tables::versions::{Version, Versions};
use super::tables::{COMPACTED, LOG, STATE, alive, failed, number, verified};
use crate::error::catch;

/// The bytes of events after which watchers get the other changes of a transaction without previous
/// values. A transaction can delete more than fits into memory.
pub(crate) const PREV_BYTES: usize = 64 * 1024 * 1024;

/// The store's log, as the watch engine reads it.
pub(crate) struct ReplayLog {
    /// Weak, so that the file is closed with the store, and not with its last watcher.
    pub(crate) database: Weak<CurrentDatabase>,
}

impl ReplayLog {
    fn begin(&self) -> Result<ReadTransaction, StoreError> {
        let database = self.database.upgrade().ok_or(StoreError::Closed)?;
        database.get().begin_read()
    }
}

impl Replay for ReplayLog {
    fn oldest(&self) -> Revision {
        let compacted = catch(|| compacted(&self.begin()?));
        // A file that cannot be read fails in `read`, with the reason.
        compacted.unwrap_or(0).max(1)
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        // One snapshot of all tables: a concurrent compaction removes nothing from it.
        let read = catch(|| {
            let transaction = self.begin()?;
            let oldest = compacted(&transaction)?;
            if request.from < oldest {
                return Ok(Err(ReplayError::Compacted { oldest }));
            }
            replayed(&transaction, request).map(Ok)
        });
        read.unwrap_or_else(|error| Err(ReplayError::Failed(error.into())))
    }

    /// The log names each key once for a revision.
    fn keeps_every_change(&self) -> bool {
        false
    }
}

fn compacted(transaction: &ReadTransaction) -> Result<Revision, StoreError> {
    number(&transaction.open_table(STATE).map_err(failed)?, COMPACTED)
}

/// The most rows of the log that one step looks at, so that a watcher of a rare key does not hold up
/// the reads of others.
const STEP_ROWS: usize = 16 * 1024;

/// The transactions that the request asks for, less the keys that its selector does not match.
fn replayed(
    transaction: &ReadTransaction,
    request: ReplayRequest<'_>,
) -> Result<Replayed, StoreError> {
    let log = transaction.open_table(LOG).map_err(failed)?;
    let versions = Versions::open(transaction)?;
    let compacted = compacted(transaction)?;
    let mut transactions: Vec<(Revision, Vec<Change>)> = Vec::new();
    let (mut events, mut bytes) = (0, 0);
    let mut upto = request.from;
    let rows = log
        .range((request.from, 0)..=(request.to, u32::MAX))
        .map_err(failed)?;
    for (count, row) in rows.enumerate() {
        let (position, key) = row.map_err(failed)?;
        let revision = position.value().0;
        let is_full =
            events >= request.max_events || bytes >= request.max_bytes || count >= STEP_ROWS;
        if is_full && revision > upto {
            return Ok(Replayed { transactions, upto });
        }
        upto = revision;
        if !request.selector.matches(key.value()) {
            continue;
        }
        let with_prev = request.prev_values && bytes < PREV_BYTES;
        let change = published(&versions, key.value(), revision, with_prev, compacted)?;
        events += 1;
        bytes += held_bytes(&change);
        match transactions.last_mut() {
            Some((last, changes)) if *last == revision => changes.push(change),
            _ => transactions.push((revision, vec![change])),
        }
    }
    Ok(Replayed {
        transactions,
        upto: request.to,
    })
}

/// The bytes of a change's key and values.
fn held_bytes(change: &Change) -> usize {
    let prev = match change.prev_value() {
        PrevValue::Value(prev) => prev.len(),
        PrevValue::Absent | PrevValue::Unavailable => 0,
    };
    change.key().len() + change.value().map_or(0, Bytes::len) + prev
}

/// The change of this key that was published under this revision.
fn published(
    versions: &Versions,
    key: &[u8],
    revision: Revision,
    with_prev: bool,
    compacted: Revision,
) -> Result<Change, StoreError> {
    let own = versions.table.get((key, revision)).map_err(failed)?;
    let own = own.ok_or_else(|| StoreError::damaged("the log names a missing version"))?;
    let record = Bytes::copy_from_slice(verified(key, revision, own.value())?);
    let prev = if with_prev {
        previous(versions, key, &record, revision, compacted)?
    } else {
        PrevValue::Unavailable
    };
    let key = Bytes::copy_from_slice(key);
    let change = if record.is_empty() {
        Change::delete(key)
    } else {
        Change::put(key, record)
    };
    Ok(change.with_prev_value(prev))
}

/// The value of the key before this revision, whose record is `record`.
fn previous(
    versions: &Versions,
    key: &[u8],
    record: &Bytes,
    revision: Revision,
    compacted: Revision,
) -> Result<PrevValue, StoreError> {
    // A compacted version counts as removed, however far the cleaning is.
    let old = versions.newest(key, revision - 1)?;
    let old = old.filter(|_| revision > compacted);
    let old = old.as_ref().map(Version::record).transpose()?;
    Ok(match old.filter(|record| !record.is_empty()) {
        Some(old) => PrevValue::Value(Bytes::copy_from_slice(old)),
        None if creates_key(key, record, revision)? => PrevValue::Absent,
        // A compaction up to this revision removed the previous version.
        None => PrevValue::Unavailable,
    })
}

/// Whether the record is a put of a key that did not exist before this revision.
fn creates_key(key: &[u8], record: &Bytes, revision: Revision) -> Result<bool, StoreError> {
    let kv = alive(key, record.clone())?;
    Ok(kv.is_some_and(|kv| kv.create_revision == revision.cast_signed()))
}

#[cfg(test)]
mod tests {
    use kvwatch::Selector;
    use kvwatch_etcd::wire::etcdserverpb::PutRequest;
    use kvwatch_etcd::{Operation, Store as _};

    use super::*;
    use crate::store::Store;
    use crate::store::options::StoreOptions;

    /// Where the steps of a replay end, and how many changes each has.
    fn steps(store: &Store, last: Revision, selector: &Selector) -> Vec<(Revision, usize)> {
        let transaction = store.database().begin_read().unwrap();
        let mut steps = Vec::new();
        let mut from = 2;
        while from <= last {
            let request = ReplayRequest::new(selector, from, last);
            let step = replayed(&transaction, request).unwrap();
            steps.push((step.upto, step.transactions.len()));
            from = step.upto + 1;
        }
        steps
    }

    #[tokio::test]
    async fn a_step_ends_after_enough_events_or_bytes_or_rows() {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path(), &StoreOptions::default()).unwrap();
        let put = async |bytes: usize| {
            let request = PutRequest {
                key: "key".into(),
                value: vec![7; bytes].into(),
                ..PutRequest::default()
            };
            let put = Operation::put(request).unwrap();
            assert!(store.write(put).await.is_ok());
        };
        for _ in 0..300 {
            put(1).await;
        }
        for _ in 0..3 {
            put(100_000).await;
        }
        // The request asks for previous values, which count, too.
        let all = steps(&store, 304, &Selector::all());
        assert_eq!(all, [(257, 256), (303, 46), (304, 1)]);
        assert_eq!(steps(&store, 304, &Selector::exact("other")), [(304, 0)]);

        let transaction = store.database().begin_write().unwrap();
        let mut log = transaction.open_table(LOG).unwrap();
        let rows = STEP_ROWS as Revision;
        for revision in 305..=305 + rows {
            log.insert((revision, 0), &b"key"[..]).unwrap();
        }
        drop(log);
        transaction.commit().unwrap();
        let rare = steps(&store, 305 + rows, &Selector::exact("other"));
        assert_eq!(rare, [(rows + 1, 0), (305 + rows, 0)]);
    }
}
