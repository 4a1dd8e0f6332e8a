//! What the page needs from the program that serves it.

use axum::http::HeaderMap;
use bytes::Bytes;
use kvwatch::source::Freshness;
use kvwatch::{Bookmark, EventRef, Hub};

use super::rows::Row;

/// The most keys that a browser gets. The page asks for a longer prefix if there are more.
pub const KEYS: usize = 50_000;

/// The keys that a page shows, and who may see them.
pub trait Store: Send + Sync + 'static {
    /// A browser that was admitted.
    type Viewer: Send + Sync;
    /// The position in a read of keys.
    type Cursor: Send;

    /// Returns the hub that has the changes of the keys.
    fn hub(&self) -> Hub;

    /// Checks that the sender of these headers may open the page.
    fn log_in(&self, headers: &HeaderMap) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Checks that the sender of these headers may read the keys with this prefix.
    fn admit(
        &self,
        headers: &HeaderMap,
        prefix: &Bytes,
    ) -> impl Future<Output = Result<Self::Viewer, Refusal>> + Send;

    /// Fails once a viewer may no longer read its keys.
    fn check(&self, viewer: &Self::Viewer) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// The prefixes of all keys that a search [finds](Self::finds).
    fn prefixes(&self, search: &Bytes) -> Vec<Bytes> {
        vec![search.clone()]
    }

    /// Whether a search finds a key. A store may also accept other spellings of the key's start.
    fn finds(&self, search: &[u8], key: &[u8]) -> bool {
        key.starts_with(search)
    }

    /// Begins to read the current keys that a search for this prefix [finds](Self::finds).
    fn begin(
        &self,
        prefix: &Bytes,
    ) -> impl Future<Output = Result<Keys<Self::Cursor>, Refusal>> + Send;

    /// Reads the next keys. Returns `None` if the store no longer has the state that the read began with.
    fn read(
        &self,
        cursor: Self::Cursor,
    ) -> impl Future<Output = Result<Option<Part<Self::Cursor>>, Refusal>> + Send;

    /// Reads a key for the [details](Row::details). Returns `None` if [`begin`](Self::begin) would not list the key.
    fn get(&self, key: &Bytes) -> impl Future<Output = Result<Option<Row>, Refusal>> + Send;

    /// Converts an event. Returns `None` if the page must not show its key.
    fn row(&self, event: EventRef<'_>) -> Option<Row>;

    /// Names the store without its credentials, and tells whether its values are rows of tables.
    fn describe(&self) -> (String, bool) {
        (String::new(), false)
    }

    /// The prefix of each table, and the columns of its keys if they are known.
    fn tables(&self) -> Vec<(String, Vec<String>)> {
        Vec::new()
    }

    /// The age of the keys, if they come from a source that has one.
    fn freshness(&self) -> Option<Freshness> {
        None
    }

    /// Lists the reasons why the store does not work normally.
    fn problems(&self) -> Vec<String>;
}

/// The start of a read of keys.
#[derive(Debug)]
pub struct Keys<C> {
    /// The state that is read.
    pub bookmark: Bookmark,
    /// The number of keys.
    pub count: u64,
    /// The position before the first key.
    pub cursor: C,
}

/// Some keys, in order.
#[derive(Debug)]
pub struct Part<C> {
    /// The keys and their values.
    pub rows: Vec<Row>,
    /// The position after them. `None` after the last key.
    pub rest: Option<C>,
}

/// Why a browser sees nothing.
#[derive(Debug)]
pub enum Refusal {
    /// A name and a password are missing or wrong.
    LogIn,
    /// The user lacks the permission for these keys.
    Denied(String),
    /// Nobody sees the store now, for this reason.
    Closed(String),
}
