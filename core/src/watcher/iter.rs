//! The iterators of a watcher.

use std::iter::FusedIterator;

use super::Watcher;
use crate::error::{RecvError, TryRecvError};
use crate::event::Event;

/// A blocking iterator over events, returned by [`Watcher::iter`].
///
/// ```
/// # use kvwatch_core::{Builder, Change};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let mut watcher = hub.watch("a")?;
/// publisher.publish_transaction([Change::put("a", "1"), Change::put("a", "2")])?;
/// drop(publisher);
/// let mut events = watcher.iter();
/// assert_eq!(events.next().unwrap()?.value().unwrap(), "1");
/// assert_eq!(events.count(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "iterators do nothing until they are used"]
pub struct Iter<'a> {
    pub(super) watcher: &'a mut Watcher,
    pub(super) ended: bool,
}

/// An iterator over the available events, returned by [`Watcher::try_iter`].
///
/// ```
/// # use kvwatch_core::{Builder, Change};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let mut watcher = hub.watch("a")?;
/// publisher.publish(Change::put("a", "1"))?;
/// for event in watcher.try_iter() {
///     println!("{:?}", event?);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "iterators do nothing until they are used"]
pub struct TryIter<'a> {
    pub(super) watcher: &'a mut Watcher,
    pub(super) ended: bool,
}

/// The item for a receive's result. Sets `ended` at the end; a normal end is no item.
pub(super) fn item<T>(
    received: Result<T, RecvError>,
    ended: &mut bool,
) -> Option<Result<T, RecvError>> {
    if let Err(RecvError::Closed(reason)) = received {
        *ended = true;
        if reason.is_normal() {
            return None;
        }
    }
    Some(received)
}

impl Iterator for Iter<'_> {
    type Item = Result<Event, RecvError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        item(self.watcher.recv(), &mut self.ended)
    }
}

impl FusedIterator for Iter<'_> {}

impl Iterator for TryIter<'_> {
    type Item = Result<Event, RecvError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let received = match self.watcher.try_recv() {
            Ok(event) => Ok(event),
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Lagged(lagged)) => Err(RecvError::Lagged(lagged)),
            Err(TryRecvError::Closed(reason)) => Err(RecvError::Closed(reason)),
        };
        item(received, &mut self.ended)
    }
}
