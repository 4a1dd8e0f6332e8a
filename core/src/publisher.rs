//! The publisher: the store's end of an engine.
//!
//! [`publish`] has the path of a message, and the [sequencer](crate::engine::sequencer) has the rules for writes that
//! end without a publish.

// Rustdoc lists the methods in the order of these modules. The blank lines keep rustfmt from sorting them.
mod publish;

mod tasks;

mod commit;
mod draft;
mod gaps;

mod close;
mod permit;

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::JoinHandle;

use crate::change::Revision;
use crate::end::EndReason;
use crate::engine::Engine;
use crate::engine::chunk::Chunk;
use crate::engine::ingress::Capacity;
use crate::engine::scheduler::publishing::PublisherState;
use crate::engine::scheduler::yielding::TimeSlice;
use crate::engine::sequencer::{Numbering, Sequencer};
use crate::error::CompactError;
use crate::options::Writer;
use crate::replay::Replay;
use crate::sync::wait::Waiter;
pub use commit::CommitError;
pub use draft::Draft;
pub use permit::{Permit, ReserveError};
pub use without_waiting::Lossy;

/// The store's end of an engine: changes published here reach every matching watcher.
///
/// Most stores need one row of this table:
///
/// | your store | from a thread | from an async task |
/// | --- | --- | --- |
/// | has no revisions, and changes one key | [`publish`](Self::publish) | [`publish_async`](Self::publish_async) |
/// | has no revisions, and changes several keys atomically | [`publish_transaction`](Self::publish_transaction) | [`publish_transaction_async`](Self::publish_transaction_async) |
/// | has no revisions, is in this process, and can fail to commit | [`commit`](Self::commit) | [`commit`](Self::commit) within `spawn_blocking` |
/// | numbers its commits, as a Raft log does | [`publish_transactions`](Self::publish_transactions) | [`publish_transactions_async`](Self::publish_transactions_async) |
/// | has installed a snapshot, and knows what has changed | [`resync`](Self::resync) | [`resync_async`](Self::resync_async) |
/// | has installed a snapshot, and does not know what has changed | [`lost`](Self::lost) | [`lost`](Self::lost) |
/// | lends its keys and values as slices | [`draft`](Self::draft) | [`draft`](Self::draft) |
/// | must know before its commit that the publish will not wait | [`reserve`](Self::reserve) | [`reserve_async`](Self::reserve_async) |
/// | would rather fail than wait | [`try_publish`](Self::try_publish), [`publish_timeout`](Self::publish_timeout) | [`try_publish`](Self::try_publish) |
/// | would rather give watchers a lag than wait | [`publish_lossy`](Self::publish_lossy) and its variants | the same |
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
/// publisher.close(Duration::from_secs(5))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Who numbers the revisions
///
/// Either the engine or the store numbers the revisions. Once the store has called
/// [`Builder::last_commit`](crate::Builder::last_commit), `publish_transactions` or [`Draft::at`], the engine refuses
/// changes without a revision with [`MissingRevision`](crate::PublishErrorKind::MissingRevision).
///
/// # Waiting for capacity
///
/// Published changes wait in [the publisher's queue](crate::Builder::ingress_capacity) until they are *dispatched*:
/// added to the history and to the queues of the matching watchers. Slow watchers never delay a publish. If
/// dispatching falls behind, the publisher's queue fills up, and a publish waits for capacity. To limit that wait for a
/// transaction, call [`try_reserve`](Self::try_reserve) or [`reserve_timeout`](Self::reserve_timeout) before the store
/// commits, and publish through the [`Permit`].
///
/// **If a publish fails and the engine was to assign its revision, watchers are not told.** Retry it before you publish
/// any later change, or watchers miss the commit without a lag. The engine does remember a failed publish under the
/// store's own revision: see [`publish_transactions`](Self::publish_transactions).
///
/// # Shutdown
///
/// Dropping the publisher dispatches everything published and then ends every watcher with
/// [`EndReason::ShutDown`], or with [`EndReason::PublisherPanicked`] during a panic.
/// [`close`](Self::close) does the same and waits for it. Once the dispatcher has stopped,
/// publishing fails with [`Closed`](crate::PublishErrorKind::Closed).
///
/// Watchers end with [`EndReason::Unpublished`] instead if the store may have a commit that was never published. This
/// happens if a publish under the store's own revision was cancelled or failed, or if
/// [a permit](Permit#a-dropped-permit) or a draft was dropped, and no later call has published that commit or
/// reported it as lost.
///
/// # Multiple writers
///
/// A store with several writers publishes under its commit lock, once the change is readable. Each engine
/// has exactly one publisher, so that events have a total order. It cannot be cloned:
///
/// ```compile_fail
/// # use kvwatch_core as kvwatch;
/// let (publisher, _hub) = kvwatch::Builder::new().spawn().unwrap();
/// let second = publisher.clone();
/// ```
#[must_use = "dropping the publisher shuts the engine down"]
pub struct Publisher {
    pub(crate) engine: Arc<Engine>,
    pub(crate) sequencer: Sequencer,
    /// The transactions of the current publish or [`Draft`]. Each publish reuses its memory.
    chunk: Chunk,
    /// A lower bound of the free capacity in the ingress.
    room: Capacity,
    /// Whether the replay source keeps two changes of a key in one transaction.
    keeps_every_change: bool,
    /// The writers to which new transactions are attributed.
    writers: Vec<Writer>,
    scheduling: PublisherState,
    time_slice: TimeSlice,
    /// The thread that `Builder::spawn` started.
    thread: Option<JoinHandle<()>>,
}

