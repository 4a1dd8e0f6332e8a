//! The publisher: the store's end of an engine.

mod by;
mod gaps;
mod permit;
mod tasks;
mod transactions;
mod turn;

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::change::{Change, Revision};
use crate::end::EndReason;
use crate::engine::Engine;
use crate::engine::sender::{Sender, WaitPolicy};
use crate::error::{CompactError, PublishError, WaitError};
use crate::hub::Hub;
use crate::sync;
pub use by::PublisherBy;
pub use permit::{Permit, ReserveError};
use turn::Turn;

/// The store's end of an engine: changes published here reach every watcher that wants them.
///
/// Each engine has one publisher. It is not `Clone`, and publishing takes `&mut self`, so events have
/// the order in which they are published. A store with several writers publishes under its commit lock,
/// once the change is readable.
///
/// - **Backpressure:** if the dispatcher falls behind, the bounded ingress fills up.
///   [`publish`](Self::publish) then waits, [`try_publish`](Self::try_publish) returns the change, and
///   [`publish_lossy`](Self::publish_lossy) drops it and reports a lag to every watcher. Slow watchers
///   never delay a publish.
/// - **Shutdown:** dropping the publisher dispatches everything published, and then ends every watcher
///   with [`EndReason::ShutDown`], or with [`EndReason::PublisherPanicked`] if the thread panics.
///   [`close`](Self::close) does the same and waits.
/// - **Errors:** once the dispatcher has stopped, publishing fails with
///   [`Closed`](crate::PublishErrorKind::Closed).
///
/// Every kind of message, one change, a transaction, several transactions or a [resync](Self::resync),
/// can be published in the same ways:
///
/// | to | call |
/// | --- | --- |
/// | wait for room | the method itself, or [`reserve`](Self::reserve) first |
/// | wait in a task | its `_async` form, or [`reserve_async`](Self::reserve_async) first |
/// | never wait, or for a limited time | [`try_reserve`](Self::try_reserve) or [`reserve_timeout`](Self::reserve_timeout) first |
/// | never wait, and report what was dropped | its `_lossy` form, which a resync does not have |
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change};
/// use std::time::Duration;
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch("app/a")?;
/// publisher.publish(Change::put("app/a", "1"))?;
/// publisher.publish_transaction([Change::delete("app/a"), Change::put("app/b", "2")])?;
/// assert_eq!(watcher.recv()?.revision(), 1);
/// assert_eq!(watcher.recv()?.value(), None);
/// publisher.shutdown(Duration::from_secs(5))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// It cannot be cloned, because the events of two publishers would have no order:
///
/// ```compile_fail
/// # use kvwatch_core as kvwatch;
/// let (publisher, _hub) = kvwatch::Builder::new().spawn().unwrap();
/// let second = publisher.clone();
/// ```
#[must_use = "dropping the publisher shuts the engine down"]
pub struct Publisher {
    sender: Sender,
    /// The thread that `Builder::spawn` started.
    thread: Option<JoinHandle<()>>,
    turn: Turn,
}

/// The outcome of a lossy publish.
///
/// ```
/// # use kvwatch_core::{Builder, Change, Lossy};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let outcome = publisher.publish_lossy(Change::put("a", "1"))?;
/// assert_eq!((outcome, outcome.revision()), (Lossy::Queued(1), 1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lossy {
    /// The changes were published under this revision.
    Queued(Revision),
    /// The ingress was full: every watcher gets a lag at this revision, unless the replay source has it.
    Dropped(Revision),
}

impl Lossy {
    /// The revision that the changes have, or would have had.
    #[must_use]
    pub fn revision(self) -> Revision {
        match self {
            Self::Queued(revision) | Self::Dropped(revision) => revision,
        }
    }
}

