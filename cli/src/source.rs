//! The source that the command line names, with the keys that the user has chosen.

mod columns;
mod etcd;
mod http;
mod keyed;
mod postgres;
mod sqlite;

use std::any::Any;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{mem, thread};

use bytes::Bytes;
use kvwatch::source::{Source, SourceError, SourceMirror, Status};
use kvwatch::{Bookmark, Hub, Selector};
use kvwatch_sqlite::RowKey;

use crate::args::{KeyColumns, Keys};
use crate::error::Error;
use crate::terminal::say;
use crate::typed;

/// The pause between two attempts to open a source again, and between two checks of an open one.
const RETRY: Duration = Duration::from_millis(250);

/// Where a consumer stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) bookmark: Bookmark,
    /// See [`Source::proof`].
    pub(crate) proof: Option<Bytes>,
}

/// Where the consumer of a source starts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Start {
    pub(crate) after: Option<Position>,
    /// Whether a later run must be able to resume.
    pub(crate) is_durable: bool,
    /// Whether events should carry previous values.
    pub(crate) wants_prev: bool,
}

/// What the command must know about a kind of source.
pub(crate) struct Kind {
    /// Whether the hub has only recent changes, and the store can send older ones again.
    pub(crate) is_remote: bool,
    /// The possible causes of changes that the source cannot deliver. The hub does not tell them apart.
    pub(crate) why_removed: &'static str,
    /// The possible causes of a position that is no part of the store's history.
    pub(crate) why_diverged: &'static str,
    /// Recognizes the errors of a read that are a lock or a refusal.
    explain: fn(&SourceError) -> Option<Error>,
}

/// One history of a source. Dropping it closes the source.
///
/// After a restore or a refusal, the command opens its source again, because the keys or the mode may be others by then.
pub(crate) struct Opened {
    pub(crate) source: Source,
    pub(crate) hub: Hub,
    pub(crate) kind: &'static Kind,
    /// The keys that the user has asked for. The hub may have more.
    pub(crate) selector: Selector,
    /// Whether values are rows of a table.
    pub(crate) has_rows: bool,
    /// The tables of `--key`, spelled as in their keys.
    pub(crate) keyed: Vec<KeyColumns>,
    /// Whether the store's permissions have changed in a way that the source does not notice.
    has_changed: Box<dyn Fn() -> bool + Send + Sync>,
    was_outdated: AtomicBool,
    _driver: Box<dyn Any + Send + Sync>,
}

/// How a failed read of the state is treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// The command has just started, and the user waits for a message. Only a lock is waited for.
    None,
    /// The source has worked. One refusal proves nothing: only a new connection learns which keys are permitted now.
    Full,
    /// The state was refused since the source last worked. Another refusal is final.
    Tried,
}

impl Opened {
    fn new(source: Source, kind: &'static Kind, driver: impl Any + Send + Sync) -> Self {
        Self {
            hub: source.hub(),
            selector: source.keys(),
            source,
            kind,
            has_rows: false,
            keyed: Vec::new(),
            has_changed: Box::new(|| false),
            was_outdated: false.into(),
            _driver: Box::new(driver),
        }
    }

    /// Opens a source. Waits while it is locked.
    pub(crate) async fn open(keys: &Keys, start: Start) -> Result<Self, Error> {
        Self::open_waiting(keys, &start, false).await
    }

    /// Opens a source again. Waits out every error, except for a refusal by the store itself.
    pub(crate) async fn reopen(keys: &Keys, start: Start) -> Result<Self, Error> {
        tokio::time::sleep(RETRY).await;
        Self::open_waiting(keys, &start, true).await
    }

    async fn open_waiting(keys: &Keys, start: &Start, has_worked: bool) -> Result<Self, Error> {
        let mut said = String::new();
        loop {
            let opened = match keys.key_columns.is_empty() {
                true => Self::try_open(keys, start).await,
                false => keyed::open(keys, has_worked).await,
            };
            match opened {
                Err(Error::Locked(reason)) => wait(reason, &mut said).await,
                Err(Error::Unavailable(reason)) if has_worked => wait(reason, &mut said).await,
                opened => return opened,
            }
        }
    }