impl Publisher {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        let pipeline = engine.pipeline();
        let numbering = Arc::clone(&pipeline.numbering);
        let mut sequencer = Sequencer::new(pipeline.config.start_revision, numbering);
        if pipeline.config.store_numbers {
            sequencer.declare_store();
        }
        if pipeline.config.sparse_revisions {
            sequencer.declare_sparse();
        }
        let keeps_every_change = engine.call_replay(Replay::keeps_every_change);
        if keeps_every_change.is_some() {
            // A store that replays its log has revisions of its own.
            sequencer.note_numbering(Numbering::Store);
        }
        Self {
            engine,
            sequencer,
            chunk: Chunk::default(),
            room: Capacity::default(),
            keeps_every_change: keeps_every_change.unwrap_or(true),
            writers: Vec::new(),
            scheduling: PublisherState::new(),
            time_slice: TimeSlice::default(),
            thread: None,
        }
    }

    /// Adds the thread on which the dispatcher runs.
    pub(crate) fn with_thread(mut self, thread: JoinHandle<()>) -> Self {
        self.thread = Some(thread);
        self
    }
}

/// # Compacting, tagging changes, and following a remote store
impl Publisher {
    /// Removes everything below `revision` from the history. Events that are already in a watcher's queue are still
    /// delivered.
    ///
    /// A later watch that starts below `revision` is refused as compacted, and a watcher that still has to read the
    /// removed events from the history gets a lag. This call does not trim the store's own log: if a
    /// [`Replay`](crate::Replay) source has the events, such watchers read them from that source instead.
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
    /// [`Future`](CompactError::Future) if `revision` is above the next revision to be published.
    pub fn compact(&mut self, revision: Revision) -> Result<(), CompactError> {
        let largest = self.sequencer.last() + 1;
        if revision > largest {
            return Err(CompactError::Future {
                requested: revision,
                largest,
            });
        }
        let mut retired = Vec::new();
        self.engine
            .pipeline()
            .history
            .write()
            .compact(revision, &mut retired);
        Ok(())
    }

    /// Attributes changes to a writer, so that watches created with
    /// [`not_by`](crate::WatchOptions::not_by) skip them. The returned guard dereferences to the
    /// publisher.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, WatchOptions, Writer};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let me = Writer::new();
    /// let mut others = hub.watch_with("a", WatchOptions::new().not_by(&me))?;
    /// publisher.by(&me).publish_transaction([Change::put("a", "1")])?;
    /// publisher.by(&me).publish_async(Change::put("a", "2")).await?;
    /// drop(publisher);
    /// assert_eq!(others.iter().count(), 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn by<'a>(&'a mut self, writer: &'a Writer) -> PublisherBy<'a> {
        self.writers.push(writer.clone());
        PublisherBy { publisher: self }
    }

    /// Polls for the lowest revision above `above` that someone is waiting for in
    /// [`Hub::wait_for`](crate::Hub::wait_for), its async variant, or a mirror.
    ///
    /// Use this if you follow a remote store, and must ask that store for its latest revision. You can then ask only
    /// while someone waits. Afterwards, poll again with the returned revision as `above`. Waits for the end of the
    /// engine do not count.
    ///
    /// Cancel safe: it only registers the waker. Only the waker from the most recent call is woken.
    ///
    /// ```
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::Builder;
    /// use std::task::{Context, Poll, Waker};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut cx = Context::from_waker(Waker::noop());
    /// assert_eq!(publisher.poll_wanted(&mut cx, 0), Poll::Pending);
    /// let mut wait = Box::pin(hub.wait_for_async(7));
    /// assert!(std::future::Future::poll(wait.as_mut(), &mut cx).is_pending());
    /// assert_eq!(publisher.poll_wanted(&mut cx, 0), Poll::Ready(Ok(7)));
    /// assert_eq!(publisher.poll_wanted(&mut cx, 7), Poll::Pending);
    /// # Ok::<(), kvwatch::BuildError>(())
    /// ```
    ///
    /// # Errors
    /// Returns the end reason if the engine has stopped.
    pub fn poll_wanted(
        &mut self,
        cx: &mut Context<'_>,
        above: Revision,
    ) -> Poll<Result<Revision, EndReason>> {
        let engine = &self.engine;
        let publisher = Waiter::Task(cx.waker().clone());
        let wanted = engine.pipeline().waiters.lowest_above(above, publisher);
        match (engine.pipeline().ended(), wanted) {
            (Some(reason), _) => Poll::Ready(Err(reason)),
            (None, Some(revision)) => Poll::Ready(Ok(revision)),
            (None, None) => Poll::Pending,
        }
    }
}

// Declared here, so that rustdoc lists its methods last.
mod without_waiting;

impl fmt::Debug for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publisher")
            .field("revision", &self.sequencer.last())
            .finish_non_exhaustive()
    }
}

/// A publisher that attributes its changes to a [`Writer`]. Returned by [`Publisher::by`].
///
/// Drop it before anyone else publishes. If it is leaked, every later change is attributed to the
/// writer.
#[derive(Debug)]
pub struct PublisherBy<'a> {
    publisher: &'a mut Publisher,
}

impl Deref for PublisherBy<'_> {
    type Target = Publisher;

    fn deref(&self) -> &Publisher {
        self.publisher
    }
}

impl DerefMut for PublisherBy<'_> {
    fn deref_mut(&mut self) -> &mut Publisher {
        self.publisher
    }
}

impl Drop for PublisherBy<'_> {
    fn drop(&mut self) {
        self.publisher.writers.pop();
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests;
