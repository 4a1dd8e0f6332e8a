//! Durable watches for fjall 3.1.11 or newer. Copy this file to add another database.

use std::error::Error;
use std::io;
use std::path::Path;

use fjall::{
    KeyspaceCreateOptions, KvPair, PersistMode, Readable, SingleWriterTxDatabase,
    SingleWriterTxKeyspace, SingleWriterWriteTx,
};
use kvwatch::{Change, Hub, PrevValue, Revision};
use kvwatch_log::{
    Appended, ChangeLog, CommitError, Entry, LogDatabase, Options, Rows, RowsMut, Transaction,
    VisitRow, last_revision,
};

type AnyError = Box<dyn Error + Send + Sync>;
type Committed<T> = Result<T, CommitError<fjall::Error>>;

/// fjall panics on other keys while it holds its lock, and every later write then panics too.
fn check_key(key: &[u8]) -> fjall::Result<()> {
    if (1..=65_535).contains(&key.len()) {
        return Ok(());
    }
    let message = format!("a key must have 1 to 65,535 bytes, not {}", key.len());
    Err(io::Error::new(io::ErrorKind::InvalidInput, message).into())
}

/// Refuses keys that fjall cannot store. Under Raft, call it before you propose an entry that no node could apply.
pub(crate) fn check_keys(changes: &[Change]) -> fjall::Result<()> {
    changes
        .iter()
        .try_for_each(|change| check_key(change.key()))
}

/// The keyspace of the log, as a snapshot or a write transaction sees it.
struct LogRows<'a, T>(T, &'a SingleWriterTxKeyspace);