impl Publisher {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        Self {
            sender: Sender::new(engine),
            thread: None,
            turn: Turn::default(),
        }
    }

    /// Adds the thread on which the dispatcher runs.
    pub(crate) fn with_thread(mut self, thread: JoinHandle<()>) -> Self {
        self.thread = Some(thread);
        self
    }

    /// Publishes one change as a transaction of its own. If the ingress is full, waits until half of it
    /// is free.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// let revision = publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(watcher.recv()?.revision(), revision);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Closed`](crate::PublishErrorKind::Closed) if the dispatcher is gone;
    /// [`OnDispatcher`](crate::PublishErrorKind::OnDispatcher) if it would wait on the thread that makes
    /// room; [`Revision`](crate::PublishErrorKind::Revision) after [`MAX_REVISION`](crate::MAX_REVISION).
    pub fn publish(&mut self, change: Change) -> Result<Revision, PublishError<Change>> {
        self.sender.publish_one(change, WaitPolicy::Block)
    }

    /// Like [`publish`](Self::publish) but never waits.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, PublishErrorKind};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// match publisher.try_publish(Change::put("a", "1")) {
    ///     Ok(revision) => println!("published at revision {revision}"),
    ///     Err(error) if matches!(error.kind(), PublishErrorKind::Full { .. }) => {
    ///         println!("try again later: {:?}", error.into_input());
    ///     }
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Also [`Full`](crate::PublishErrorKind::Full).
    pub fn try_publish(&mut self, change: Change) -> Result<Revision, PublishError<Change>> {
        self.sender.publish_one(change, WaitPolicy::Try)
    }

    /// Like [`publish`](Self::publish) but waits for `timeout` at most.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let published = publisher.publish_timeout(Change::put("a", "1"), Duration::from_secs(1));
    /// if let Err(refused) = published {
    ///     println!("{refused}: {:?} is not published", refused.input());
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Those of [`publish`](Self::publish), and [`Full`](crate::PublishErrorKind::Full) once the
    /// time is over. `OnDispatcher` is returned at once.
    pub fn publish_timeout(
        &mut self,
        change: Change,
        timeout: Duration,
    ) -> Result<Revision, PublishError<Change>> {
        self.sender
            .publish_one(change, WaitPolicy::timeout(timeout))
    }

    /// Publishes a change, or drops it if the ingress is full. Every watcher then gets a
    /// [`Lagged`](crate::Lagged) with the revision of the change, whether it matches or not, unless the
    /// [`Replay`](crate::Replay) source has the change.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Lossy, RecvError};
    /// let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    /// let (mut publisher, hub, dispatcher) = builder.build()?;
    /// let mut watcher = hub.watch("a")?;
    /// assert_eq!(publisher.publish_lossy(Change::put("a", "1"))?, Lossy::Queued(1));
    /// // There is no room, because the dispatcher does not run yet.
    /// assert_eq!(publisher.publish_lossy(Change::put("a", "2"))?, Lossy::Dropped(2));
    /// std::thread::spawn(|| dispatcher.run());
    /// assert_eq!(watcher.recv()?.revision(), 1);
    /// let Err(RecvError::Lagged(missed)) = watcher.recv() else { panic!() };
    /// assert_eq!((missed.first, missed.last), (2, 2));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Closed`](crate::PublishErrorKind::Closed) if the dispatcher is gone, and
    /// [`Revision`](crate::PublishErrorKind::Revision) after [`MAX_REVISION`](crate::MAX_REVISION).
    pub fn publish_lossy(&mut self, change: Change) -> Result<Lossy, PublishError<Change>> {
        let published = self.sender.publish_one(change, WaitPolicy::Try);
        self.or_drop(published, |_, next| (next, next, 1, 1))
    }

    /// Polls for room for one message. Once this is ready, the next publish does not wait. Otherwise
    /// wakes the waker of the last call when half of the ingress is free.
    ///
    /// Cancel safe: it reserves nothing.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::future::poll_fn;
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let room = poll_fn(|cx| publisher.poll_reserve(cx)).await;
    /// assert!(room.is_ok());
    /// publisher.try_publish(Change::put("a", "1"))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// The reason for which the engine has stopped, if it has.
    pub fn poll_reserve(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), EndReason>> {
        self.sender.poll_room(cx)
    }

    /// The revision published last, or
    /// [`Builder::start_revision`](crate::Builder::start_revision) before the first publish.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// let (mut publisher, _hub) = Builder::new().start_revision(40).spawn()?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(publisher.revision(), 41);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.sender.last()
    }

    /// A handle for registering watchers.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = publisher.hub().watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(watcher.recv()?.revision(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn hub(&self) -> Hub {
        Hub::new(Arc::clone(self.sender.engine()))
    }

    /// Waits until everything published is in the queues of the matching watchers.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// publisher.flush(Duration::from_secs(5))?;
    /// assert_eq!(watcher.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Timeout`](WaitError::Timeout), or [`Closed`](WaitError::Closed) if the dispatcher is gone.
    pub fn flush(&mut self, timeout: Duration) -> Result<(), WaitError> {
        self.hub().wait_for(self.sender.last(), timeout)
    }

    /// Removes everything below `revision` from the history. No later watch can start below it.
    /// Watchers that have yet to read the removed events get a lag, and live watchers are not affected.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, WatchError, WatchOptions};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// for value in ["1", "2", "3"] {
    ///     publisher.publish(Change::put("a", value))?;
    /// }
    /// publisher.flush(Duration::from_secs(5))?;
    /// publisher.compact(3)?;
    /// let refused = hub.watch_with("a", WatchOptions::new().start_revision(2));
    /// assert_eq!(refused.unwrap_err(), WatchError::Compacted { requested: 2, oldest: 3 });
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Future`](CompactError::Future) above the revision that will be published next.
    pub fn compact(&mut self, revision: Revision) -> Result<(), CompactError> {
        let largest = self.sender.last() + 1;
        if revision > largest {
            return Err(CompactError::Future {
                requested: revision,
                largest,
            });
        }
        let mut retired = Vec::new();
        self.sender
            .engine()
            .history
            .write()
            .compact(revision, &mut retired);
        Ok(())
    }

    /// Dispatches everything published, ends every watcher with [`EndReason::ShutDown`], and waits for
    /// the thread of [`Builder::spawn`](crate::Builder::spawn). Watchers can still receive what was
    /// published. If no other thread runs the dispatcher, this one does, and the timeout does not
    /// interrupt it.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, EndReason, RecvError};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// publisher.shutdown(Duration::from_secs(5))?;
    /// assert_eq!(watcher.recv()?.revision(), 1);
    /// assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::ShutDown)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Timeout`](WaitError::Timeout): the shutdown goes on in the background.
    /// [`Closed`](WaitError::Closed): the dispatcher was gone before.
    pub fn shutdown(mut self, timeout: Duration) -> Result<(), WaitError> {
        self.close(timeout)
    }

    /// [`shutdown`](Self::shutdown) for a publisher that the store shares, in a `Mutex` for example. From
    /// this call on, every publish fails with [`Closed`](crate::PublishErrorKind::Closed).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, EndReason, PublishErrorKind};
    /// # use std::sync::{Arc, Mutex};
    /// # use std::time::Duration;
    /// # let (publisher, hub) = Builder::new().spawn()?;
    /// let shared = Arc::new(Mutex::new(publisher));
    /// shared.lock().unwrap().close(Duration::from_secs(5))?;
    /// let refused = shared.lock().unwrap().publish(Change::put("a", "1")).unwrap_err();
    /// assert_eq!(refused.kind(), PublishErrorKind::Closed(EndReason::ShutDown));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`shutdown`](Self::shutdown). After a timeout, call it again to wait longer.
    pub fn close(&mut self, timeout: Duration) -> Result<(), WaitError> {
        self.end(EndReason::ShutDown, timeout)
    }

    /// Ends the engine after everything published, and waits until it has ended.
    fn end(&mut self, reason: EndReason, timeout: Duration) -> Result<(), WaitError> {
        let start = Instant::now();
        self.sender.close(reason);
        // No revision is that high: the wait ends with the engine.
        let wanted = Revision::MAX;
        match self.hub().wait_for(wanted, timeout) {
            Err(WaitError::Closed { reason: end, .. }) if end == reason => {}
            other => return other,
        }
        if let Some(thread) = self.thread.take() {
            // Nothing is left for the thread to do but to call wakers, of which one may block.
            sync::wait_while(|| !thread.is_finished() && start.elapsed() < timeout);
            if !thread.is_finished() {
                return Err(WaitError::Timeout { wanted });
            }
            drop(thread.join());
        }
        Ok(())
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        let engine = self.sender.engine();
        if engine.ended().is_none() && engine.closing().is_none() {
            engine.close(if thread::panicking() {
                EndReason::PublisherPanicked
            } else {
                EndReason::ShutDown
            });
        }
    }
}

impl fmt::Debug for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publisher")
            .field("revision", &self.sender.last())
            .finish_non_exhaustive()
    }
}
