//! The keys that have changed.

use std::task::{Context, Poll};

use super::Latest;
use crate::receives::ReceiveState;
use crate::{Bookmark, Bytes, RecvError, Watcher};

/// Delivers the keys that have changed, without their values. Returned by [`Latest::keys`].
///
/// Use it if the consumer reads current values elsewhere, like a cache that drops entries or a
/// controller with a [`WorkQueue`](crate::WorkQueue). In all other respects it behaves like [`Latest`].
#[derive(Debug)]
#[must_use = "dropping it unregisters its watcher"]
pub struct ChangedKeys {
    latest: Latest,
    receives: ReceiveState,
}

impl Latest {
    /// Delivers only the keys. A key that changes several times before it is received is delivered
    /// once.
    ///
    /// ```
    /// use kvwatch::{Builder, Change, Selector, WatcherExt};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut changed = hub.watch(Selector::all())?.latest().keys();
    /// publisher.publish_transaction([Change::put("a", "1"), Change::delete("b")])?;
    /// publisher.publish(Change::put("a", "2"))?;
    /// drop(publisher);
    /// let keys: Vec<_> = changed.iter().collect::<Result<_, _>>()?;
    /// assert!(keys.contains(&"a".into()) && keys.contains(&"b".into()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn keys(mut self) -> ChangedKeys {
        self.buffer.only_keys = true;
        ChangedKeys {
            latest: self,
            receives: ReceiveState::default(),
        }
    }
}

impl ChangedKeys {
    fn watcher(&mut self) -> Option<&mut Watcher> {
        self.latest.watcher()
    }

    fn position(&self) -> Bookmark {
        self.latest.position()
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, RecvError>> {
        let polled = self.latest.poll_item(cx);
        polled.map_ok(|event| event.key().clone())
    }

    /// Borrows the watcher, for example for its bookmark, its ID or a [`Closer`](crate::Closer).
    pub fn get_ref(&self) -> &Watcher {
        self.latest.get_ref()
    }
}

crate::impl_receives!(ChangedKeys, Bytes);
