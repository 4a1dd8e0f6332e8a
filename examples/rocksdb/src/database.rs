//! RocksDB as the database of a change log.

use std::path::Path;

use kvwatch::Revision;
use kvwatch_log::{LogDatabase, ReadError, Rows, RowsMut, VisitRow, last_revision};
use rocksdb::{ColumnFamily, DB, Error, IteratorMode, ReadOptions, WriteBatch, WriteOptions};

/// Every program that opens the database for writing must list this column family.
const LOG: &str = "kvwatch";

/// A key and its value.
pub type Row = (Box<[u8]>, Box<[u8]>);

/// The data in the default column family, and the log in its own.
pub struct Rocks(pub DB);

impl Rocks {
    pub fn open(path: &Path) -> Result<Self, Error> {
        let mut options = rocksdb::Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        // Keep the WAL and `paranoid_checks` on: see docs/library/reference/change-log.md.
        DB::open_cf(&options, path, [LOG]).map(Self)
    }

    /// Reads all rows and their revision, for a mirror or after a lag. They may have commits that are not synced yet:
    /// wait until the hub has reached the revision before you pass them on.
    pub fn read_all(&self) -> Result<(Revision, Vec<Row>), ReadError<Error>> {
        let snapshot = self.0.snapshot();
        let rows: Result<_, _> = snapshot.iterator(IteratorMode::Start).collect();
        let revision = last_revision(&self.rows(Some(&snapshot), WriteBatch::default()))?;
        Ok((revision, rows.map_err(ReadError::Database)?))
    }

    pub(crate) fn rows<'a>(
        &'a self,
        snapshot: Option<&'a rocksdb::Snapshot<'a>>,
        batch: WriteBatch,
    ) -> LogRows<'a> {
        LogRows {
            database: &self.0,
            log: self.0.cf_handle(LOG).expect("`open` creates it"),
            snapshot,
            batch,
        }
    }

    fn write_with<T, E>(
        &self,
        syncs: bool,
        work: impl FnOnce(&mut dyn RowsMut<Error = Error>) -> Result<T, E>,
    ) -> Result<Result<T, E>, Error> {
        let mut rows = self.rows(None, WriteBatch::default());
        let done = work(&mut rows);
        if done.is_ok() {
            rows.commit(syncs)?;
        }
        Ok(done)
    }
}

impl LogDatabase for Rocks {
    type Error = Error;

    fn read<T>(&self, work: impl FnOnce(&dyn Rows<Error = Error>) -> T) -> Result<T, Error> {
        let snapshot = self.0.snapshot();
        Ok(work(&self.rows(Some(&snapshot), WriteBatch::default())))
    }

    fn write<T, E>(
        &self,
        work: impl FnOnce(&mut dyn RowsMut<Error = Error>) -> Result<T, E>,
    ) -> Result<Result<T, E>, Error> {
        self.write_with(true, work)
    }

    fn write_later<T, E>(
        &self,
        work: impl FnOnce(&mut dyn RowsMut<Error = Error>) -> Result<T, E>,
    ) -> Result<Result<T, E>, Error> {
        self.write_with(false, work)
    }

    fn sync(&self) -> Result<(), Error> {
        self.0.flush_wal(true)
    }

    fn is_transient(error: &Error) -> bool {
        use rocksdb::ErrorKind::{Busy, TimedOut, TryAgain};
        matches!(error.kind(), Busy | TimedOut | TryAgain)
    }
}

/// The log's column family. Reads do not see the batch, and the log does not need them to.
pub(crate) struct LogRows<'a> {
    database: &'a DB,
    log: &'a ColumnFamily,
    snapshot: Option<&'a rocksdb::Snapshot<'a>>,
    batch: WriteBatch,
}

impl LogRows<'_> {
    pub(crate) fn commit(self, syncs: bool) -> Result<(), Error> {
        let mut options = WriteOptions::default();
        options.set_sync(syncs);
        self.database.write_opt(self.batch, &options)
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        if let Some(snapshot) = self.snapshot {
            options.set_snapshot(snapshot);
        }
        options
    }
}

impl Rows for LogRows<'_> {
    type Error = Error;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.database.get_cf_opt(self.log, key, &self.options())
    }

    fn last(&self, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), Error> {
        let mut cursor = self.database.raw_iterator_cf_opt(self.log, self.options());
        cursor.seek_to_last();
        if let Some((key, value)) = cursor.item() {
            visit(key, value);
        }
        cursor.status()
    }

    fn scan(&self, from: &[u8], visit: &mut VisitRow<'_>) -> Result<(), Error> {
        let mut cursor = self.database.raw_iterator_cf_opt(self.log, self.options());
        cursor.seek(from);
        while let Some((key, value)) = cursor.item()
            && visit(key, value).is_continue()
        {
            cursor.next();
        }
        cursor.status()
    }
}

impl RowsMut for LogRows<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.batch.put_cf(self.log, key, value);
        Ok(())
    }

    fn remove(&mut self, key: &[u8]) -> Result<(), Error> {
        self.batch.delete_cf(self.log, key);
        Ok(())
    }
}
