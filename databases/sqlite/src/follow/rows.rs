//! The rows of a table, and then each change of them, as values of a Rust type.

use std::error::Error as StdError;
use std::fmt;
use std::marker::PhantomData;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kvwatch::receives::{AfterState, Next, ReceiveState};
use kvwatch::{Bookmark, EndReason, EventRef, Hub, WatchOptions, Watcher};
use serde::de::DeserializeOwned;

use crate::error::{Error, ReadError, Reason};
use crate::follow::reader::TableReader;
use crate::row::key::{RowKey, table};

/// An item of a [`TableWatcher`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum RowEvent<T> {
    /// All rows of the table. They take the place of everything received before.
    State(Vec<(RowKey, T)>),
    /// The row was inserted or updated.
    Put(RowKey, T),
    /// The row was deleted, or got another key.
    Delete(RowKey),
}

/// The rows of a table, and then each change of them: from [`Driver::watch_table`](crate::Driver::watch_table).
///
/// `T` is [`Row`](crate::Row), or a struct of yours whose fields are columns. No change is missing between the
/// rows and the changes, and none is in both. If changes were missed since, all rows come anew.
///
/// Every way to receive blocks while it reads the table, also in a task and beyond a timeout.
/// [`watch_table_after`](crate::Driver::watch_table_after) resumes from its [`bookmark`](Self::bookmark).
///
/// ```
/// use kvwatch_sqlite::{RowEvent, Watched};
///
/// #[derive(Debug, PartialEq, serde::Deserialize)]
/// struct Setting {
///     name: String,
///     value: Option<i64>,
/// }
///
/// # let folder = tempfile::tempdir()?;
/// # let path = folder.path().join("app.db");
/// # let writer = rusqlite::Connection::open(&path)?;
/// # writer.execute_batch("CREATE TABLE settings(name TEXT PRIMARY KEY, value);
/// #     INSERT INTO settings VALUES('port', 80)")?;
/// let (_hub, driver) = Watched::open(&path)?.table("settings")?.spawn()?;
/// let mut settings = driver.watch_table::<Setting>("settings")?;
/// let RowEvent::State(rows) = settings.recv()? else { panic!() };
/// assert_eq!(rows[0].1, Setting { name: "port".to_owned(), value: Some(80) });
///
/// writer.execute("UPDATE settings SET value = 8080", [])?;
/// let RowEvent::Put(_, port) = settings.recv()? else { panic!() };
/// assert_eq!(port.value, Some(8080));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "it delivers nothing unless it is received from"]
pub struct TableWatcher<T> {
    changes: AfterState,
    reader: TableReader,
    receives: ReceiveState,
    rows: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> TableWatcher<T> {
    /// Starts after the bookmark if the hub accepts it, and otherwise with all rows.
    pub(crate) fn new(
        hub: &Hub,
        reader: TableReader,
        name: &str,
        after: Option<Bookmark>,
    ) -> Result<Self, Error> {
        let (name, since) = reader.find(name)?;
        let (selector, after) = (table(&name), after.filter(|it| it.revision >= since));
        let resume = |after| hub.watch_with(&selector, WatchOptions::new().after(after));
        let changes = match after.map(resume) {
            Some(Ok(watcher)) => AfterState::resuming(watcher),
            _ => AfterState::new(hub.watch(selector)?),
        };
        Ok(Self {
            changes,
            reader,
            receives: ReceiveState::default(),
            rows: PhantomData,
        })
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<RowEvent<T>, RowsError>> {
        let next = ready!(self.changes.poll(cx)).map_err(RowsError::Closed)?;
        Poll::Ready(match next {
            Next::State(_) => self.read(),
            Next::Change(event) => decode(event.as_ref()),
        })
    }

    fn watcher(&mut self) -> Option<&mut Watcher> {
        Some(self.changes.get_mut())
    }

    fn position(&self) -> Bookmark {
        self.changes.bookmark()
    }

    fn read(&mut self) -> Result<RowEvent<T>, RowsError> {
        let content = self
            .reader
            .read_rows(self.changes.get_ref().selector(), false);
        let content = content.inspect_err(|_| self.changes.failed())?;
        let revision = content.revision.unsigned_abs();
        let row = |(key, value): (Bytes, Bytes)| Ok((parse_key(&key)?, parse(&key, &value)?));
        let rows: Result<_, RowsError> = content.rows.into_iter().map(row).collect();
        match rows {
            Ok(_) => self.changes.delivered(revision),
            // Reading again would fail again, but later changes may be decoded.
            Err(_) => self.changes.skipped(revision),
        }
        rows.map(RowEvent::State)
    }
}

kvwatch::impl_receives!(
    TableWatcher<T>, RowEvent<T>; RowsError, RowsError, RowsError; T: DeserializeOwned
);

/// A [`TableWatcher`] that is also an iterator: from [`Driver::rows`](crate::Driver::rows).
///
/// `Iterator` and `StreamExt` both have a method `next`. In a task, call [`recv_async`](Self::recv_async), or use
/// a `TableWatcher`.
#[must_use = "it delivers nothing unless it is received from"]
pub struct Rows<T> {
    watcher: TableWatcher<T>,
    receives: ReceiveState,
}

impl<T: DeserializeOwned> Rows<T> {
    pub(crate) fn new(hub: Hub, reader: TableReader, name: &str) -> Result<Self, Error> {
        Ok(Self {
            watcher: TableWatcher::new(&hub, reader, name, None)?,
            receives: ReceiveState::default(),
        })
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<RowEvent<T>, RowsError>> {
        self.watcher.poll_item(cx)
    }

    fn watcher(&mut self) -> Option<&mut Watcher> {
        self.watcher.watcher()
    }

    fn position(&self) -> Bookmark {
        self.watcher.position()
    }
}

kvwatch::impl_receives!(Rows<T>, RowEvent<T>; RowsError, RowsError, RowsError; T: DeserializeOwned);

fn decode<T: DeserializeOwned>(event: EventRef<'_>) -> Result<RowEvent<T>, RowsError> {
    let key = parse_key(event.key())?;
    Ok(match event.value() {
        Some(value) => RowEvent::Put(key, parse(event.key(), value)?),
        None => RowEvent::Delete(key),
    })
}

fn parse_key(key: &[u8]) -> Result<RowKey, RowsError> {
    RowKey::parse(key).map_err(|error| RowsError::Decode {
        key: String::from_utf8_lossy(key).into_owned(),
        source: Box::new(error),
    })
}

fn parse<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, RowsError> {
    kvwatch_rows::encoding::decode_json(value).map_err(|error| RowsError::Decode {
        key: String::from_utf8_lossy(key).into_owned(),
        source: Box::new(ReadError(Reason::NotARow(error))),
    })
}

impl<T: DeserializeOwned> Iterator for Rows<T> {
    type Item = Result<RowEvent<T>, RowsError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.iter().next()
    }
}

impl<T> fmt::Debug for TableWatcher<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableWatcher")
            .field("changes", &self.changes)
            .finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Rows<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Rows").field(&self.watcher).finish()
    }
}

/// Why a [`TableWatcher`] has no event to deliver.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RowsError {
    /// The table could not be read. The next call tries again, unless the driver has stopped.
    #[error(transparent)]
    Read(#[from] Error),
    /// A row has other columns or types than asked for. The others go on.
    #[error("row `{key}` cannot be decoded: {source}")]
    Decode {
        /// The key of the row.
        key: String,
        /// What is wrong with it.
        source: Box<dyn StdError + Send + Sync>,
    },
    /// The driver has stopped.
    #[error("{0}")]
    Closed(EndReason),
    /// `try_recv` found no event.
    #[error("there is no event yet")]
    Empty,
    /// No event came in time.
    #[error("no event came in time")]
    Timeout,
}
