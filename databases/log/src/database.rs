//! The traits through which a change log uses its database.

use std::error::Error;
use std::ops::ControlFlow;

/// Gets the key and the value of a row, and says whether to go on.
pub type VisitRow<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Reads the rows of a change log, within one transaction of the database.
///
/// A log needs one ordered map from bytes to bytes: a table, a keyspace or a column family of its own.
/// Keys are compared as bytes.
pub trait Rows {
    /// The error of the database.
    type Error;

    /// The value of a key.
    ///
    /// # Errors
    /// If the database cannot be read.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Self::Error>;

    /// Passes the last row to `visit`, if there is one.
    ///
    /// # Errors
    /// If the database cannot be read.
    fn last(&self, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), Self::Error>;

    /// Passes the rows from the key `from` on to `visit`, in order, until it breaks.
    ///
    /// # Errors
    /// If the database cannot be read.
    fn scan(&self, from: &[u8], visit: &mut VisitRow<'_>) -> Result<(), Self::Error>;
}

/// Changes the rows of a change log, within one write transaction of the database.
pub trait RowsMut: Rows {
    /// Inserts a row, or replaces its value.
    ///
    /// # Errors
    /// If the database cannot be written.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Self::Error>;

    /// Removes a row.
    ///
    /// # Errors
    /// If the database cannot be written.
    fn remove(&mut self, key: &[u8]) -> Result<(), Self::Error>;
}

/// An ordered database that holds a [`ChangeLog`](crate::ChangeLog).
///
/// The page on [databases](https://github.com/kvwatch/kvwatch/blob/main/docs/library/databases.md#add-a-database) links to
/// implementations for fjall and RocksDB.
pub trait LogDatabase: Send + Sync + 'static {
    /// The error of the database.
    type Error: Error + Send + Sync + 'static;

    /// Runs `work` on the rows as one read transaction sees them.
    ///
    /// # Errors
    /// If the transaction cannot begin.
    fn read<T>(
        &self,
        work: impl FnOnce(&dyn Rows<Error = Self::Error>) -> T,
    ) -> Result<T, Self::Error>;

    /// Runs `work` in a write transaction, and commits it if the result is `Ok`. It must be on disk when
    /// this returns, and so must all earlier commits.
    ///
    /// # Errors
    /// If the transaction cannot begin or commit.
    fn write<T, E>(
        &self,
        work: impl FnOnce(&mut dyn RowsMut<Error = Self::Error>) -> Result<T, E>,
    ) -> Result<Result<T, E>, Self::Error>;

    /// [`write`](Self::write) for removing old rows, which need not be on disk when this returns. A database that
    /// can commit without waiting for the disk does so here, so that other writers wait less. The default calls
    /// `write`.
    ///
    /// # Errors
    /// If the transaction cannot begin or commit.
    fn write_later<T, E>(
        &self,
        work: impl FnOnce(&mut dyn RowsMut<Error = Self::Error>) -> Result<T, E>,
    ) -> Result<Result<T, E>, Self::Error> {
        self.write(work)
    }

    /// Puts all earlier commits on disk, including [deferred](crate::ChangeLog::commit_deferred) ones. The default
    /// changes one row through [`write`](Self::write).
    ///
    /// Other threads commit meanwhile. Once the database has failed to sync a commit, within any call, this must
    /// not succeed unless that commit is on disk. RocksDB, fjall and redb ensure that.
    ///
    /// # Errors
    /// If the database cannot be written.
    fn sync(&self) -> Result<(), Self::Error> {
        self.write(|log| force_commit(log))?
    }

    /// Whether a read that has failed with this error may succeed later: the database is locked, for example, or
    /// the process has no free file descriptor. Watchers then [wait](kvwatch::ReplayError::Unavailable) instead of
    /// getting a lag. Default: `false`.
    fn is_transient(_error: &Self::Error) -> bool {
        false
    }
}

/// Changes a row, because some databases skip an empty transaction together with its sync.
pub(crate) fn force_commit<E>(log: &mut dyn RowsMut<Error = E>) -> Result<(), E> {
    log.put(b"synced", b"")
}
