//! The hook through which the `kvwatch` command refines a grant. It is not part of the API.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch::{Bookmark, Change, EventRef, Selector};

use super::quota::Quota;
use super::timers::Shutdown;

/// What a grant has beside its keys and its lifetime.
#[derive(Debug, Default)]
pub struct Terms {
    /// The grant expires when this completes.
    pub revoked: Option<Shutdown>,
    /// The keys that the parameters `rows` of the URL ask for. This permits nothing.
    pub rows: Option<Selector>,
    /// Set if any of those parameters has `last`. Their keys are not among the `rows`.
    pub windows: Option<Box<dyn Windows>>,
    /// Whether the request has no credentials, and a token could get more.
    pub is_visitor: bool,
    /// The user who is charged for the stream.
    pub quota: Option<Quota>,
    /// The grant's memory beside that of its keys, which is charged too.
    pub extra_bytes: usize,
    /// Permits only the hub with this epoch, and only its states from this revision on.
    pub since: Option<Bookmark>,
    /// Set if the grant derives from the served rows.
    pub lease: Option<Arc<dyn Lease>>,
}

/// A grant whose keys change without the client's knowledge.
pub trait Lease: Debug + Send + Sync {
    /// Must be true before the hub or its mirror has the transaction that ends the grant. Checked for each chunk.
    fn is_revoked(&self) -> bool;

    /// The keys that `hello` names. Every later grant lies within them.
    fn announced(&self) -> &Selector;

    /// Replaces the hub's epoch. It differs for each hub and each set of keys, so a bookmark resumes no other.
    fn epoch(&self) -> u64;

    /// Narrows a request to the granted keys. The error is the reason for refusing it.
    fn select(
        &self,
        granted: &Selector,
        requested: &Selector,
        wants_prev: bool,
    ) -> Result<Selection, &'static str>;
}

/// The parts of a request that want only the newest rows of a prefix.
pub trait Windows: Debug + Send + Sync {
    /// Those prefixes.
    fn keys(&self) -> Selector;

    /// Wraps the translator of a stream, which must pass previous values. The error is the reason for refusing the request.
    fn narrow(
        &self,
        inner: Option<Box<dyn Translator>>,
        request: WindowRequest<'_>,
    ) -> Result<Box<dyn Translator>, &'static str>;
}

/// The other parameters of a request with [`Windows`].
#[derive(Clone, Copy, Debug)]
pub struct WindowRequest<'a> {
    /// The keys that it wants whole.
    pub whole: Option<&'a Selector>,
    /// The result of [`Translator::finish_state`] for the client's last state.
    pub starts: Option<&'a str>,
    /// Whether changes carry their previous values.
    pub wants_prev: bool,
}

/// The keys of a stream.
#[derive(Debug)]
pub struct Selection {
    /// The keys of the hub.
    pub watched: Selector,
    /// Set if the client knows them by other names.
    pub translator: Option<Box<dyn Translator>>,
}

impl From<Selector> for Selection {
    fn from(watched: Selector) -> Self {
        Self {
            watched,
            translator: None,
        }
    }
}

/// Finds the client's first key in a state, from a key on. That key never decreases.
pub type Cursor = Box<dyn FnMut(&View, &[u8]) -> Option<Bytes> + Send>;

/// Turns the hub's keys and events into those of one client.
pub trait Translator: Debug + Send + Sync {
    /// The keys that the client may get.
    fn client_keys(&self, watched: &Selector) -> Selector;

    /// Takes a bounded step towards the cursors of a state. Returns whether they are ready.
    fn prepare_state(&mut self, _view: &View, _watched: &Selector) -> bool {
        true
    }

    /// Starts a pass over one state.
    fn cursor(&self, watched: &Selector) -> Cursor;

    /// Ends a state. Returns the starts of its windows, which a client needs to resume.
    fn finish_state(&mut self) -> Option<String> {
        None
    }

    /// Takes the next event, with its previous value. Returns an earlier change, if that is complete now.
    fn push(&mut self, event: EventRef<'_>) -> Option<Change>;

    /// Ends a transaction, and returns its last change.
    fn finish(&mut self) -> Option<Change>;

    /// Whether a new state must replace the transaction that has just ended.
    fn needs_state(&self) -> bool {
        false
    }
}
