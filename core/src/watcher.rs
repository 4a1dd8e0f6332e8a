//! The receiving end of a watch.

mod closer;
mod iter;
mod receive;
mod skip;
pub mod stream;

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::batch::Batch;
use crate::bookmark::Bookmark;
use crate::change::Revision;
use crate::end::EndReason;
use crate::engine::catch_up::HistoryCursor;
use crate::engine::scheduler::receiving::ReceiverState;
use crate::error::{RecvError, RecvTimeoutError, TryRecvError};
use crate::event::Event;
use crate::id::WatcherId;
use crate::log::records::Records;
use crate::log::runs::Runs;
use crate::options::{WatchOptions, Writer};
use crate::reached::Reached;
use crate::selector::Selector;
pub use closer::Closer;
pub use iter::{Iter, TryIter};
use skip::Read;
use stream::BatchStream;

/// Receives every matching event once and in order, or an error that names the missed revisions.
///
/// Blocking, async, polling and batch receives, iterators and the stream can be mixed freely.
///
/// | section | start with |
/// | --- | --- |
/// | [Receiving events](#receiving-events) | [`recv`](Self::recv), [`try_recv`](Self::try_recv) |
/// | [Receiving in a task](#receiving-in-a-task) | [`recv_async`](Self::recv_async) |
/// | [Receiving batches](#receiving-batches) | [`recv_batch`](Self::recv_batch) |
/// | [Polling](#polling) | [`poll_recv`](Self::poll_recv) |
/// | [Iterating](#iterating) | [`iter`](Self::iter) |
/// | [Position, state and options](#position-state-and-options) | [`bookmark`](Self::bookmark) |
/// | [Keeping a copy](#keeping-a-copy) | [`skip_to`](Self::skip_to) |
/// | [Ending a watch](#ending-a-watch) | [`drain`](Self::drain), [`close`](Self::close) |
///
/// - **Lagging:** a slow watcher delays nobody. Its queue holds up to [`capacity`](Self::capacity)
///   events. Beyond that it catches up from the history at its own pace, without gaps or duplicates,
///   and then returns to live events. If the history no longer has the next event, the watcher gets
///   [`RecvError::Lagged`] with the missed revisions, and resumes after them. With
///   [`Overflow::Cancel`](crate::Overflow::Cancel) it ends instead.
/// - **Dropping:** `drop` unregisters the watcher and frees its events before it returns. A leaked
///   watcher holds at most one full queue, and the buffer described below.
/// - **Closing:** after the publisher is dropped, the watcher receives everything published. Every
///   later receive returns [`RecvError::Closed`] with the reason.
///
/// A receive takes all queued events up to the next lag, in whole transactions, and buffers those that it does not
/// return. `capacity` limits the events queued in addition to that buffer.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change, RecvError, Selector};
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch(Selector::prefix("app/"))?;
/// publisher.publish(Change::put("app/port", "80"))?;
/// drop(publisher);
///
/// for event in &mut watcher {
///     match event {
///         Ok(event) => println!("{:?} = {:?}", event.key(), event.value()),
///         Err(RecvError::Lagged(missed)) => println!("read the store again: {missed}"),
///         Err(error) => return Err(error.into()),
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[doc(alias = "WatcherHandle")]
#[must_use = "a watcher that is dropped is unregistered"]
// The fields that each receive reads come first: with very many watchers, each cache line is a miss.
#[repr(C)]
pub struct Watcher {
    /// Undelivered runs, taken from the queue or read from the history.
    ready: Runs,
    /// The proxy of the first ready run, while its events are delivered one by one.
    proxy: Option<Arc<Records>>,
    /// The number of events of the first ready run that were delivered.
    delivered: u32,
    /// The number of events that a task has received since it last yielded.
    in_a_row: u16,
    scheduling: ReceiverState,
    /// Whether the watcher has ended as a stream.
    terminated: bool,
    /// The writer whose changes this watcher skips.
    not_by: Option<Writer>,
    /// The last revision of the events and lags that the watcher has taken, including those in `ready`.
    passed: Revision,
    /// The consumer's last read of the store. Boxed, because few watchers need it.
    read: Option<Box<Read>>,
    pub(crate) closer: Closer,
    pub(crate) cursor: HistoryCursor,
    selector: Selector,
    start: Revision,
    /// The bookmark stays at or below this revision, because a wrapper has not yet delivered the later events.
    pub(crate) bookmark_limit: Revision,
}

