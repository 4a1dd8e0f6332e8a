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
        let revision = event.transaction_bookmark();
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
    /// others, as it does with another selector. Fails if the store has lost their revision.
    pub(super) fn skip(self, hub: &Hub, watcher: &mut Watcher) -> Result<Option<Self>, WatchError> {
        let (start, selector, options) = (
            watcher.bookmark(),
            watcher.selector().clone(),
            watcher.options(),
        );
        let watch = |after| hub.watch_with(selector.clone(), options.clone().after(after));
        // A store that has lost the revision may have another one of this number.
        match watch(self.revision) {
            Err(lost @ WatchError::RolledBack { .. }) => return Err(lost),
            Ok(_) if self.revision.revision > start.revision => {}
            _ => return Ok(None),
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

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use crate::subscription::{Positions, SubscribeError};
    use crate::{
        Bookmark, Builder, Change, Hub, Publisher, Selector, Subscription, WatchError, WatchOptions,
    };

    #[derive(Default)]
    struct Stored(Option<Bookmark>, Option<String>);

    impl Positions for &mut Stored {
        type Error = Infallible;

        fn load(&mut self, _: &str) -> Result<Option<Bookmark>, Infallible> {
            Ok(self.0)
        }

        fn store(&mut self, _: &str, position: Bookmark) -> Result<(), Infallible> {
            **self = Stored(Some(position), None);
            Ok(())
        }

        fn store_partial(&mut self, _: &str, partial: &str) -> Result<(), Infallible> {
            self.1 = Some(partial.to_owned());
            Ok(())
        }

        fn load_partial(&mut self, _: &str) -> Result<Option<String>, Infallible> {
            Ok(self.1.clone())
        }
    }

    type Opened<'a> = Result<Subscription<&'a mut Stored>, SubscribeError<Infallible>>;

    fn open<'a>(hub: &Hub, stored: &'a mut Stored) -> Opened<'a> {
        Subscription::open(hub, "", Selector::all(), WatchOptions::new(), stored)
    }

    /// Acknowledges the first of two events in revision 1.
    fn acknowledge_half() -> (Publisher, Hub, Stored) {
        let (mut publisher, hub) = Builder::new().spawn().unwrap();
        let mut stored = Stored::default();
        let mut jobs = open(&hub, &mut stored).unwrap();
        let changes = ["a", "b"].map(|key| Change::put(key, ""));
        publisher.publish_transaction(changes).unwrap();
        jobs.recv().unwrap();
        jobs.ack().unwrap();
        drop(jobs);
        (publisher, hub, stored)
    }

    #[test]
    fn beginning_again_forgets_the_acknowledged_part() {
        let (_publisher, hub, mut stored) = acknowledge_half();
        assert_eq!(open(&hub, &mut stored).unwrap().recv().unwrap().key(), "b");
        let again = WatchOptions::new().start_revision(1);
        let begun = Subscription::begin(&hub, "", Selector::all(), again, &mut stored);
        begun.unwrap().ack().unwrap();
        assert_eq!(open(&hub, &mut stored).unwrap().recv().unwrap().key(), "a");
    }

    #[test]
    fn acknowledged_part_of_a_lost_commit_is_refused() {
        let (_publisher, hub, mut stored) = acknowledge_half();
        let restored = Builder::new().start_revision(0).continues(hub.lineage());
        let (_publisher, hub) = restored.spawn().unwrap();
        let (requested, kept) = (1, 0);
        let lost = SubscribeError::Watch(WatchError::RolledBack { requested, kept });
        assert_eq!(open(&hub, &mut stored).unwrap_err(), lost);

        // A position that the consumer stores in its own transaction leaves the old part behind.
        stored.0 = Some(hub.bookmark());
        assert!(open(&hub, &mut stored).is_ok());
    }
}
