//! Watches for fjall. `docs/databases.md` shows this program.

use std::error::Error;
use std::path::Path;

use fjall::{
    KeyspaceCreateOptions, KvPair, PersistMode, Readable, SingleWriterTxDatabase,
    SingleWriterTxKeyspace, SingleWriterWriteTx,
};
use kvwatch::{Change, Hub, PrevValue, Revision};
use kvwatch_log::{
    ChangeLog, CommitError, Entry, LogDatabase, Options, Rows, RowsMut, VisitRow, last_revision,
};

type AnyError = Box<dyn Error + Send + Sync>;

/// The keyspace of the log, as a snapshot or a write transaction sees it.
struct LogRows<'a, T>(T, &'a SingleWriterTxKeyspace);

impl<T: Readable> Rows for LogRows<'_, T> {
    type Error = fjall::Error;

    fn get(&self, key: &[u8]) -> fjall::Result<Option<Vec<u8>>> {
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
        self.0.insert(self.1, key, value);
        Ok(())
    }

    fn remove(&mut self, key: &[u8]) -> fjall::Result<()> {
        self.0.remove(self.1, key);
        Ok(())
    }
}

/// A database with two keyspaces: the user's, and the log's.
pub(crate) struct Fjall {
    database: SingleWriterTxDatabase,
    data: SingleWriterTxKeyspace,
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
        self.database.persist(PersistMode::SyncAll)
    }
}

/// The type that users see.
pub(crate) struct WatchedFjall(pub(crate) ChangeLog<Fjall>);

impl WatchedFjall {
    pub(crate) fn open(path: &Path, options: Options) -> Result<(Self, Hub), AnyError> {
        let database = SingleWriterTxDatabase::builder(path).open()?;
        let fjall = Fjall {
            data: database.keyspace("data", KeyspaceCreateOptions::default)?,
            log: database.keyspace("kvwatch", KeyspaceCreateOptions::default)?,
            database,
        };
        let (log, hub) = ChangeLog::open(fjall, options)?;
        Ok((Self(log), hub))
    }

    /// Commits the changes as one revision. Watchers get them once they are on disk.
    pub(crate) fn commit(
        &self,
        changes: &[Change],
        mode: PersistMode,
    ) -> Result<Revision, CommitError<fjall::Error>> {
        let fjall = self.0.database();
        let mut write = fjall.database.write_tx().durability(Some(mode));
        let mut record = self.0.begin();
        for change in changes {
            let (key, value) = (&change.key()[..], change.value().map(|value| &value[..]));
            let old = write.get(&fjall.data, key).map_err(CommitError::Database)?;
            let prev = old.as_deref().map_or(PrevValue::Absent, PrevValue::Value);
            record.push(key, value, prev)?;
            match value {
                Some(value) => write.insert(&fjall.data, key, value),
                None => write.remove(&fjall.data, key),
            }
        }
        let commit = |entry: Entry<'_>| {
            let mut rows = LogRows(write, &fjall.log);
            let appended = entry.append(&mut rows)?;
            rows.0.commit().map_err(CommitError::Database)?;
            Ok(appended)
        };
        match mode {
            PersistMode::Buffer => self.0.commit_deferred(record, commit),
            _ => self.0.commit(record, commit),
        }
    }
}

impl Fjall {
    /// Reads all rows and their revision, for a mirror or after a lag.
    pub(crate) fn read_all(&self) -> Result<(Revision, Vec<KvPair>), AnyError> {
        let snapshot = self.database.read_tx();
        let rows = snapshot.iter(&self.data).map(fjall::Guard::into_inner);
        let rows = rows.collect::<fjall::Result<_>>()?;
        Ok((last_revision(&LogRows(snapshot, &self.log))?, rows))
    }
}