/// # Receiving events
impl Watcher {
    /// Blocks the thread until the next event arrives. In a task, call [`recv_async`](Self::recv_async) instead:
    /// blocking there can hang the runtime.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, RecvError};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// # publisher.publish(Change::put("a", "1"))?;
    /// # drop(publisher);
    /// loop {
    ///     match watcher.recv() {
    ///         Ok(event) => println!("{event:?}"),
    ///         Err(RecvError::Lagged(missed)) => println!("read the store again: {missed}"),
    ///         Err(RecvError::Closed(_)) => break,
    ///     }
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Lagged`](RecvError::Lagged) in place of missed events. [`Closed`](RecvError::Closed) once the
    /// watcher has ended, and on every later call.
    pub fn recv(&mut self) -> Result<Event, RecvError> {
        self.fill_until(None)?;
        Ok(self.pop())
    }

    /// Returns the next event without waiting for a publish. After `publish` returns, `try_recv` finds the event,
    /// except in the two cases under Errors.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, TryRecvError};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// assert_eq!(watcher.try_recv(), Err(TryRecvError::Empty));
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(watcher.try_recv()?.value().unwrap(), "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Cost
    /// Before it reports `Empty`, this call dispatches the events that were published before it. That is at most the
    /// contents of [the publisher's queue](crate::Builder::ingress_capacity).
    ///
    /// If another thread is already dispatching, this call waits until those events are dispatched: it spins briefly,
    /// and then sleeps 50 µs at a time. It is therefore delayed if the operating system suspends that thread. It
    /// never waits while another consumer handles an event. A watcher that is behind also reads the history.
    ///
    /// # Errors
    /// [`Empty`](TryRecvError::Empty) if no event is waiting, and the errors of [`recv`](Self::recv). In two cases,
    /// the call can return `Empty` although a matching event is already published: while the store's log is
    /// [unavailable](crate::ReplayError::Unavailable), and if [`inline_dispatch`](crate::Builder::inline_dispatch) is
    /// off.
    pub fn try_recv(&mut self) -> Result<Event, TryRecvError> {
        self.try_fill()?;
        Ok(self.pop())
    }

    /// Blocks the thread for up to `timeout`, until the next event arrives. In a task, wrap
    /// [`recv_async`](Self::recv_async) in your runtime's timeout instead.
    ///
    /// A queued event is returned even if the timeout has expired. A short timeout can expire while published events
    /// are still being dispatched or read from the history. To learn whether any event is waiting, use
    /// [`try_recv`](Self::try_recv).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, RecvTimeoutError};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// let nothing = watcher.recv_timeout(Duration::from_millis(1));
    /// assert_eq!(nothing, Err(RecvTimeoutError::Timeout));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Timeout`](RecvTimeoutError::Timeout) if no event arrives in time, and the errors of
    /// [`recv`](Self::recv).
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Event, RecvTimeoutError> {
        self.wait(Instant::now().checked_add(timeout))?;
        Ok(self.pop())
    }

    /// Blocks the thread until the next event arrives, or until `deadline`. In a task, wrap
    /// [`recv_async`](Self::recv_async) in your runtime's timeout instead.
    ///
    /// Returns an available event even after the deadline, so a loop must check the time itself.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::time::{Duration, Instant};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// # publisher.publish(Change::put("a", "1"))?;
    /// // However many events come, this ends in time.
    /// let deadline = Instant::now() + Duration::from_millis(10);
    /// while Instant::now() < deadline
    ///     && let Ok(event) = watcher.recv_deadline(deadline)
    /// {
    ///     println!("{event:?}");
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`recv_timeout`](Self::recv_timeout).
    pub fn recv_deadline(&mut self, deadline: Instant) -> Result<Event, RecvTimeoutError> {
        self.wait(Some(deadline))?;
        Ok(self.pop())
    }
}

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
        let poll = |cx: &mut Context<'_>| {
            if self.gives_way(cx) {
                return Poll::Pending;
            }
            self.poll_ready(cx)
        };
        poll_fn(poll).await?;
        self.count_received(self.ready_len());
        // Only this borrow of the watcher can take what is ready.
        Ok(self.pop_all())
    }

    /// Turns this into a [`Stream`](futures_core::Stream) of transactions. Each item is a `Vec` with the matching events of one transaction,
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
}

