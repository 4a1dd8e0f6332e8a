//! Streams of events, batches and transactions that never yield while events are available.
//!
//! A [`Watcher`] is itself a [`Stream`], and periodically yields to other tasks. The streams in this
//! module do not: `poll_next` is pending only if there is no event. They need no runtime and spawn no
//! task.
//!
//! A stream produces the same items as its [`Watcher`], in the same order. A lag is an `Err` item in
//! place of the missed events, after which the stream continues. An abnormal end (see
//! [`EndReason::is_normal`](crate::EndReason::is_normal)) is one `Err` item. After that item, a
//! shutdown or a close, the stream returns `None` forever.
//!
//! # Cancel safety
//!
//! All futures in this module, including `next()`, are cancel safe: dropping one, in `select!` or
//! elsewhere, loses no event or lag. An event leaves the watcher only in the poll that returns it. Only
//! the task that polled last is woken.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::stream::{FusedStream, Stream};

use super::Watcher;
use super::iter::item;
use crate::batch::Batch;
use crate::error::RecvError;
use crate::event::Event;

/// A stream over a watcher that is ready whenever events are available. A [`Watcher`] is itself a
/// stream, which also yields to other tasks.
///
/// Lagging, dropping and closing work as for the [`Watcher`].
///
/// ```
/// use futures::StreamExt;
/// # use kvwatch_core as kvwatch;
/// use kvwatch::stream::WatchStream;
/// use kvwatch::{Builder, Change};
///
/// # futures::executor::block_on(async {
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut events = WatchStream::new(hub.watch("a")?);
/// publisher.publish_transaction([Change::put("a", "1"), Change::put("a", "2")])?;
/// publisher.publish(Change::delete("a"))?;
/// drop(publisher);
///
/// assert_eq!(events.recv().await?.value().unwrap(), "1");
/// assert_eq!(events.next().await.unwrap()?.value().unwrap(), "2");
/// assert_eq!(events.next().await.unwrap()?.value(), None);
/// assert!(events.next().await.is_none());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
#[must_use = "a stream that is dropped unregisters its watcher"]
pub struct WatchStream {
    watcher: Watcher,
}

impl WatchStream {
    /// Wraps a watcher. Nothing is taken from it before the first poll.
    pub fn new(mut watcher: Watcher) -> Self {
        watcher.receiver.terminated = false;
        Self { watcher }
    }

    /// Waits for the next event, like [`Watcher::recv`], without blocking the thread.
    ///
    /// Cancel safe: a dropped future has received nothing, and the next receive gets the event.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut events = hub.watch("a")?.into_stream();
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(events.recv().await?.revision(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`Watcher::recv`]. Once the watcher has ended, every call returns [`RecvError::Closed`],
    /// whether the end was normal or not.
    pub async fn recv(&mut self) -> Result<Event, RecvError> {
        poll_fn(|cx| self.watcher.poll_recv(cx)).await
    }

    /// Waits for events and borrows all available ones, like [`Watcher::recv_batch`], without blocking
    /// the thread.
    ///
    /// Cancel safe: a dropped future has received nothing. A batch that was returned counts as
    /// received, whether its events are read or not, so read it before the next `.await` that may
    /// be cancelled.
    ///
    /// ```
    /// # use kvwatch_core::stream::WatchStream;
    /// # use kvwatch_core::{Builder, Change, Selector};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut events = WatchStream::new(hub.watch(Selector::all())?);
    /// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "2")])?;
    /// let batch = events.recv_batch().await?;
    /// assert_eq!(batch.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`recv`](Self::recv). A lag is reported between two batches, never inside one.
    pub async fn recv_batch(&mut self) -> Result<Batch<'_>, RecvError> {
        poll_fn(|cx| self.watcher.poll_ready(cx)).await?;
        // Does not block: an event is available, and only this borrow of the watcher can take it.
        self.watcher.recv_batch()
    }