    async fn try_open(keys: &Keys, start: &Start) -> Result<Self, Error> {
        if let Some(connection) = crate::postgres::connection(&keys.source) {
            return postgres::open(connection, keys, start).await;
        }
        let url = keys.source.to_str().map(str::trim).unwrap_or_default();
        let Some((scheme, rest)) = url.split_once("://") else {
            return sqlite::open(keys, start);
        };
        match &*scheme.to_ascii_lowercase() {
            "etcd" => etcd::open("http", rest, keys, start).await,
            "etcds" => etcd::open("https", rest, keys, start).await,
            scheme @ ("http" | "https") => http::open(scheme, rest, keys, start).await,
            _ if let Some(advice) = typed::path_advice(url) => Err(advice.into()),
            _ => Err(format!(
                "{scheme}:// is no kind of source: name the path of a SQLite file, postgres://HOST/DATABASE, etcd://HOST:PORT or http://HOST:PORT"
            )
            .into()),
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.source.status(), Status::Ended { .. })
    }

    /// Whether the hub may have what its store no longer permits: columns were chosen, or the store refuses the source.
    ///
    /// It stays true when the cause passes, because the caller may already wait for the next source.
    pub(crate) fn is_outdated(&self) -> bool {
        let is_refused = matches!(self.source.status(), Status::Refused { .. });
        let is_outdated = is_refused || (self.has_changed)();
        self.was_outdated.fetch_or(is_outdated, Ordering::Relaxed) || is_outdated
    }

    /// Waits until the source is outdated, or the store refuses a read of this mirror.
    pub(crate) async fn outdated(&self, mirror: Option<&SourceMirror>) {
        while !self.is_outdated() {
            match mirror.and_then(|it| self.read_error(it)) {
                Some(Error::Failed(_)) => self.was_outdated.store(true, Ordering::Relaxed),
                _ => tokio::time::sleep(RETRY).await,
            }
        }
    }

    /// Completes a bookmark of the hub.
    pub(crate) fn position(&self, bookmark: Bookmark) -> Position {
        let proof = self.source.proof();
        Position { bookmark, proof }
    }

    /// Reads the selected keys, and keeps them current. Returns `None` if the source must be opened again.
    pub(crate) async fn mirror(
        &self,
        patience: &mut Patience,
    ) -> Result<Option<SourceMirror>, Error> {
        let unreadable = |reason: &dyn std::fmt::Display| format!("cannot read the keys: {reason}");
        let mirror = self.source.mirror(self.selector.clone());
        let (mirror, driver) = mirror.map_err(|error| unreadable(&error))?;
        // The reads of SQLite block.
        let thread = thread::Builder::new().name("mirror".to_owned());
        let spawned = thread.spawn(|| driver.run());
        spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
        let mut said = String::new();
        loop {
            let loaded = tokio::time::timeout(RETRY, mirror.mirror_after_async(None)).await;
            let has_ended = self.hub.end_reason().is_some();
            match (loaded, self.read_error(&mirror)) {
                // A state of the next hub is no state of this history.
                (Ok(loaded), _) => return Ok(loaded.filter(|_| !has_ended).map(|_| mirror)),
                (_, Some(Error::Locked(reason))) => wait(reason, &mut said).await,
                (_, Some(error)) if *patience == Patience::None => {
                    return Err(unreadable(&error).into());
                }
                (_, Some(refusal @ Error::Failed(_))) => {
                    return match mem::replace(patience, Patience::Tried) {
                        Patience::Tried => Err(refusal),
                        _ => Ok(None),
                    };
                }
                _ if has_ended || self.is_outdated() => return Ok(None),
                _ => {}
            }
        }
    }

    /// The reason why the mirror's last read has failed, if it has.
    fn read_error(&self, mirror: &SourceMirror) -> Option<Error> {
        let error = mirror.read_error()?;
        (self.kind.explain)(&error).or_else(|| Some(Error::Unavailable(error.to_string())))
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.source.close();
    }
}

/// Splits a `--prefix` of rows into the name of its table and the start of the primary key.
fn split_prefix(prefix: &str) -> Result<(String, &str), Error> {
    let wrong = || format!("--prefix {prefix:?} names no table: write TABLE/KEY, or use --table");
    let (name, rest) = prefix.split_once('/').ok_or_else(wrong)?;
    let key = RowKey::parse(format!("{name}/").as_bytes()).map_err(|_| wrong())?;
    Ok((key.table().to_owned(), rest))
}

/// Pauses, and says why, unless that was said last.
async fn wait(reason: String, said: &mut String) {
    if reason != *said {
        say(format_args!("waiting, because {reason}"));
        *said = reason;
    }
    tokio::time::sleep(RETRY).await;
}