/// # Receiving batches
impl Watcher {
    /// Blocks the thread until events arrive, and takes all available ones as a batch of whole transactions. In a task, call
    /// [`recv_batch_async`](Self::recv_batch_async) instead.
    ///
    /// The events are borrowed, so there is no per-event cost. They all count as delivered, whether you read them or not.
    /// If [`recv`](Self::recv) has returned part of a transaction, the batch starts with the rest.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Selector};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch(Selector::all())?;
    /// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "2")])?;
    /// let batch = watcher.recv_batch()?;
    /// let keys: Vec<_> = batch.iter().map(|event| event.key_bytes()).collect();
    /// assert_eq!(keys, ["a", "b"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`recv`](Self::recv). A lag is reported between two batches, never inside one.
    pub fn recv_batch(&mut self) -> Result<Batch<'_>, RecvError> {
        self.fill_until(None)?;
        Ok(self.pop_all())
    }

    /// Like [`recv_batch`](Self::recv_batch), but waits for no publish: see [`try_recv`](Self::try_recv).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, TryRecvError};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// assert!(matches!(watcher.try_recv_batch(), Err(TryRecvError::Empty)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`try_recv`](Self::try_recv).
    pub fn try_recv_batch(&mut self) -> Result<Batch<'_>, TryRecvError> {
        self.try_fill()?;
        Ok(self.pop_all())
    }

    /// Like [`recv_batch`](Self::recv_batch), but blocks the thread for at most `timeout`. In a task, wrap
    /// [`recv_batch_async`](Self::recv_batch_async) in your runtime's timeout instead.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, RecvTimeoutError};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// let nothing = watcher.recv_batch_timeout(Duration::from_millis(1));
    /// assert!(matches!(nothing, Err(RecvTimeoutError::Timeout)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`recv_timeout`](Self::recv_timeout).
    pub fn recv_batch_timeout(&mut self, timeout: Duration) -> Result<Batch<'_>, RecvTimeoutError> {
        self.wait(Instant::now().checked_add(timeout))?;
        Ok(self.pop_all())
    }
}

/// # Polling
impl Watcher {
    /// Polls for the next event. If none is available, the waker from the most recent call is woken
    /// when one arrives. A blocking receive in between replaces that waker. Unlike [`try_recv`](Self::try_recv), a poll
    /// may find nothing although an event is already published.
    ///
    /// Cancel safe: only the call that returns an event consumes it.
    ///
    /// A poll can return `Pending` and wake its own task at once. A watcher that is behind does so if the bounded
    /// part of the history that it reads per call had no matching event. Under heavy load, a watcher may also do so
    /// once after its last event, in order to [dispatch](crate::Builder::inline_dispatch) the next events for the
    /// publisher.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::future::poll_fn;
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// let event = poll_fn(|cx| watcher.poll_recv(cx)).await?;
    /// assert_eq!(event.revision(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    #[inline]
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Event, RecvError>> {
        if self.ready.is_empty() {
            std::task::ready!(self.poll_fill(cx, None))?;
        }
        Poll::Ready(Ok(self.pop()))
    }

    /// Polls for all available events: see [`recv_batch`](Self::recv_batch) and
    /// [`poll_recv`](Self::poll_recv).
    pub fn poll_recv_batch(&mut self, cx: &mut Context<'_>) -> Poll<Result<Batch<'_>, RecvError>> {
        match self.poll_fill(cx, None) {
            Poll::Ready(Ok(())) => Poll::Ready(Ok(self.pop_all())),
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        }
    }

    /// Polls until an event is available, without consuming it. The next receive then returns
    /// immediately. An async function that returns a [`Batch`] needs this, because a batch borrows from
    /// the watcher and cannot escape a polling loop.
    ///
    /// Cancel safe: see [`poll_recv`](Self::poll_recv).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::future::poll_fn;
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// poll_fn(|cx| watcher.poll_ready(cx)).await?;
    /// assert_eq!(watcher.recv_batch()?.len(), 1); // This does not wait.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`recv`](Self::recv). A lag that this call reports is not reported again.
    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        self.poll_fill(cx, None)
    }
}

/// # Iterating
impl Watcher {
    /// Returns an iterator that blocks the thread until each event arrives. In a task, use the watcher as a `Stream`, or call
    /// [`recv_async`](Self::recv_async).
    ///
    /// A lag is an `Err` item in place of the missed events, and an abnormal end is a final `Err` item. After a shutdown or a
    /// close, the iterator simply ends.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// drop(publisher);
    /// for event in watcher.iter() {
    ///     println!("{:?}", event?.value());
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn iter(&mut self) -> Iter<'_> {
        Iter {
            watcher: self,
            ended: false,
        }
    }

    /// Like [`iter`](Self::iter), but waits for no publish: it ends where [`try_recv`](Self::try_recv) reports no event.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish_transaction([Change::put("a", "1"), Change::delete("a")])?;
    /// assert_eq!(watcher.try_iter().count(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn try_iter(&mut self) -> TryIter<'_> {
        TryIter {
            watcher: self,
            ended: false,
        }
    }
}

