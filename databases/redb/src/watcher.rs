//! The content of a table and then its changes, as the types of the table.

use std::fmt;
use std::task::{Context, Poll, ready};

use kvwatch::receives::{AfterState, Next, ReceiveState};
use kvwatch::{Bookmark, EndReason, Event, Watcher};
use redb::Value;

use crate::content::TableReader;
use crate::key::{WatchKey, stored_key};
use crate::store::StoreError;
use crate::stored::Stored;

/// What a [`TableWatcher`] delivers.
pub enum TableEvent<K, V> {
    /// The whole content of the table, in the order of its keys. It takes the place of everything received
    /// before.
    Content(Vec<(Stored<K>, Stored<V>)>),
    /// A key has a new value.
    Put(Stored<K>, Stored<V>),
    /// A key is gone.
    Removed(Stored<K>),
}

impl<K: Value, V: Value> TableEvent<K, V> {
    /// The keys with their new values, or `None` for a key that is gone. A consumer that keeps a map clears it for
    /// a [`Content`](Self::Content), and applies these in any case.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, TableEvent, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const USERS: TableDefinition<u64, &str> = TableDefinition::new("users");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// # let write = database.begin_write()?;
    /// # write.open_watched_table(USERS)?.insert(1, "Ada")?;
    /// # write.commit()?;
    /// let event = database.watch_table(USERS)?.recv()?;
    /// assert_eq!(Vec::from_iter(event.changes()), [(1, Some("Ada"))]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn changes(&self) -> impl Iterator<Item = (K::SelfType<'_>, Option<V::SelfType<'_>>)> {
        let (rows, one) = match self {
            Self::Content(rows) => (&rows[..], None),
            Self::Put(key, value) => (&[][..], Some((key, Some(value)))),
            Self::Removed(key) => (&[][..], Some((key, None))),
        };
        let rows = rows.iter().map(|(key, value)| (key, Some(value)));
        let changes = rows.chain(one);
        changes.map(|(key, value)| (key.value(), value.map(Stored::value)))
    }
}

impl<K: WatchKey, V: Value> fmt::Debug for TableEvent<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Content(rows) => f.debug_tuple("Content").field(rows).finish(),
            Self::Put(key, value) => f.debug_tuple("Put").field(key).field(value).finish(),
            Self::Removed(key) => f.debug_tuple("Removed").field(key).finish(),
        }
    }
}

/// Delivers the content of a table, and then each change, in order: from
/// [`WatchedDatabase::watch_table`](crate::WatchedDatabase::watch_table).
///
/// No change is missing between the content and the changes, and none is in both.
///
/// - **Lagging:** a slow consumer delays nobody, and catches up from the change log. If that no longer has the
///   next change, the content comes again.
/// - **Dropping** it unregisters its watcher.
/// - **Closing:** after the database is dropped, everything committed is delivered, and then the end. If the table is
///   [unwatched](crate::WriteTransaction::unwatch_table), [`NotWatched`](StoreError::NotWatched) precedes the end.
///
/// Every way to receive blocks while it reads the content, also in a task and beyond a timeout.
/// [`watch_table_after`](crate::WatchedDatabase::watch_table_after) resumes from its [`bookmark`](Self::bookmark).
///
/// ```
/// # use kvwatch_redb::{Options, WatchedDatabase};
/// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
/// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
/// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
/// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
/// use std::collections::BTreeMap;
/// use kvwatch_redb::TableEvent;
///
/// # let write = database.begin_write()?;
/// # write.open_watched_table(SETTINGS)?.insert("port", "80")?;
/// # write.commit()?;
/// let mut watcher = database.watch_table(SETTINGS)?;
/// # drop(database);
/// let mut settings = BTreeMap::new();
/// for event in watcher.iter() {
///     let event = event?;
///     if let TableEvent::Content(_) = event {
///         settings.clear();
///     }
///     for (key, value) in event.changes() {
///         match value {
///             Some(value) => _ = settings.insert(key.to_owned(), value.to_owned()),
///             None => _ = settings.remove(key),
///         }
///     }
/// }
/// assert_eq!(settings["port"], "80");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "dropping it ends the watch"]
pub struct TableWatcher<K, V> {
    changes: AfterState,
    reader: TableReader<K, V>,
    receives: ReceiveState,
}

impl<K: WatchKey, V: Value + 'static> TableWatcher<K, V> {
    pub(crate) fn new(changes: AfterState, reader: TableReader<K, V>) -> Self {
        Self {
            changes,
            reader,
            receives: ReceiveState::default(),
        }
    }

    fn poll_item(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<TableEvent<K, V>, TableWatchError>> {
        match ready!(self.changes.poll(cx)).map_err(TableWatchError::Closed)? {
            Next::State(_) => Poll::Ready(self.read_content()),
            // The content is from before the table was watched, and may lack changes that had no event.
            Next::Change(event) if !self.reader.is_watched() => {
                self.changes.needs_state(0, event.revision());
                Poll::Ready(self.read_content())
            }
            Next::Change(event) => match self.decode(&event) {
                Some(event) => Poll::Ready(Ok(event)),
                None => {
                    cx.waker().wake_by_ref();
                    Poll::Pending
                }
            },
        }
    }

    fn watcher(&mut self) -> Option<&mut Watcher> {
        Some(self.changes.get_mut())
    }

    fn position(&self) -> Bookmark {
        let bookmark = self.changes.bookmark();
        if self.reader.is_watched() {
            bookmark
        } else {
            AfterState::invalid_bookmark(bookmark.epoch)
        }
    }

    fn read_content(&mut self) -> Result<TableEvent<K, V>, TableWatchError> {
        let mut rows = Vec::new();
        let read = self.reader.read_rows(|key, value| {
            rows.push((Stored::of(&key), Stored::of(&value)));
        });
        if let Err(StoreError::NotWatched) = read {
            self.changes.get_ref().closer().close();
        }
        let read = read.inspect_err(|_| self.changes.failed());
        self.changes
            .delivered(read.map_err(TableWatchError::Database)?);
        Ok(TableEvent::Content(rows))
    }

    /// Returns `None` for a key that is not one of this table.
    fn decode(&self, event: &Event) -> Option<TableEvent<K, V>> {
        let key = Stored::new(stored_key::<K>(event.key(), self.reader.prefix())?.into());
        Some(match event.value_bytes() {
            Some(value) => TableEvent::Put(key, Stored::new(value)),
            None => TableEvent::Removed(key),
        })
    }
}

kvwatch::impl_receives!(
    TableWatcher<K, V>, TableEvent<K, V>;
    TableWatchError, TableWatchError, TableWatchError;
    K: WatchKey, V: Value + 'static
);

impl<K, V> fmt::Debug for TableWatcher<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableWatcher")
            .field("changes", &self.changes)
            .finish_non_exhaustive()
    }
}

/// The reason for which a [`TableWatcher`] has no further event.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TableWatchError {
    /// The content of the table could not be read. The next call tries again, unless the watch has ended.
    #[error("the content of the table could not be read")]
    Database(#[source] StoreError),
    /// The watch has ended.
    #[error("the watch has ended: {0}")]
    Closed(EndReason),
    /// `try_recv` found no event.
    #[error("there is no event yet")]
    Empty,
    /// No event came in time.
    #[error("no event came in time")]
    Timeout,
}
