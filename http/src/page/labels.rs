//! The selector and the client of each watch, which a hub does not list.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use kvwatch::{Selector, Watcher, WatcherId};
use parking_lot::Mutex;

/// What the page says about a watch.
#[derive(Debug)]
pub(super) struct Label {
    pub(super) selector: Selector,
    pub(super) client: Client,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Client {
    /// A page like this one.
    Page,
    /// A Unix socket has no address.
    Remote(Option<SocketAddr>),
}

/// The labels of the watchers of one hub. Clones share them. The page removes those of ended watchers.
#[derive(Clone, Debug, Default)]
pub struct Labels(Arc<Mutex<BTreeMap<WatcherId, Arc<Label>>>>);

impl Labels {
    /// Records that a new watcher serves this client.
    pub fn add(&self, watcher: &Watcher, client: Option<SocketAddr>) {
        self.insert(watcher, Client::Remote(client));
    }

    pub(super) fn insert(&self, watcher: &Watcher, client: Client) {
        let selector = watcher.selector().clone();
        let label = Arc::new(Label { selector, client });
        self.0.lock().insert(watcher.id(), label);
    }

    pub(super) fn get(&self, id: WatcherId) -> Option<Arc<Label>> {
        self.0.lock().get(&id).cloned()
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().len()
    }

    pub(super) fn newest(&self) -> Option<WatcherId> {
        self.0.lock().last_key_value().map(|(id, _)| *id)
    }

    pub(super) fn retain(&self, keep: impl Fn(WatcherId) -> bool) {
        self.0.lock().retain(|id, _| keep(*id));
    }
}