/// # Position, state and options
impl Watcher {
    /// The watcher's ID, which is unique within its engine.
    #[must_use]
    pub fn id(&self) -> WatcherId {
        self.closer.queue.id
    }

    /// Waits until every matching event up to `revision` is in the queue: see
    /// [`Hub::wait_for_async`](crate::Hub::wait_for_async).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// let revision = publisher.publish(Change::put("a", "1"))?;
    /// watcher.wait_for_async(revision).await?;
    /// assert_eq!(watcher.try_recv()?.revision(), revision);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn wait_for_async(&self, revision: Revision) -> Reached {
        Reached::new(Arc::clone(&self.closer.engine), revision)
    }

    /// The keys that this watcher receives events for.
    ///
    /// ```
    /// # use kvwatch_core::Builder;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// assert_eq!(hub.watch("app/port")?.selector().as_key(), Some(&b"app/port"[..]));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn selector(&self) -> &Selector {
        &self.selector
    }

    /// The first revision that this watcher delivers. If none was requested, this is one above the hub's
    /// [`revision`](crate::Hub::revision) at the time of registration.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(hub.watch("a")?.start_revision(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn start_revision(&self) -> Revision {
        self.start
    }

    /// The revision up to which the watcher has delivered every matching event, reported it as missed, or
    /// [skipped](Self::skip_to) it. It never decreases, unless you pass an older revision to `skip_to`.
    ///
    /// Progress advances with the dispatched revisions, even while no event matches. While a watcher is behind, its
    /// progress advances only as it reads the history. A watcher that starts in the future reports
    /// `start_revision() - 1` until the engine gets there.
    ///
    /// The engine puts off dispatching events that no watcher wants, so progress can trail the last publish. This
    /// call requests their dispatch, and a later call returns the higher revision.
    ///
    /// To resume with another watcher, store the [`bookmark`](Self::bookmark) instead. Unlike the progress, the
    /// bookmark stays before a [healing](crate::Lagged::heals) lag until the transaction that heals it is delivered.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// publisher.publish(Change::put("b", "1"))?; // The watcher does not match this.
    /// publisher.flush(Duration::from_secs(5))?;
    /// assert_eq!(watcher.progress(), 0);
    /// watcher.recv()?;
    /// assert_eq!(watcher.progress(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn progress(&self) -> Revision {
        if let Some(next) = self.next_ready() {
            return next - 1;
        }
        if let Some(lag) = self.stale_lag() {
            return lag.first - 1;
        }
        let Closer { engine, queue, .. } = &self.closer;
        engine
            .scheduler
            .request_dispatch(engine.pipeline().revisions.published());
        // Read this before the queue, so that every event up to this revision is already queued.
        let dispatched = engine.pipeline().revisions.dispatched();
        let progress = queue.progress(dispatched).max(self.start - 1);
        progress.max(self.covered())
    }

    /// The position from which another watch can resume: the [`progress`](Self::progress) with the
    /// engine's epoch. After a lag that [heals](crate::Lagged::heals), it stays before the lag until
    /// the healing transaction is delivered.
    ///
    /// Store it after the received events have taken effect. A consumer that stores it earlier can miss
    /// events after a crash. One that stores it later receives them again.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, WatchOptions};
    /// # let file = std::env::temp_dir().join(format!("kvwatch-bookmark-{}", std::process::id()));
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish_transaction([Change::put("a", "1")])?;
    /// watcher.recv()?;
    /// std::fs::write(&file, watcher.bookmark().to_string())?;
    ///
    /// // After a restart of the consumer:
    /// let bookmark = std::fs::read_to_string(&file)?.parse()?;
    /// let watcher = hub.watch_with("a", WatchOptions::new().after(bookmark))?;
    /// assert_eq!(watcher.start_revision(), 2);
    /// # std::fs::remove_file(file)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn bookmark(&self) -> Bookmark {
        let progress = self.progress().min(self.bookmark_limit);
        let revision = match self.cursor.healing() {
            // The difference applies only to the state before the lag.
            Some(lagged) if progress <= lagged.last => lagged.first - 1,
            _ => progress,
        };
        let epoch = self.closer.engine.pipeline().config.epochs.current();
        Bookmark { epoch, revision }
    }

    /// The reason why this watcher ends, as soon as it is known. Events queued before the end can still
    /// be received. If the watcher is closed before it has received everything published,
    /// [`Closed`](EndReason::Closed) replaces the engine's end reason.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, EndReason};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// assert_eq!(watcher.end_reason(), None);
    /// watcher.close();
    /// assert_eq!(watcher.end_reason(), Some(EndReason::Closed));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn end_reason(&self) -> Option<EndReason> {
        self.closer.queue.end_reason()
    }

    /// The number of events that are available without reading the history. A lag may come before or between them.
    /// The number can include events that the watcher will [skip](Self::skip_to).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish_transaction([Change::put("a", "1"), Change::put("a", "2")])?;
    /// publisher.flush(Duration::from_secs(5))?;
    /// assert_eq!(watcher.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn len(&self) -> usize {
        self.ready_len() + self.closer.queue.len()
    }

    /// Whether no event is available without reading the history. A published event counts only once it is
    /// dispatched, so use [`try_recv`](Self::try_recv) to learn whether any event is due.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.closer.queue.len() == 0
    }

    /// Whether a lag is queued, or the watcher must read the history because its queue overflowed or it started in the
    /// past. In that state, a receive may read for a long time without finding an event, and a poll
    /// does a bounded amount of work.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, WatchOptions};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// publisher.flush(Duration::from_secs(5))?;
    /// let mut watcher = hub.watch_with("a", WatchOptions::new().start_revision(1))?;
    /// assert!(watcher.is_behind());
    /// watcher.recv()?;
    /// assert!(!watcher.is_behind());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.stale_lag().is_some() || self.closer.queue.is_behind()
    }

    /// The maximum number of queued events. A single larger transaction may exceed it.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.closer.queue.capacity as usize
    }

    /// Returns this watcher's options without the start position, to resume it elsewhere.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Filter, WatchOptions};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch_with("a", WatchOptions::new().filter(Filter::Puts))?;
    /// publisher.publish_transaction([Change::put("a", "1"), Change::delete("a")])?;
    /// assert_eq!(watcher.recv()?.revision(), 1);
    ///
    /// let options = watcher.options().after(watcher.bookmark());
    /// let resumed = hub.watch_with(watcher.selector(), options)?;
    /// # assert_eq!(resumed.start_revision(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn options(&self) -> WatchOptions {
        let queue = &self.closer.queue;
        let not_by = self.not_by.clone();
        let options = WatchOptions {
            not_by,
            ..WatchOptions::new()
        };
        options
            .prev_value(queue.with_prev)
            .filter(queue.filter)
            .overflow(queue.overflow)
            .capacity(queue.capacity as usize)
            .capacity_bytes(queue.capacity_bytes)
    }
}

