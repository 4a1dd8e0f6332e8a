//! A watcher's events, in chunks of bounded size. What a chunk does not take stays in the watcher.

use std::sync::Arc;

use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch::{Bookmark, Change, Revision, Selector, Transaction, Watcher};

use super::frames::{CHUNK_BYTES, Chunk, Frames, Place, size};
use super::terms::{Cursor, Translator};
use crate::protocol::encode::Encoder;

pub(super) struct Changes {
    pub(super) watcher: Watcher,
    /// The client has everything up to this revision, from earlier events or from a state.
    pub(super) sent: Revision,
    /// The number of unsent events of a transaction that goes out in parts.
    remaining: usize,
    /// Whether no other stream has this one's ids, so that it can share only frames without an id.
    has_own_ids: bool,
    /// Set if the watcher has other keys than the client.
    translator: Option<Box<dyn Translator>>,
    /// Whether the client has a part of the transaction that goes out in parts. A translator may drop all of it.
    has_sent_part: bool,
    /// A transaction that a [new state](Translator::needs_state) must replace.
    pub(super) replaced: Option<Revision>,
}

impl Changes {
    pub(super) fn new(
        watcher: Watcher,
        has_own_ids: bool,
        translator: Option<Box<dyn Translator>>,
    ) -> Self {
        Self {
            sent: watcher.start_revision() - 1,
            watcher,
            remaining: 0,
            has_own_ids,
            translator,
            has_sent_part: false,
            replaced: None,
        }
    }

    /// See [`Translator::prepare_state`].
    pub(super) fn prepare_state(&mut self, view: &View) -> bool {
        let translator = self.translator.as_mut();
        translator.is_none_or(|translator| translator.prepare_state(view, self.watcher.selector()))
    }

    /// See [`Translator::finish_state`].
    pub(super) fn finish_state(&mut self) -> Option<String> {
        self.translator.as_mut()?.finish_state()
    }

    pub(super) fn cursor(&self) -> Option<Cursor> {
        Some(self.translator.as_ref()?.cursor(self.watcher.selector()))
    }

    /// The keys that the client may get.
    pub(super) fn client_keys(&self) -> Selector {
        let watched = self.watcher.selector();
        self.translator.as_ref().map_or_else(
            || watched.clone(),
            |translator| translator.client_keys(watched),
        )
    }

    pub(super) fn is_within_transaction(&self) -> bool {
        self.remaining > 0
    }

    /// Encodes the next events of a watcher that is ready. The result is empty if the client has them all.
    /// What this writes to `then` must follow the result.
    pub(super) fn take(&mut self, frames: &Arc<Frames>, epoch: u64, then: &mut Encoder) -> Bytes {
        if self.remaining == 0 {
            let whole = self.take_transactions(frames, epoch);
            if self.remaining == 0 {
                return whole;
            }
        }
        self.take_part(frames, epoch, then)
    }

    /// Takes small transactions. If a large one comes first, takes nothing and sets `remaining`.
    fn take_transactions(&mut self, frames: &Arc<Frames>, epoch: u64) -> Bytes {
        let Ok(batch) = self.watcher.try_recv_batch() else {
            return Bytes::new();
        };
        let mut chunk = if self.has_own_ids {
            Chunk::default()
        } else {
            frames.chunk()
        };
        let mut next = None;
        for transaction in batch.transactions() {
            let revision = transaction.revision();
            if revision <= self.sent {
                continue;
            }
            if self.replaced.is_some() {
                next = Some(revision);
                break;
            }
            if chunk.len() >= CHUNK_BYTES || is_large(&transaction) {
                if chunk.len() == 0 {
                    self.remaining = transaction.iter().count();
                }
                next = Some(revision);
                break;
            }
            let (at, has_more) = (Bookmark { epoch, revision }, false);
            if let Some(translator) = &mut self.translator {
                let mut changes = Vec::from_iter(
                    transaction
                        .iter()
                        .filter_map(|event| translator.push(event)),
                );
                changes.extend(translator.finish());
                self.replaced = translator.needs_state().then_some(revision);
                if changes.is_empty() || self.replaced.is_some() {
                    continue;
                }
                chunk.push(Place { at, has_more }, || changes.iter());
            } else {
                chunk.push(Place { at, has_more }, || transaction.iter());
            }
            self.sent = revision;
        }
        let bytes = chunk.finish();
        if let Some(revision) = next {
            batch.put_back_from(revision);
        }
        bytes
    }

    fn take_part(&mut self, frames: &Arc<Frames>, epoch: u64, then: &mut Encoder) -> Bytes {
        let mut changes: Vec<Change> = Vec::new();
        let mut bytes = 0;
        let mut revision = 0;
        while bytes < CHUNK_BYTES && self.remaining > 0 {
            let event = self.watcher.try_recv();
            let event = event.expect("a watcher holds the rest of a transaction that was put back");
            bytes += size(event.as_ref());
            revision = event.revision();
            changes.extend(match &mut self.translator {
                Some(translator) => translator.push(event.as_ref()),
                None => Some(event.to_change()),
            });
            self.remaining -= 1;
        }
        let has_more = self.remaining > 0;
        if let Some(translator) = self.translator.as_mut().filter(|_| !has_more) {
            changes.extend(translator.finish());
            self.replaced = translator.needs_state().then_some(revision);
        }
        if self.replaced.is_some() {
            self.has_sent_part = false;
            return Bytes::new();
        }
        if changes.is_empty() && !self.has_sent_part {
            return Bytes::new();
        }
        self.has_sent_part = has_more;
        if !has_more {
            self.sent = revision;
        }
        let at = Bookmark { epoch, revision };
        let mut place = Place { at, has_more };
        if self.has_own_ids {
            // An empty last part carries the id, so that a large row is in memory once for all users.
            place.at.epoch = 0;
            place.has_more = true;
            if !has_more {
                then.changes(at, std::iter::empty::<&Change>(), false);
            }
        }
        let mut chunk = frames.chunk();
        if !changes.is_empty() {
            chunk.push(place, || changes.iter());
        }
        chunk.finish()
    }
}

fn is_large(transaction: &Transaction<'_>) -> bool {
    let mut bytes = 0;
    transaction.iter().any(|event| {
        bytes += size(event);
        bytes > CHUNK_BYTES
    })
}
