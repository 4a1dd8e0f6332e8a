//! Watchers as streams, of events or of whole transactions.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::stream::{FusedStream, Stream};

use super::Watcher;
use super::iter::item;
use crate::error::RecvError;
use crate::event::Event;

/// A stream of transactions, returned by [`Watcher::transactions`]. Each item holds the matching events of one
/// transaction in order, and is never empty.
///
/// The stream reports lags and ends, and yields to other tasks, as the [`Watcher`]'s own stream does. Each transaction is
/// collected into a new `Vec`. [`Watcher::recv_batch_async`] lends whole transactions without that allocation.
///
/// Cancel safe: events leave the watcher only in the poll that returns them.
#[derive(Debug)]
#[must_use = "a stream that is dropped unregisters its watcher"]
pub struct BatchStream {
    pub(super) watcher: Watcher,
}

impl BatchStream {
    /// Borrows the watcher, for example for its progress, its ID or a [`Closer`](crate::Closer).
    pub fn get_ref(&self) -> &Watcher {
        &self.watcher
    }

    /// Returns the watcher, with all events not yet received.
    pub fn into_inner(self) -> Watcher {
        self.watcher
    }
}

impl Stream for BatchStream {
    type Item = Result<Vec<Event>, RecvError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let watcher = &mut self.watcher;
        if watcher.is_terminated() {
            return Poll::Ready(None);
        }
        if watcher.gives_way(cx) {
            return Poll::Pending;
        }
        let polled = watcher.poll_recv_batch(cx).map_ok(|batch| {
            let first = batch.transactions().next().expect("it is never empty");
            let revision = first.revision();
            let events: Vec<_> = first.iter().map(|event| event.to_event()).collect();
            batch.put_back_from(revision + 1);
            events
        });
        if let Poll::Ready(Ok(events)) = &polled {
            watcher.count_received(events.len());
        }
        polled.map(|received| item(received, &mut watcher.terminated))
    }
}

impl FusedStream for BatchStream {
    fn is_terminated(&self) -> bool {
        self.watcher.is_terminated()
    }
}

/// Yields the results of [`recv_async`](Watcher::recv_async). A lag is an `Err` item, after which the
/// stream continues. An abnormal end is one `Err` item. After that item, a shutdown or a close, the
/// stream returns `None` forever.
///
/// Cancel safe: an event leaves the watcher in the poll that returns it.
///
/// ```
/// use futures::StreamExt;
/// # use kvwatch_core::{Builder, Change};
/// # futures::executor::block_on(async {
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch("a")?;
/// publisher.publish(Change::put("a", "1"))?;
/// drop(publisher);
/// while let Some(event) = watcher.next().await {
///     println!("{:?}", event?.value());
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
impl Stream for Watcher {
    type Item = Result<Event, RecvError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.terminated {
            return Poll::Ready(None);
        }
        this.poll_next_event(cx)
            .map(|received| item(received, &mut this.terminated))
    }
}

impl FusedStream for Watcher {
    fn is_terminated(&self) -> bool {
        self.terminated
    }
}
