//! The part of a revision that a subscription has received.

use std::fmt;

use crate::{Bookmark, Event, Hub, WatchError, Watcher};

/// The first events of a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Partial {
    pub(super) revision: Bookmark,
    events: u64,
    /// FNV-1a of their keys. It is stored, so the hashers of the standard library will not do.
    keys: u64,
}

impl Partial {
    /// The part that ends with this event, which was received after those of `before`.
    pub(super) fn after(before: Option<Self>, event: &Event) -> Self {
        let revision = event.bookmark();
        let before = before.filter(|before| before.revision == revision);
        let (events, keys) = before.map_or((0, 0xcbf2_9ce4_8422_2325), |it| (it.events, it.keys));
        let add = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
        Self {
            revision,
            events: events + 1,
            keys: event.key().iter().chain(&[0xff]).fold(keys, add),
        }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self {
            revision: words.next()?.parse().ok()?,
            events: words.next()?.parse().ok()?,
            keys: words.next()?.parse().ok()?,
        })
    }

    /// Takes these events out of a new watcher, and returns them as a part. Takes nothing if the watcher begins with
    /// others, as it does with another selector.
    pub(super) fn skip(self, hub: &Hub, watcher: &mut Watcher) -> Result<Option<Self>, WatchError> {
        let (start, selector, options) = (
            watcher.bookmark(),
            watcher.selector().clone(),
            watcher.options(),
        );
        let watch = |after| hub.watch_with(selector.clone(), options.clone().after(after));
        // A store that has lost the revision may have another one of this number.
        if self.revision.revision <= start.revision || watch(self.revision).is_err() {
            return Ok(None);
        }
        let mut skipped = None;
        for _ in 0..self.events {
            match watcher.try_recv() {
                Ok(event) if event.revision() == self.revision.revision => {
                    skipped = Some(Self::after(skipped, &event));
                }
                _ => break,
            }
        }
        if skipped.is_some_and(|it| (it.events, it.keys) == (self.events, self.keys)) {
            return Ok(skipped);
        }
        *watcher = watch(start)?;
        Ok(None)
    }
}

impl fmt::Display for Partial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.revision, self.events, self.keys)
    }
}
