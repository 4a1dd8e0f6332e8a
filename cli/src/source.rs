//! A hub for a SQLite file, an etcd cluster or a kvwatch server.

mod columns;
mod etcd;
mod http;
mod mirrored;
mod sqlite;

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvwatch::{Bookmark, Hub, Selector};
use kvwatch_etcd::source::{Cursor, SourceState};
use kvwatch_sqlite::ReadOnlyDriver;

use self::columns::Stamp;
pub(crate) use self::mirrored::{Mirrored, Retry};
use crate::args::Keys;
use crate::error::Error;
use crate::terminal::say;

/// The pause between two attempts to open a source again, and between two checks whether it is outdated.
const RETRY: Duration = Duration::from_millis(250);

/// Where a consumer stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) bookmark: Bookmark,
    /// The proof that an etcd cluster still has the history of the bookmark.
    pub(crate) cursor: Option<Cursor>,
}

/// Where the consumer of a source starts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Start {
    pub(crate) after: Option<Position>,
    /// Whether a later run must be able to resume.
    pub(crate) is_durable: bool,
}

/// A source that is followed until it is dropped, or until its store is restored.
pub(crate) struct Source {
    pub(crate) hub: Hub,
    /// The keys that the user has asked for. The hub may have more.
    pub(crate) selector: Selector,
    /// Whether values are rows of SQLite.
    pub(crate) has_rows: bool,
    /// The choices of columns before a SQLite file was opened.
    choices: Option<Stamp>,
    was_outdated: AtomicBool,
    driver: Driver,
}

enum Driver {
    Log(kvwatch_sqlite::Driver),
    ReadOnly(ReadOnlyDriver),
    Etcd(etcd::Driver),
    Http(http::Upstream),
}

impl Source {
    /// Opens a source. Waits while it is locked.
    pub(crate) async fn open(keys: &Keys, start: Start) -> Result<Self, Error> {
        Self::open_waiting(keys, start, false).await
    }

    /// Opens a source again after its hub has ended. Also waits while it is unavailable, as during a restore.
    pub(crate) async fn reopen(keys: &Keys, start: Start) -> Result<Self, Error> {
        tokio::time::sleep(RETRY).await;
        Self::open_waiting(keys, start, true).await
    }

    async fn open_waiting(keys: &Keys, start: Start, has_worked: bool) -> Result<Self, Error> {
        let mut said = String::new();
        loop {
            let reason = match Self::try_open(keys, start).await {
                Err(Error::Locked(reason)) => reason,
                Err(Error::Unavailable(reason)) if has_worked => reason,
                opened => return opened,
            };
            if reason != said {
                say(format_args!("waiting, because {reason}"));
                said = reason;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn try_open(keys: &Keys, start: Start) -> Result<Self, Error> {
        let url = keys.source.to_str().map(str::trim).unwrap_or_default();
        let Some((scheme, rest)) = url.split_once("://") else {
            return sqlite::open(keys, start);
        };
        match &*scheme.to_ascii_lowercase() {
            "etcd" => etcd::open("http", rest, keys, start).await,
            "etcds" => etcd::open("https", rest, keys, start).await,
            scheme @ ("http" | "https") => http::open(scheme, rest, keys, start).await,
            _ => Err(format!(
                "{scheme}:// is no kind of source: name the path of a SQLite file, etcd://HOST:PORT or http://HOST:PORT"
            )
            .into()),
        }
    }

    /// Whether the hub may have what its source no longer permits: columns were chosen, or a server refuses the client.
    ///
    /// It stays true when the cause passes, because the caller may already wait for the next source.
    pub(crate) fn is_outdated(&self) -> bool {
        let is_outdated = match &self.driver {
            Driver::Http(upstream) => upstream.is_refused(),
            _ => self.choices.as_ref().is_some_and(Stamp::has_changed),
        };
        self.was_outdated.fetch_or(is_outdated, Ordering::Relaxed) || is_outdated
    }

    /// Waits until the source must be opened again, although its hub has not ended.
    pub(crate) async fn outdated(&self) {
        while !self.is_outdated() {
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Fails if a server has refused the state to this source, and to an earlier one that set `was_refused`.
    ///
    /// One refusal proves nothing: the server may permit fewer keys by now, and only a new connection learns which.
    pub(crate) fn check_state(&self, was_refused: &mut bool) -> Result<(), Error> {
        if let Driver::Http(upstream) = &self.driver
            && let Some(refusal) = upstream.state_refusal()
            && mem::replace(was_refused, true)
        {
            return Err(refusal);
        }
        Ok(())
    }

    /// Ends the hub, which would otherwise last as long as a client of the page.
    pub(crate) fn close(&self) {
        match &self.driver {
            Driver::Log(driver) => drop(driver.shutdown(Duration::ZERO)),
            Driver::Http(upstream) => upstream.client.close(),
            // These end by themselves.
            Driver::ReadOnly(_) | Driver::Etcd(_) => {}
        }
    }

    /// Whether the hub has only recent changes, and the source can send older ones again.
    pub(crate) fn is_remote(&self) -> bool {
        matches!(self.driver, Driver::Etcd(_) | Driver::Http(_))
    }

    /// Returns the possible causes of changes that the source cannot deliver. The hub does not tell them apart.
    pub(crate) fn why_removed(&self) -> &'static str {
        match self.driver {
            Driver::Log(_) => {
                "the schema or the triggers changed, or the changes exceeded the limits of the log"
            }
            Driver::ReadOnly(_) => "the output was too slow",
            Driver::Etcd(_) => "etcd has compacted them, or the output was too slow",
            Driver::Http(_) => "the server does not have them, or the output was too slow",
        }
    }

    /// Returns the possible causes of a position that is no part of the source's history.
    pub(crate) fn why_diverged(&self) -> &'static str {
        match self.driver {
            Driver::Log(_) | Driver::ReadOnly(_) => {
                "the database was restored or replaced, or its log was removed"
            }
            Driver::Etcd(_) => "etcd has compacted them, or was restored or replaced",
            Driver::Http(_) => "the server has restarted, or its source was restored or replaced",
        }
    }

    /// Completes a bookmark of the hub.
    pub(crate) fn position(&self, bookmark: Bookmark) -> Position {
        let cursor = match &self.driver {
            Driver::Etcd(driver) => driver.handle.cursor(),
            _ => None,
        };
        Position { bookmark, cursor }
    }

    /// Reads the selected keys, and keeps them current.
    pub(crate) async fn mirror(&self, retry: Retry) -> Result<Mirrored, Error> {
        let (hub, keys) = (&self.hub, self.selector.clone());
        match &self.driver {
            Driver::Log(driver) => Mirrored::load(hub, keys, driver.reader(), retry).await,
            Driver::ReadOnly(driver) => Mirrored::load(hub, keys, driver.reader(), retry).await,
            Driver::Etcd(driver) => {
                Mirrored::load(hub, keys, driver.handle.snapshot(), retry).await
            }
            Driver::Http(upstream) => Mirrored::load(hub, keys, upstream.reader(), retry).await,
        }
    }

    /// Returns why the hub gets no changes at the moment.
    pub(crate) fn problem(&self) -> Option<String> {
        match &self.driver {
            Driver::Log(driver) => driver.error().map(|error| error.to_string()),
            Driver::ReadOnly(driver) => driver.error().map(|error| error.to_string()),
            Driver::Etcd(driver) => match driver.handle.status().state {
                SourceState::Away { error, .. } => Some(format!("etcd is unreachable: {error}")),
                _ => None,
            },
            Driver::Http(upstream) => upstream.client.error().map(|error| error.to_string()),
        }
    }
}
