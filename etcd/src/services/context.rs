//! What the services of a server share: the history that they serve, and what bounds them.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvwatch::{Hub, Revision, Watcher};

use super::claims::Claims;
use super::event_cache::EventCache;
use super::node::Node;
use super::quota::Quota;
use super::waiters::Waiters;
use crate::limits::Limits;
use crate::wire::etcdserverpb::ResponseHeader;

/// A hub, and what belongs to its revisions.
#[derive(Clone)]
pub(crate) struct History {
    pub(crate) hub: Hub,
    pub(crate) node: Arc<Node>,
    pub(crate) event_cache: Arc<EventCache>,
    /// The hub's start revision, if it is from the clock, and the server knows that no other one has these revisions.
    pub(crate) clock_start: Option<Revision>,
}

impl History {
    pub(crate) fn new(hub: Hub, node: Arc<Node>) -> Self {
        Self {
            hub,
            node,
            event_cache: Arc::default(),
            clock_start: None,
        }
    }

    /// A complete header with the hub's current revision.
    pub(crate) fn header(&self) -> Option<ResponseHeader> {
        self.node.header(self.hub.revision())
    }

    /// Completes a header that has only a revision.
    pub(crate) fn fill_header(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = self.node.header(revision.cast_unsigned());
    }
}

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History")
            .field("hub", &self.hub)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Bounds {
    pub(crate) limits: Arc<Limits>,
    pub(crate) quota: Arc<Quota>,
    pub(crate) waiters: Waiters,
    pub(crate) claims: Claims,
    pub(crate) progress_interval: Duration,
    pub(crate) observer: Observer,
}

impl Bounds {
    pub(crate) fn new(limits: Limits, progress_interval: Duration) -> Self {
        Self {
            limits: Arc::new(limits),
            quota: Arc::default(),
            waiters: Waiters::default(),
            claims: Claims::default(),
            progress_interval,
            observer: Observer::default(),
        }
    }
}

/// Learns the watcher and the client of each new watch, once it is set.
#[derive(Clone, Default)]
pub(crate) struct Observer(pub(crate) Arc<OnceLock<Observe>>);

type Observe = Box<dyn Fn(&Watcher, Option<SocketAddr>) + Send + Sync>;

impl fmt::Debug for Observer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observer").finish_non_exhaustive()
    }
}