    /// Turns this into a stream of batches.
    ///
    /// ```
    /// use futures::StreamExt;
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::{Builder, Change, Selector};
    ///
    /// # futures::executor::block_on(async {
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut batches = hub.watch(Selector::all())?.into_stream().batches();
    /// publisher.publish_transaction([Change::put("a", "1"), Change::delete("b")])?;
    /// let batch = batches.next().await.unwrap()?;
    /// assert_eq!([batch[0].key(), batch[1].key()], ["a", "b"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn batches(self) -> BatchStream {
        BatchStream {
            stream: self,
            by_transaction: false,
            in_turns: false,
        }
    }

    /// Turns this into a stream that yields the events of one transaction per item. A consumer that
    /// stores the revision of the last item can resume without missing part of a transaction.
    ///
    /// ```
    /// use futures::StreamExt;
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::{Builder, Change, Selector};
    ///
    /// # futures::executor::block_on(async {
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut transactions = hub.watch(Selector::all())?.into_stream().transactions();
    /// publisher.publish_transaction([Change::put("a", "1"), Change::delete("b")])?;
    /// publisher.publish(Change::put("a", "2"))?;
    /// assert_eq!(transactions.next().await.unwrap()?.len(), 2);
    /// assert_eq!(transactions.next().await.unwrap()?.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn transactions(self) -> BatchStream {
        BatchStream {
            stream: self,
            by_transaction: true,
            in_turns: false,
        }
    }

    /// Borrows the watcher, for example for its progress, its ID or a [`Closer`](crate::Closer).
    pub fn get_ref(&self) -> &Watcher {
        &self.watcher
    }

    /// Mutably borrows the watcher. Its receive methods can be mixed freely with the stream.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut events = hub.watch("a")?.into_stream();
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(events.get_mut().recv()?.revision(), 1); // Blocks the thread.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn get_mut(&mut self) -> &mut Watcher {
        &mut self.watcher
    }

    /// Returns the watcher, with all events not yet received, for use on another thread, in
    /// another task or in another runtime.
    ///
    /// ```
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::{Builder, Change};
    ///
    /// # futures::executor::block_on(async {
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut events = hub.watch("a")?.into_stream();
    /// publisher.publish_transaction([Change::put("a", "1"), Change::put("a", "2")])?;
    /// assert_eq!(events.recv().await?.value().unwrap(), "1");
    ///
    /// let mut watcher = events.into_inner();
    /// assert_eq!(watcher.recv()?.value().unwrap(), "2");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn into_inner(self) -> Watcher {
        self.watcher
    }
}

impl From<Watcher> for WatchStream {
    fn from(watcher: Watcher) -> Self {
        Self::new(watcher)
    }
}

impl Stream for WatchStream {
    type Item = Result<Event, RecvError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let watcher = &mut self.watcher;
        if watcher.is_terminated() {
            return Poll::Ready(None);
        }
        let polled = watcher.poll_recv(cx);
        polled.map(|received| item(received, &mut watcher.receiver.terminated))
    }
}

impl FusedStream for WatchStream {
    fn is_terminated(&self) -> bool {
        self.watcher.is_terminated()
    }
}

/// A stream of batches, returned by [`WatchStream::batches`] and [`WatchStream::transactions`]. Each
/// batch holds whole transactions in order, and is never empty.
///
/// Lagging, dropping and closing work as for [`WatchStream`]. Each batch is collected into a new `Vec`;
/// [`WatchStream::recv_batch`] lends a batch without that allocation.
///
/// ```
/// use futures::StreamExt;
/// # use kvwatch_core as kvwatch;
/// use kvwatch::stream::WatchStream;
/// use kvwatch::{Builder, Change, Selector};
///
/// # futures::executor::block_on(async {
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut batches = WatchStream::new(hub.watch(Selector::all())?).batches();
/// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "2")])?;
/// assert_eq!(batches.next().await.unwrap()?.len(), 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
#[derive(Debug)]
#[must_use = "a stream that is dropped unregisters its watcher"]
pub struct BatchStream {
    stream: WatchStream,
    /// One transaction at a time.
    by_transaction: bool,
    /// Whether it lets other tasks run now and then.
    in_turns: bool,
}

impl BatchStream {
    /// Lets other tasks run now and then, as the watcher itself does.
    pub(crate) fn in_turns(self) -> Self {
        let in_turns = true;
        Self { in_turns, ..self }
    }

    /// Borrows the watcher, for example for its progress, its ID or a [`Closer`](crate::Closer).
    pub fn get_ref(&self) -> &Watcher {
        self.stream.get_ref()
    }

    /// Returns the watcher, with all events not yet received.
    pub fn into_inner(self) -> Watcher {
        self.stream.into_inner()
    }
}

impl Stream for BatchStream {
    type Item = Result<Vec<Event>, RecvError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let (by_transaction, in_turns) = (self.by_transaction, self.in_turns);
        let watcher = &mut self.stream.watcher;
        if watcher.is_terminated() {
            return Poll::Ready(None);
        }
        if in_turns && watcher.gives_way(cx) {
            return Poll::Pending;
        }
        let polled = watcher.poll_recv_batch(cx);
        let owned = polled.map_ok(|batch| {
            if !by_transaction {
                return batch.iter().map(|event| event.to_event()).collect();
            }
            let first = batch.transactions().next().expect("it is never empty");
            let (events, revision) = (first.iter(), first.revision());
            let events: Vec<_> = events.map(|event| event.to_event()).collect();
            batch.put_back_from(revision + 1);
            events
        });
        if let Poll::Ready(Ok(events)) = &owned {
            watcher.count_received(events.len());
        }
        owned.map(|received| item(received, &mut watcher.receiver.terminated))
    }
}

impl FusedStream for BatchStream {
    fn is_terminated(&self) -> bool {
        self.stream.is_terminated()
    }
}
