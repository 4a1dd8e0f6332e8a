//! The rows of a table, and then each change of them, as values of a Rust type.

use std::error::Error as StdError;
use std::fmt;
use std::marker::PhantomData;
use std::task::{Context, Poll, ready};

use kvwatch::receives::{AfterState, Next, ReceiveState};
use kvwatch::{Bookmark, EndReason, Hub, WatchError, WatchOptions, Watcher};
use kvwatch_rows::encoding::table_prefix;
use kvwatch_rows::{RowKey, decode, table};
use serde::de::DeserializeOwned;

use crate::copy::SharedRows;

/// An item of a [`TableWatcher`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum RowEvent<T> {
    /// All rows of the table. They replace everything received before.
    State(Vec<(RowKey, T)>),
    /// The row was inserted or updated.
    Put(RowKey, T),
    /// The row was deleted, or got another key.
    Delete(RowKey),
}

/// The rows of a table, and then each change of them: from [`Driver::watch_table`](crate::Driver::watch_table).
///
/// `T` is [`Row`](crate::Row), or a struct whose fields are columns. It never reports a lag: the difference or all rows
/// come instead. The rows come from the driver's copy, not from the server.
///
/// ```no_run
/// use kvwatch_postgres::{RowEvent, Watched};
///
/// #[derive(Debug, serde::Deserialize)]
/// struct Flag {
///     enabled: bool,
/// }
///
/// let (_hub, driver) = Watched::open("postgres://app@db/shop")?.table("flags")?.spawn()?;
/// for event in driver.watch_table::<Flag>("flags")?.iter() {
///     if let RowEvent::Put(key, flag) = event? {
///         println!("{}: {}", key.get::<String>(0)?, flag.enabled);
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "it delivers nothing unless it is received from"]
pub struct TableWatcher<T> {
    changes: AfterState,
    rows: SharedRows,
    prefix: Vec<u8>,
    receives: ReceiveState,
    decoded: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> TableWatcher<T> {
    pub(crate) fn new(
        hub: &Hub,
        rows: SharedRows,
        name: &str,
        after: Option<Bookmark>,
    ) -> Result<Self, WatchError> {
        let changes = match after
            .map(|after| hub.watch_with(table(name), WatchOptions::new().after(after)))
        {
            Some(Ok(watcher)) => AfterState::resuming(watcher),
            _ => AfterState::new(hub.watch(table(name))?),
        };
        Ok(Self {
            changes,
            rows,
            prefix: table_prefix(name),
            receives: ReceiveState::default(),
            decoded: PhantomData,
        })
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<RowEvent<T>, RowsError>> {
        Poll::Ready(
            match ready!(self.changes.poll(cx)).map_err(RowsError::Closed)? {
                Next::State(_) => self.read(),
                Next::Change(event) => match event.value() {
                    Some(value) => {
                        parse(event.key(), value).map(|(key, row)| RowEvent::Put(key, row))
                    }
                    None => parse_key(event.key()).map(RowEvent::Delete),
                },
            },
        )
    }

    fn watcher(&mut self) -> Option<&mut Watcher> {
        Some(self.changes.get_mut())
    }

    fn position(&self) -> Bookmark {
        self.changes.bookmark()
    }

    fn read(&mut self) -> Result<RowEvent<T>, RowsError> {
        let view = self.rows.get().into_view();
        let rows: Result<_, _> = view
            .prefix(&self.prefix)
            .map(|(key, value)| parse(key, value))
            .collect();
        match rows {
            Ok(_) => self.changes.delivered(view.revision()),
            // Reading again would fail again, but later changes may be decoded.
            Err(_) => self.changes.skipped(view.revision()),
        }
        rows.map(RowEvent::State)
    }
}

kvwatch::impl_receives!(
    TableWatcher<T>, RowEvent<T>; RowsError, RowsError, RowsError; T: DeserializeOwned
);

fn parse_key(key: &[u8]) -> Result<RowKey, RowsError> {
    RowKey::parse(key).map_err(|error| undecodable(key, error))
}

fn parse<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<(RowKey, T), RowsError> {
    Ok((
        parse_key(key)?,
        decode(value).map_err(|error| undecodable(key, error))?,
    ))
}

fn undecodable(key: &[u8], error: impl StdError + Send + Sync + 'static) -> RowsError {
    let (key, source) = (String::from_utf8_lossy(key).into_owned(), Box::new(error));
    RowsError::Decode { key, source }
}

impl<T> fmt::Debug for TableWatcher<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableWatcher")
            .field("changes", &self.changes)
            .finish_non_exhaustive()
    }
}

/// Why a [`TableWatcher`] has no event to deliver.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RowsError {
    /// A row has other columns or types than asked for. Later changes still arrive.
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