impl<T: Readable> Rows for LogRows<'_, T> {
    type Error = fjall::Error;

    fn get(&self, key: &[u8]) -> fjall::Result<Option<Vec<u8>>> {
        check_key(key)?; // It can contain the name of a subscription.
        Ok(self.0.get(self.1, key)?.map(|value| value.to_vec()))
    }

    fn last(&self, visit: &mut dyn FnMut(&[u8], &[u8])) -> fjall::Result<()> {
        if let Some(row) = self.0.last_key_value(self.1) {
            let (key, value) = row.into_inner()?;
            visit(&key, &value);
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], visit: &mut VisitRow<'_>) -> fjall::Result<()> {
        for row in self.0.range(self.1, from..) {
            let (key, value) = row.into_inner()?;
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl RowsMut for LogRows<'_, SingleWriterWriteTx<'_>> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> fjall::Result<()> {
        check_key(key)?;
        self.0.insert(self.1, key, value);
        Ok(())
    }

    fn remove(&mut self, key: &[u8]) -> fjall::Result<()> {
        check_key(key)?;
        self.0.remove(self.1, key);
        Ok(())
    }
}

/// A database with two keyspaces: the user's, and the log's.
pub(crate) struct Fjall {
    database: SingleWriterTxDatabase,
    pub(crate) data: SingleWriterTxKeyspace,
    log: SingleWriterTxKeyspace,
}

impl LogDatabase for Fjall {
    type Error = fjall::Error;

    fn read<T>(&self, work: impl FnOnce(&dyn Rows<Error = fjall::Error>) -> T) -> fjall::Result<T> {
        Ok(work(&LogRows(self.database.read_tx(), &self.log)))
    }

    fn write<T, E>(
        &self,
        work: impl FnOnce(&mut dyn RowsMut<Error = fjall::Error>) -> Result<T, E>,
    ) -> fjall::Result<Result<T, E>> {
        let mut rows = LogRows(self.database.write_tx(), &self.log);
        let done = work(&mut rows);
        if done.is_ok() {
            rows.0.durability(Some(PersistMode::SyncAll)).commit()?;
        }
        Ok(done)
    }

    fn sync(&self) -> fjall::Result<()> {
        self.database.persist(PersistMode::SyncAll)?;
        // A sync can succeed after that of a concurrent commit has failed. The next call reports that.
        self.database.persist(PersistMode::Buffer)
    }
}

impl Fjall {
    pub(crate) fn open(path: &Path) -> fjall::Result<Self> {
        let database = SingleWriterTxDatabase::builder(path).open()?;
        Ok(Self {
            data: database.keyspace("data", KeyspaceCreateOptions::default)?,
            log: database.keyspace("kvwatch", KeyspaceCreateOptions::default)?,
            database,
        })
    }

    /// Writes one transaction under the next revision.
    pub(crate) fn commit(
        &self,
        mut entry: Entry<'_>,
        changes: &[Change],
        mode: PersistMode,
    ) -> Committed<Appended> {
        let mut write = self.database.write_tx().durability(Some(mode));
        self.change(&mut write, entry.record(), changes)?;
        self.finish(write, entry)
    }

    /// Writes entries of a Raft log under their indexes, without a sync.
    pub(crate) fn apply(
        &self,
        mut entry: Entry<'_>,
        chunk: &[(Revision, Vec<Change>)],
    ) -> Committed<Appended> {
        let mut write = self.database.write_tx();
        for (index, changes) in chunk {
            // The data and the log commit together, so the data has every entry that the log has.
            if let Some(record) = entry.at(*index)? {
                self.change(&mut write, record, changes)?;
            }
        }
        self.finish(write, entry)
    }

    /// Makes the changes, and records them.
    fn change(
        &self,
        write: &mut SingleWriterWriteTx<'_>,
        record: &mut Transaction,
        changes: &[Change],
    ) -> Committed<()> {
        check_keys(changes).map_err(CommitError::Database)?;
        for change in changes {
            let (key, value) = (&change.key()[..], change.value().map(|value| &value[..]));
            if record.keeps_prev_values() {
                let old = write.get(&self.data, key).map_err(CommitError::Database)?;
                record.push(
                    key,
                    value,
                    old.as_deref().map_or(PrevValue::Absent, PrevValue::Value),
                )?;
            } else {
                record.push(key, value, PrevValue::Unavailable)?;
            }
            match value {
                Some(value) => write.insert(&self.data, key, value),
                None => write.remove(&self.data, key),
            }
        }
        Ok(())
    }

    /// Commits the data together with its record.
    fn finish(&self, write: SingleWriterWriteTx<'_>, entry: Entry<'_>) -> Committed<Appended> {
        let mut rows = LogRows(write, &self.log);
        let appended = entry.append(&mut rows)?;
        rows.0.commit().map_err(CommitError::Database)?;
        Ok(appended)
    }

    /// Reads all rows and their revision, for a mirror or after a lag. They may have commits that are not synced yet:
    /// wait until the hub has reached the revision before you pass them on.
    pub(crate) fn read_all(&self) -> Result<(Revision, Vec<KvPair>), AnyError> {
        // A flush that ends during a commit makes the commit's first rows visible. The writer's lock keeps commits out.
        let writer = self.database.write_tx();
        let snapshot = self.database.read_tx();
        drop(writer);
        let rows = snapshot.iter(&self.data).map(fjall::Guard::into_inner);
        let rows = rows.collect::<fjall::Result<_>>()?;
        Ok((last_revision(&LogRows(snapshot, &self.log))?, rows))
    }
}

/// The type that users see.
pub(crate) struct WatchedFjall(pub(crate) ChangeLog<Fjall>);

impl WatchedFjall {
    pub(crate) fn open(path: &Path, options: Options) -> Result<(Self, Hub), AnyError> {
        let (log, hub) = ChangeLog::open(Fjall::open(path)?, options)?;
        Ok((Self(log), hub))
    }

    /// Commits the changes as one revision. Watchers get them once they are on disk.
    pub(crate) fn commit(&self, changes: &[Change], mode: PersistMode) -> Committed<Revision> {
        let log = &self.0;
        let commit = |entry: Entry<'_>| log.database().commit(entry, changes, mode);
        match mode {
            PersistMode::Buffer => log.commit_deferred(log.begin(), commit),
            _ => log.commit(log.begin(), commit),
        }
    }

    /// A durable commit that shares its sync with other threads.
    pub(crate) fn write(&self, changes: &[Change]) -> Committed<Revision> {
        let revision = self.commit(changes, PersistMode::Buffer)?;
        self.0.sync()?;
        Ok(revision)
    }

    /// Applies a chunk of Raft entries.
    pub(crate) fn apply(&self, chunk: &[(Revision, Vec<Change>)]) -> Committed<Revision> {
        let log = &self.0;
        log.commit_deferred(log.begin(), |entry| log.database().apply(entry, chunk))
    }
}
