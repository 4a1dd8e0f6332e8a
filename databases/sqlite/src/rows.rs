//! The rows of a table, and then each change of them, as values of a Rust type.

use std::error::Error as StdError;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use kvwatch::{Bookmark, EndReason, EventRef, Hub, RecvError, Selector, WatchOptions, Watcher};
use serde::de::DeserializeOwned;

use crate::error::{Error, ReadError};
use crate::key::{RowKey, table};
use crate::reader::TableReader;

/// What [`Rows`] delivers.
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

/// The rows of a table, and then each change of them: from [`Driver::rows`](crate::Driver::rows).
///
/// `T` is [`Row`](crate::Row), or a struct of yours whose fields are columns. No change is missing between the
/// rows and the changes, and none is in both. If changes were missed since, all rows come anew.
///
/// It is an iterator for threads and a stream for tasks. Reading the table blocks either for as long as SQLite
/// takes.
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
/// let mut settings = driver.rows::<Setting>("settings")?;
/// let Some(Ok(RowEvent::State(rows))) = settings.next() else { panic!() };
/// assert_eq!(rows[0].1, Setting { name: "port".to_owned(), value: Some(80) });
///
/// writer.execute("UPDATE settings SET value = 8080", [])?;
/// let Some(Ok(RowEvent::Put(_, port))) = settings.next() else { panic!() };
/// assert_eq!(port.value, Some(8080));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "it delivers nothing unless it is received from"]
pub struct Rows<T> {
    hub: Hub,
    reader: TableReader,
    selector: Selector,
    /// `None` if the table must be read.
    watcher: Option<Watcher>,
    is_terminated: bool,
    rows: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Rows<T> {
    pub(crate) fn new(hub: Hub, reader: TableReader, name: &str) -> Result<Self, Error> {
        Ok(Self {
            hub,
            selector: table(&reader.find(name)?),
            reader,
            watcher: None,
            is_terminated: false,
            rows: PhantomData,
        })
    }

    /// Waits for the next event, blocking the thread.
    ///
    /// # Errors
    /// [`Closed`](RowsError::Closed) once the driver was dropped. After any other error, the next call goes on.
    pub fn recv(&mut self) -> Result<RowEvent<T>, RowsError> {
        loop {
            let Some(watcher) = &mut self.watcher else {
                return self.read();
            };
            match watcher.recv() {
                Ok(event) => return decode(event.as_ref()),
                Err(RecvError::Lagged(_)) => self.watcher = None,
                Err(RecvError::Closed(reason)) => return Err(RowsError::Closed(reason)),
            }
        }
    }

    /// Polls for the next event.
    ///
    /// Cancel safe: an event is removed only by the call that returns it.
    ///
    /// # Errors
    /// As [`recv`](Self::recv).
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<RowEvent<T>, RowsError>> {
        loop {
            let Some(watcher) = &mut self.watcher else {
                return Poll::Ready(self.read());
            };
            match ready!(watcher.poll_recv(cx)) {
                Ok(event) => return Poll::Ready(decode(event.as_ref())),
                Err(RecvError::Lagged(_)) => self.watcher = None,
                Err(RecvError::Closed(reason)) => {
                    return Poll::Ready(Err(RowsError::Closed(reason)));
                }
            }
        }
    }

    /// Reads the table, and watches what comes after that.
    fn read(&mut self) -> Result<RowEvent<T>, RowsError> {
        let content = self.reader.read_rows(&self.selector)?;
        let position = Bookmark {
            epoch: self.hub.epoch(),
            revision: content.revision.unsigned_abs(),
        };
        let options = WatchOptions::new().after(position);
        let watcher = self
            .hub
            .watch_with(self.selector.clone(), options)
            .map_err(Error::Watch)?;
        let row = |(key, value): (Bytes, Bytes)| Ok((parse_key(&key)?, parse(&key, &value)?));
        let rows = content
            .rows
            .into_iter()
            .map(row)
            .collect::<Result<_, RowsError>>();
        // Also if a row cannot be decoded: then its changes may be.
        self.watcher = Some(watcher);
        rows.map(RowEvent::State)
    }

    fn item(
        &mut self,
        received: Result<RowEvent<T>, RowsError>,
    ) -> Option<Result<RowEvent<T>, RowsError>> {
        if let Err(RowsError::Closed(reason)) = &received {
            self.is_terminated = true;
            if reason.is_normal() {
                return None;
            }
        }
        Some(received)
    }
}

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
    crate::decode::decode(value).map_err(|error| RowsError::Decode {
        key: String::from_utf8_lossy(key).into_owned(),
        source: Box::new(ReadError::not_a_row(error)),
    })
}

impl<T: DeserializeOwned> Iterator for Rows<T> {
    type Item = Result<RowEvent<T>, RowsError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_terminated {
            return None;
        }
        let received = self.recv();
        self.item(received)
    }
}

impl<T: DeserializeOwned> Stream for Rows<T> {
    type Item = Result<RowEvent<T>, RowsError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_terminated {
            return Poll::Ready(None);
        }
        let received = ready!(self.poll_recv(cx));
        Poll::Ready(self.item(received))
    }
}

impl<T> fmt::Debug for Rows<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows")
            .field("selector", &self.selector)
            .field("watcher", &self.watcher)
            .finish_non_exhaustive()
    }
}

/// Why [`Rows`] has no event to deliver.
#[derive(Debug)]
#[non_exhaustive]
pub enum RowsError {
    /// The table could not be read.
    Read(Error),
    /// A row has other columns or types than asked for. The others go on.
    Decode {
        /// The key of the row.
        key: String,
        /// What is wrong with it.
        source: Box<dyn StdError + Send + Sync>,
    },
    /// The driver has stopped.
    Closed(EndReason),
}

impl fmt::Display for RowsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read(error) => error.fmt(f),
            Self::Decode { key, source } => write!(f, "row `{key}` cannot be decoded: {source}"),
            Self::Closed(reason) => reason.fmt(f),
        }
    }
}

impl StdError for RowsError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            Self::Read(error) => error.source(),
            Self::Decode { source, .. } => Some(&**source),
            Self::Closed(_) => None,
        }
    }
}

impl From<Error> for RowsError {
    fn from(error: Error) -> Self {
        Self::Read(error)
    }
}
