//! The selector and the client of each watch, which a hub does not list.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use kvwatch::{Selector, SelectorPart, Watcher, WatcherId};
use parking_lot::Mutex;

use super::rows::{begin, text};

/// The most parts of a selector that the page shows.
const PARTS: usize = 3;

/// The most bytes of a selector that a label keeps. Labels outlive their watches, and no limit counts them.
const SELECTOR_BYTES: usize = 1024;

/// What the page says about a watch.
#[derive(Debug)]
pub(super) struct Label {
    /// The selector as the page shows it.
    pub(super) keys: String,
    /// The keys that a viewer must be allowed to read: the selector, or all keys if that is too large to keep.
    pub(super) scope: Selector,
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
        self.add_as(watcher, watcher.selector(), client);
    }

    /// Like [`add`](Self::add), for a client that knows the keys by other names than the hub.
    pub(crate) fn add_as(&self, watcher: &Watcher, keys: &Selector, client: Option<SocketAddr>) {
        self.insert(watcher, keys, Client::Remote(client));
    }

    pub(super) fn insert(&self, watcher: &Watcher, selector: &Selector, client: Client) {
        let scope = if size(selector) <= SELECTOR_BYTES {
            selector.clone()
        } else {
            Selector::all()
        };
        let keys = describe(selector);
        let label = Arc::new(Label {
            keys,
            scope,
            client,
        });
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

/// The approximate memory of a selector, in bytes.
fn size(selector: &Selector) -> usize {
    let keys = |part| match part {
        SelectorPart::Exact(key) | SelectorPart::Prefix(key) | SelectorPart::FromKey(key) => {
            key.len()
        }
        SelectorPart::Range(start, end) => start.len() + end.len(),
        _ => 0,
    };
    let parts = selector.parts();
    parts.map(|part| size_of::<Selector>() + keys(part)).sum()
}

/// Writes a selector with one character for each byte, like a key.
fn describe(selector: &Selector) -> String {
    let key = |key: &[u8]| text(begin(key));
    let parts = selector.parts().take(PARTS).map(|part| match part {
        // A user without rows watches this key, which no row can have.
        SelectorPart::Exact(exact) if exact.ends_with(b"/%%") => "no rows".to_owned(),
        SelectorPart::Exact(exact) => key(exact),
        SelectorPart::Prefix(prefix) => key(prefix) + "*",
        // etcd's clients ask for a prefix as a range.
        SelectorPart::Range([start @ .., low], [end @ .., high])
            if start == end && low.checked_add(1) == Some(*high) =>
        {
            key(&[start, &[*low]].concat()) + "*"
        }
        SelectorPart::Range(start, end) => format!("{} .. {}", key(start), key(end)),
        SelectorPart::FromKey(start) => key(start) + " ..",
        _ => "all keys".to_owned(),
    });
    let parts = parts.collect::<Vec<_>>().join(", ");
    match selector.parts().skip(PARTS).count() {
        0 => parts,
        more => format!("{parts} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use kvwatch::Builder;

    use super::*;

    #[test]
    fn keeps_little_of_large_selectors() {
        let (_publisher, hub) = Builder::new().spawn().unwrap();
        let (labels, long) = (Labels::default(), "k".repeat(100_000));
        for selector in [
            Selector::exact(&long),
            Selector::prefix(&long),
            Selector::from_key(&long),
            Selector::range("k"..long.as_str()),
            Selector::any((0..10_000).map(|nth| Selector::exact(format!("k{nth}")))),
        ] {
            let watcher = hub.watch(&selector).unwrap();
            labels.add(&watcher, None);
            let label = labels.get(watcher.id()).unwrap();
            let bytes = format!("{label:?}").len();
            assert!(bytes < 2 * SELECTOR_BYTES, "{bytes}");
            assert!(label.keys.starts_with('k') && label.scope.covers(&selector));
        }
    }
}
