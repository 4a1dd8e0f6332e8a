//! The events for one browser: the keys of a prefix, and then their changes.
//!
//! | event | its data | its id |
//! | --- | --- | --- |
//! | `begin` | the most keys that will come, the number of all, the store's name, and whether values are rows | |
//! | `keys` | a part of the keys, in order | |
//! | `ready` | whether keys are left out | the state's |
//! | `changes` | a part of the changed keys, in their newest state | in the last part, that of the last change |
//! | `report` | what the [monitor](super::monitor) counts, `elapsed`, the seconds since the stream began, and sometimes `total`, the new number of all keys | |
//! | `value` | for a request with `key`, the only event: the [details](Row::details) of that key, or `null` | |
//! | `refused` | why nothing comes | |
//!
//! An id is a [`Bookmark`]. A browser that comes back with it gets the changes since. If the store no longer
//! has them, or the server has restarted, the keys come again. Until `ready`, the browser keeps what it has.
//!
//! A browser that reads slowly is sent less, and delays only itself: changes stay in the watcher's queue or in
//! the store's history, and one message is on its way at a time.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::time::Duration;

use axum::response::sse::Event;
use bytes::Bytes;
use flume::Sender;
use kvwatch::{
    Batch, Bookmark, EventRef, Hub, RecvError, Selector, WatchError, WatchOptions, Watcher,
};
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::labels::Client;
use super::monitor::{Monitor, Reports};
use super::rows::Row;
use super::store::{KEYS, Refusal, Store};

/// The shortest time between two messages with changes. Those that come in between share one.
const PAUSE: Duration = Duration::from_millis(50);

/// The most changes in a message. One transaction may delete every key.
const PART: usize = 1000;

/// A browser that is further behind gets the keys again, which is less to send.
const REVISIONS_BEHIND: u64 = 100_000;

/// Counting reads all keys of the prefix, so it may take a twentieth of the time.
const COUNT_SHARE: u32 = 20;

/// What the stream of a browser needs.
pub(super) struct Feed<'a, S: Store> {
    pub(super) store: &'a S,
    pub(super) monitor: &'a Monitor,
    pub(super) prefix: Bytes,
    pub(super) viewer: S::Viewer,
    /// The start of the response. The browser compares its clock with the time since, to see how late reports arrive.
    pub(super) began: Instant,
    pub(super) messages: Sender<Result<Event, Infallible>>,
}

/// Why a stream ends.
enum End {
    /// The browser has left, or the store was stopped.
    Quiet,
    /// The browser is told this reason.
    Refused(String),
}

impl From<Refusal> for End {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(match refusal {
            Refusal::LogIn => "the store asks for a login now: load the page again".to_owned(),
            Refusal::Denied(reason) | Refusal::Closed(reason) => reason,
        })
    }
}

