//! Receiving in tasks, on any executor.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::stream::{FusedStream, Stream};

use super::Watcher;
use super::iter::item;
use super::stream::BatchStream;
use crate::batch::Batch;
use crate::error::RecvError;
use crate::event::Event;

/// The most events that a task receives in a row. Then the watcher lets the other tasks run, and so the
/// timers of a runtime. It is a few microseconds of receiving.
const EVENTS_IN_A_ROW: u16 = 256;

/// # Receiving in a task
impl Watcher {
    /// Waits for the next event without blocking the thread. It works on any executor and needs no
    /// runtime.
    ///
    /// A watcher that always has events yields to other tasks after every 256 events: the future returns `Pending` once
    /// and wakes its task immediately. [`poll_recv`](Self::poll_recv) has no such limit.
    ///
    /// Cancel safe: a dropped future has received nothing, and the next receive returns the event. To
    /// limit the wait, wrap it in your runtime's timeout.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, RecvError};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// # drop(publisher);
    /// loop {
    ///     match watcher.recv_async().await {
    ///         Ok(event) => println!("{event:?}"),
    ///         Err(RecvError::Lagged(missed)) => println!("read the store again: {missed}"),
    ///         Err(RecvError::Closed(_)) => break,
    ///     }
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`recv`](Self::recv).
    pub async fn recv_async(&mut self) -> Result<Event, RecvError> {
        poll_fn(|cx| self.poll_next_event(cx)).await
    }

    /// Waits for events and takes all available ones, like [`recv_batch`](Self::recv_batch), without
    /// blocking the thread. Yields to other tasks like [`recv_async`](Self::recv_async).
    ///
    /// Cancel safe: a dropped future has received nothing. Every event of a returned batch counts as
    /// delivered, so read the batch before the next `.await` that may be cancelled.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Selector};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch(Selector::all())?;
    /// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "2")])?;
    /// assert_eq!(watcher.recv_batch_async().await?.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`recv_batch`](Self::recv_batch).
    pub async fn recv_batch_async(&mut self) -> Result<Batch<'_>, RecvError> {
        let poll = |cx: &mut Context<'_>| match self.gives_way(cx) {
            true => Poll::Pending,
            false => self.poll_ready(cx),
        };
        poll_fn(poll).await?;
        self.count_received(self.receiver.ready_len());
        // Only this borrow of the watcher can take what is ready.
        Ok(self.pop_all())
    }

    /// Turns this into a [`Stream`] of transactions. Each item is a `Vec` with the matching events of one transaction,
    /// in order. After you have handled an item, save the watcher's bookmark, `stream.get_ref().bookmark()`. It never
    /// stands in the middle of a transaction.
    ///
    /// ```
    /// use futures::StreamExt;
    /// # use kvwatch_core::{Builder, Change, Selector};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut transactions = hub.watch(Selector::all())?.transactions();
    /// publisher.publish_transaction([Change::put("a", "1"), Change::delete("b")])?;
    /// publisher.publish(Change::put("a", "2"))?;
    /// assert_eq!(transactions.next().await.unwrap()?.len(), 2);
    /// assert_eq!(transactions.next().await.unwrap()?.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn transactions(self) -> BatchStream {
        BatchStream { watcher: self }
    }

    /// Polls for the next event, and lets other tasks run now and then.
    fn poll_next_event(&mut self, cx: &mut Context<'_>) -> Poll<Result<Event, RecvError>> {
        if self.gives_way(cx) {
            return Poll::Pending;
        }
        let polled = self.poll_recv(cx);
        match polled {
            Poll::Ready(_) => self.count_received(1),
            Poll::Pending => self.receiver.in_a_row = 0,
        }
        polled
    }

    pub(crate) fn count_received(&mut self, events: usize) {
        let events = u16::try_from(events).unwrap_or(u16::MAX);
        self.receiver.in_a_row = self.receiver.in_a_row.saturating_add(events);
    }

    /// Whether this task has received so much in a row that others should run first. Then it is woken, to
    /// poll again after them.
    pub(crate) fn gives_way(&mut self, cx: &Context<'_>) -> bool {
        let gives_way = self.receiver.in_a_row >= EVENTS_IN_A_ROW;
        if gives_way {
            self.receiver.in_a_row = 0;
            cx.waker().wake_by_ref();
        }
        gives_way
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
        if this.receiver.terminated {
            return Poll::Ready(None);
        }
        this.poll_next_event(cx)
            .map(|received| item(received, &mut this.receiver.terminated))
    }
}

impl FusedStream for Watcher {
    fn is_terminated(&self) -> bool {
        self.receiver.terminated
    }
}
