//! The database, as everything that reads the log shares it.

use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use parking_lot::{RwLock, RwLockReadGuard};

use crate::database::{LogDatabase, Rows};
use crate::error::ReadError;
use crate::rows;

/// The database, until it is closed.
pub(crate) struct Slot<D> {
    database: RwLock<Option<D>>,
    /// The newest epoch of the log when this process started, if the database is shared.
    pub(crate) shared_epoch: OnceLock<u64>,
}

impl<D: LogDatabase> Slot<D> {
    pub(crate) fn new(database: D) -> Arc<Self> {
        Arc::new(Self {
            database: RwLock::new(Some(database)),
            shared_epoch: OnceLock::new(),
        })
    }

    /// Keeps the database open until the result is dropped. Until then, the thread must not call this again: it
    /// would wait for a thread that closes the database, which waits for it.
    pub(crate) fn get(&self) -> Option<impl Deref<Target = D> + '_> {
        RwLockReadGuard::try_map(self.database.read(), Option::as_ref).ok()
    }

    /// Waits for reads under way, and takes the database out.
    pub(crate) fn close(&self) -> Option<D> {
        self.database.write().take()
    }

    /// Whether another process has begun a new epoch. Revisions in the log have another meaning then.
    pub(crate) fn has_other_epoch(
        &self,
        log: &dyn Rows<Error = D::Error>,
    ) -> Result<bool, ReadError<D::Error>> {
        match self.shared_epoch.get() {
            Some(&own) => Ok(rows::epoch(log)? != Some(own)),
            None => Ok(false),
        }
    }

    /// Reads the log, unless the database is closed.
    pub(crate) fn read<T>(
        &self,
        work: impl FnOnce(&dyn Rows<Error = D::Error>) -> Result<T, ReadError<D::Error>>,
    ) -> Option<Result<T, ReadError<D::Error>>> {
        let database = self.get()?;
        let read = database.read(work).map_err(ReadError::Database);
        Some(read.and_then(|read| read))
    }
}

/// A database that is watched, for a reader that may outlive the [`ChangeLog`](crate::ChangeLog): from
/// [`ChangeLog::handle`](crate::ChangeLog::handle).
pub struct Handle<D>(pub(crate) Arc<Slot<D>>);

impl<D: LogDatabase> Handle<D> {
    /// The database, unless it was taken out of its log. Drop the result soon, and before the next call:
    /// [`ChangeLog::into_database`](crate::ChangeLog::into_database) waits for it.
    #[must_use]
    pub fn get(&self) -> Option<impl Deref<Target = D> + '_> {
        self.0.get()
    }
}

impl<D> Clone for Handle<D> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<D> fmt::Debug for Handle<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").finish_non_exhaustive()
    }
}

/// The watched database was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the watched database was closed: open it again, and go on from a bookmark")]
pub(crate) struct Closed;