impl<S: Store> Feed<'_, S> {
    /// Sends everything after `last`, until the browser leaves or the store stops.
    pub(super) async fn run(self, last: Option<Bookmark>) {
        if let Err(End::Refused(reason)) = self.send_all(last).await {
            let _ended = self.send("refused", None, &reason).await;
        }
    }

    /// Sends the details of the key that equals the prefix.
    pub(super) async fn send_value(self) {
        let _ended = match self.store.get(&self.prefix).await.map_err(End::from) {
            Ok(row) => self.send("value", None, &row).await,
            Err(End::Refused(reason)) => self.send("refused", None, &reason).await,
            Err(End::Quiet) => return,
        };
    }

    async fn send_all(&self, mut last: Option<Bookmark>) -> Result<Infallible, End> {
        let (hub, mut reports) = (self.store.hub(), self.monitor.reports());
        let prefixes = self.store.prefixes(&self.prefix);
        let wanted = Selector::any(prefixes.iter().map(Selector::prefix));
        // The hub of a relay refuses keys that it does not follow.
        let watched = match hub.followed_keys() {
            followed if followed.covers(&wanted) => &wanted,
            followed => followed,
        };
        loop {
            let (after, is_cut) = match last.take() {
                // The first count tells whether the browser has all keys.
                Some(last) => (last, true),
                None => self.send_state().await?,
            };
            let options = WatchOptions::new().after(after);
            match hub.watch_with(watched, options) {
                Ok(watcher) => {
                    self.send_changes(&hub, watcher, &mut reports, is_cut)
                        .await?;
                }
                Err(WatchError::Closed(_)) => return Err(End::Quiet),
                Err(
                    WatchError::Compacted { .. }
                    | WatchError::OtherEpoch { .. }
                    | WatchError::RolledBack { .. },
                ) => {}
                Err(error) => return Err(End::Refused(error.to_string())),
            }
        }
    }

    async fn send(
        &self,
        name: &str,
        id: Option<Bookmark>,
        data: &impl Serialize,
    ) -> Result<(), End> {
        let data = serde_json::to_string(data).map_err(|error| End::Refused(error.to_string()))?;
        let mut event = Event::default().event(name).data(data);
        if let Some(id) = id {
            event = event.id(id.to_string());
        }
        self.messages
            .send_async(Ok(event))
            .await
            .map_err(|_| End::Quiet)
    }

    /// Sends the current keys, and returns the bookmark after which their changes begin, and whether keys are left out.
    async fn send_state(&self) -> Result<(Bookmark, bool), End> {
        'state: loop {
            let keys = self.store.begin(&self.prefix).await?;
            let (name, has_rows) = self.store.describe();
            let begin = (KEYS, keys.count, name, has_rows, self.store.tables());
            self.send("begin", None, &begin).await?;
            let (mut sent, mut rest) = (0, Some(keys.cursor));
            while let Some(cursor) = rest.take_if(|_| sent < KEYS) {
                let Some(part) = self.store.read(cursor).await? else {
                    continue 'state;
                };
                sent += part.rows.len();
                self.send("keys", None, &part.rows).await?;
                rest = part.rest;
            }
            let is_cut = rest.is_some();
            self.send("ready", Some(keys.bookmark), &is_cut).await?;
            return Ok((keys.bookmark, is_cut));
        }
    }

    /// Sends changes and reports, until the keys have to be sent again.
    ///
    /// A browser that lacks keys cannot tell an insert from an update, so the keys are counted for it while `is_cut`.
    async fn send_changes(
        &self,
        hub: &Hub,
        mut watcher: Watcher,
        reports: &mut Reports,
        mut is_cut: bool,
    ) -> Result<(), End> {
        let visible = Selector::prefix(&self.prefix);
        self.monitor.labels.insert(&watcher, &visible, Client::Page);
        let mut next = Instant::now();
        // An earlier stream may have ended between a change and its count.
        let mut has_changed = true;
        let mut next_count = Instant::now();
        loop {
            let ready = async {
                sleep_until(next).await;
                poll_fn(|cx| watcher.poll_ready(cx)).await
            };
            tokio::select! {
                ready = ready => match ready {
                    Ok(()) => {}
                    Err(RecvError::Lagged(_)) => return Ok(()),
                    Err(RecvError::Closed(_)) => return Err(End::Quiet),
                },
                report = reports.next() => {
                    self.store.check(&self.viewer).await?;
                    let mut report = report.to_json(&visible);
                    let now = Instant::now();
                    report["elapsed"] = (now - self.began).as_secs_f64().into();
                    if is_cut && has_changed && next_count <= now {
                        let total = self.store.begin(&self.prefix).await?.count;
                        report["total"] = total.into();
                        is_cut = total > KEYS as u64;
                        has_changed = false;
                        next_count = now + now.elapsed() * COUNT_SHARE;
                    }
                    self.send("report", None, &report).await?;
                    continue;
                }
            }
            let Ok(batch) = watcher.recv_batch() else {
                return Ok(());
            };
            let rows = self.send_parts(&batch).await?;
            has_changed = true;
            let bookmark = watcher.bookmark();
            self.send("changes", Some(bookmark), &rows).await?;
            if hub.revision().saturating_sub(bookmark.revision) > REVISIONS_BEHIND {
                return Ok(());
            }
            next = Instant::now() + PAUSE;
        }
    }

    /// Sends the newest state of each changed key in parts, and returns the last part.
    async fn send_parts(&self, batch: &Batch<'_>) -> Result<Vec<Row>, End> {
        let is_found = |event: &EventRef<'_>| self.store.finds(&self.prefix, event.key());
        let events = batch.iter().filter(is_found);
        let newest: BTreeMap<_, _> = events.map(|event| (event.key(), event)).collect();
        let mut newest = newest.into_values();
        loop {
            let part = newest.by_ref().take(PART);
            let part = part.filter_map(|event| self.store.row(event)).collect();
            if newest.len() == 0 {
                return Ok(part);
            }
            self.send("changes", None, &part).await?;
        }
    }
}
