//! The positions of subscriptions, in the database of the log.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};

use kvwatch::subscription::Positions;
use kvwatch::{Bookmark, BookmarkError};

use crate::commits::Core;
use crate::database::{LogDatabase, RowsMut};
use crate::rows;
use crate::source::{Closed, Slot};

const PREFIX: &[u8] = b"position/";

fn key(name: &str) -> Vec<u8> {
    [PREFIX, name.as_bytes()].concat()
}

/// The row with the acknowledged part of the transaction after the position.
fn partial_key(name: &str) -> Vec<u8> {
    [b"acknowledged/", name.as_bytes()].concat()
}

/// Stores the position of a subscription in a transaction of the caller, together with what the events up to
/// it have changed. Each event then takes effect exactly once, if the caller receives whole transactions.
///
/// # Errors
/// If the log cannot be written.
pub fn store_position<E>(
    log: &mut dyn RowsMut<Error = E>,
    name: &str,
    position: Bookmark,
) -> Result<(), E> {
    log.remove(&partial_key(name))?;
    log.put(&key(name), position.to_string().as_bytes())
}

/// Replaces each stored position for which `renewed` returns another one.
pub(crate) fn renew<E>(
    log: &mut dyn RowsMut<Error = E>,
    renewed: impl Fn(Bookmark) -> Option<Bookmark>,
) -> Result<(), E> {
    let mut rows = Vec::new();
    log.scan(PREFIX, &mut |key, stored| {
        if !key.starts_with(PREFIX) {
            return ControlFlow::Break(());
        }
        let position = str::from_utf8(stored).ok().and_then(|it| it.parse().ok());
        rows.extend(position.and_then(&renewed).map(|it| (key.to_vec(), it)));
        ControlFlow::Continue(())
    })?;
    let mut rows = rows.into_iter();
    rows.try_for_each(|(key, position)| log.put(&key, position.to_string().as_bytes()))
}

/// Keeps the positions of [subscriptions](kvwatch::Subscription) in the database of a
/// [`ChangeLog`](crate::ChangeLog): from [`ChangeLog::positions`](crate::ChangeLog::positions).
pub struct LogPositions<D> {
    slot: Arc<Slot<D>>,
    /// Weak, because the engine must end with its log.
    core: Weak<Core<D>>,
}

impl<D> LogPositions<D> {
    pub(crate) fn new(core: &Arc<Core<D>>) -> Self {
        Self {
            slot: Arc::clone(&core.slot),
            core: Arc::downgrade(core),
        }
    }
}

impl<D: LogDatabase> LogPositions<D> {
    fn read(&self, key: &[u8]) -> Result<Option<Vec<u8>>, PositionError<D::Error>> {
        let database = self.slot.get().ok_or(PositionError::Closed)?;
        let stored = database.read(|log| log.get(key));
        let stored = stored.and_then(|stored| stored);
        stored.map_err(PositionError::Database)
    }

    fn write(
        &self,
        change: impl FnOnce(&mut dyn RowsMut<Error = D::Error>) -> Result<(), D::Error>,
    ) -> Result<(), PositionError<D::Error>> {
        let count = self.core.upgrade().map(|core| core.commit_count());
        let database = self.slot.get().ok_or(PositionError::Closed)?;
        let stored = database.write(|log| {
            change(log)?;
            Ok(rows::last_revision(log))
        });
        drop(database);
        let core = self.core.upgrade();
        if let (Err(_), Some(core)) = (&stored, &core) {
            core.note_failed_write();
        }
        let stored = stored.and_then(|stored| stored);
        let last = stored.map_err(PositionError::Database)?;
        // The write has also synced the deferred commits before it.
        if let (Ok(last), Some(core), Some(count)) = (last, core, count)
            && let Err(error) = core.publish_synced(last, count)
        {
            tracing::warn!(%error, "deferred commits could not be published");
        }
        Ok(())
    }
}

impl<D: LogDatabase> Positions for LogPositions<D> {
    type Error = PositionError<D::Error>;

    fn load(&mut self, name: &str) -> Result<Option<Bookmark>, Self::Error> {
        let Some(stored) = self.read(&key(name))? else {
            return Ok(None);
        };
        let text = str::from_utf8(&stored).map_err(|_| PositionError::Damaged(BookmarkError))?;
        text.parse().map(Some).map_err(PositionError::Damaged)
    }

    fn store(&mut self, name: &str, position: Bookmark) -> Result<(), Self::Error> {
        self.write(|log| store_position(log, name, position))
    }

    fn store_partial(&mut self, name: &str, partial: &str) -> Result<(), Self::Error> {
        self.write(|log| log.put(&partial_key(name), partial.as_bytes()))
    }

    fn load_partial(&mut self, name: &str) -> Result<Option<String>, Self::Error> {
        // A damaged part only repeats its transaction.
        let stored = self.read(&partial_key(name))?;
        Ok(stored.and_then(|stored| String::from_utf8(stored).ok()))
    }
}

impl<D> Clone for LogPositions<D> {
    fn clone(&self) -> Self {
        Self {
            slot: Arc::clone(&self.slot),
            core: Weak::clone(&self.core),
        }
    }
}

impl<D> fmt::Debug for LogPositions<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogPositions").finish_non_exhaustive()
    }
}

/// The reason for which a position could not be read or written. `E` is the error of the database.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PositionError<E> {
    /// The database could not be read or written.
    #[error("the database could not be read or written")]
    Database(#[source] E),
    /// The stored position is not as it was written.
    #[error("the stored position is damaged: check the disk, and begin the subscription again")]
    Damaged(#[source] BookmarkError),
    /// The watched database was closed.
    #[error("{}", Closed)]
    Closed,
}