/// # Ending a watch
impl Watcher {
    /// Ends this watcher after exactly the events that were published before this call. The call itself does not
    /// wait.
    ///
    /// The watcher stops counting as registered immediately. Receives return the remaining events, and then
    /// [`EndReason::Closed`]. The watch ends for good: to take the pending events and keep watching, use
    /// [`try_iter`](Self::try_iter).
    ///
    /// If the watcher [overflows](crate::Overflow::Cancel) or the engine fails before the remaining events are
    /// queued, the watcher ends with that reason instead.
    ///
    /// If the dispatcher has no thread of its own, a blocking receive dispatches the remaining events itself, even if
    /// [inline dispatch](crate::Builder::inline_dispatch) is off.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// watcher.drain();
    /// publisher.publish(Change::put("a", "2"))?;
    /// assert_eq!(watcher.iter().count(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn drain(&self) {
        self.closer.drain();
    }

    /// Ends this watcher immediately, and drops its queued events.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, EndReason, RecvError};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// watcher.close();
    /// assert_eq!(watcher.end_reason(), Some(EndReason::Closed));
    /// assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::Closed)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn close(&mut self) {
        let dropped = self.next_ready();
        self.drop_ready();
        self.cursor.release();
        self.closer.close_from(dropped);
    }

    /// Returns a handle that can end this watcher from another thread, even during a receive.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, EndReason, RecvError};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// let closer = watcher.closer();
    /// closer.close();
    /// assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::Closed)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn closer(&self) -> Closer {
        self.closer.clone()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        drop(self.closer.unregister());
        // A closer may keep the queue alive, so free the queued events now. No receive is waiting, so a registered
        // waiter is dropped instead of woken.
        drop(self.closer.queue.close(|| 0, None));
    }
}

impl<'a> IntoIterator for &'a mut Watcher {
    type Item = Result<Event, RecvError>;
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher")
            .field("id", &self.id().0)
            .field("selector", self.selector())
            .field("start_revision", &self.start_revision())
            .field("len", &self.len())
            .field("end_reason", &self.end_reason())
            .finish_non_exhaustive()
    }
}
