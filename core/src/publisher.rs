//! The publisher: the store's end of an engine.

// Rustdoc lists the methods in the order of these modules. The blank lines keep rustfmt from sorting them.
mod publish;

mod commit;
mod tasks;

mod draft;

mod close;
mod lossy;
mod permit;

mod gaps;

mod by;
mod poll;

use std::fmt;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use crate::end::EndReason;
use crate::engine::Engine;
use crate::engine::chunk::Chunk;
use crate::engine::scheduler::yielding::TimeSlice;
use crate::engine::sender::Sender;
pub use by::PublisherBy;
pub use commit::CommitError;
pub use draft::Draft;
pub use lossy::Lossy;
pub use permit::{Permit, ReserveError};

/// The store's end of an engine: changes published here reach every matching watcher.
///
/// Most stores need one row of this table:
///
/// | to publish | from a thread | from an async task |
/// | --- | --- | --- |
/// | one change | [`publish`](Self::publish) | [`publish_async`](Self::publish_async) |
/// | several changes atomically | [`publish_transaction`](Self::publish_transaction) | [`publish_transaction_async`](Self::publish_transaction_async) |
/// | a commit that can fail, in a store of this process without revisions | [`commit`](Self::commit) | [`commit`](Self::commit) within `spawn_blocking` |
/// | transactions that the store numbers itself | [`publish_transactions`](Self::publish_transactions) | [`publish_transactions_async`](Self::publish_transactions_async) |
/// | any of these from borrowed keys and values | [`draft`](Self::draft) | [`draft`](Self::draft) |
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
/// # Backpressure
///
/// Published changes wait in [the publisher's queue](crate::Builder::ingress_capacity) until they are *dispatched*:
/// added to the history and to the queues of the matching watchers. Slow watchers never delay a publish. If
/// dispatching falls behind, the publisher's queue fills up, and the methods above wait for capacity.
///
/// To avoid or limit that wait, call [`try_publish`](Self::try_publish) or [`publish_timeout`](Self::publish_timeout).
/// For a transaction, call [`try_reserve`](Self::try_reserve) or [`reserve_timeout`](Self::reserve_timeout) before the
/// store commits, and publish through the [`Permit`]. The [lossy](Self::publish_lossy) variants drop the changes instead of waiting, and
/// report a lag to every watcher.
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
    sender: Sender,
    /// The thread that `Builder::spawn` started.
    thread: Option<JoinHandle<()>>,
    time_slice: TimeSlice,
    /// The changes of the [`Draft`]. Moving this buffer in and out would slow a small publish down.
    drafted: Chunk,
}

impl Publisher {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        Self {
            sender: Sender::new(engine),
            thread: None,
            drafted: Chunk::default(),
            time_slice: TimeSlice::default(),
        }
    }

    /// Adds the thread on which the dispatcher runs.
    pub(crate) fn with_thread(mut self, thread: JoinHandle<()>) -> Self {
        self.thread = Some(thread);
        self
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        let engine = self.sender.engine();
        if engine.pipeline().ended().is_none() && engine.pipeline().closing().is_none() {
            engine.scheduler.close(if thread::panicking() {
                EndReason::PublisherPanicked
            } else {
                self.sender.shutdown_reason()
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
