//! The builder of an engine.

use std::fmt;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::bookmark::Lineage;
use crate::change::{MAX_REVISION, Revision};
use crate::dispatcher::Dispatcher;
use crate::engine::Engine;
use crate::engine::config::Config;
use crate::error::BuildError;
use crate::hub::Hub;
use crate::publisher::Publisher;
use crate::replay::Replay;
use crate::replay::ReplaySource;
use crate::selector::Selector;

/// The largest ingress, in messages.
const MAX_INGRESS_CAPACITY: usize = 1 << 20;

/// Configures and starts an engine.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::Builder;
///
/// // Starts a thread for the dispatcher:
/// let (publisher, hub) = Builder::new().history_events(10_000).spawn()?;
/// drop(publisher);
///
/// // Or use a thread of your own:
/// let (publisher, hub, dispatcher) = Builder::new().build()?;
/// let thread = std::thread::spawn(|| dispatcher.run());
/// drop(publisher);
/// thread.join().unwrap();
/// # let _ = hub;
/// # Ok::<(), kvwatch::BuildError>(())
/// ```
#[must_use]
pub struct Builder {
    pub(crate) config: Config,
    thread_name: String,
}

impl Default for Builder {
    fn default() -> Self {
        Self {
            config: Config::default(),
            thread_name: "kvwatch".to_owned(),
        }
    }
}

impl Builder {
    /// Returns a builder with the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds an engine, and starts a thread for its dispatcher. The thread ends with the publisher.
    ///
    /// If the program forks, for example with the `daemonize` crate, call this after the fork. A forked
    /// child has a copy of the engine but not its thread, so calls may hang there. Starting a program
    /// with [`Command`](std::process::Command) is safe.
    ///
    /// ```
    /// # use kvwatch_core::Builder;
    /// # use std::time::Duration;
    /// let (mut publisher, _hub) = Builder::new().spawn()?;
    /// publisher.close(Duration::from_secs(5))?; // The thread has ended.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The errors of [`build`](Self::build), plus [`ThreadName`](BuildError::ThreadName) and
    /// [`Spawn`](BuildError::Spawn).
    pub fn spawn(self) -> Result<(Publisher, Hub), BuildError> {
        let name = self.thread_name.clone();
        if name.contains('\0') {
            return Err(BuildError::ThreadName { given: name });
        }
        let (publisher, hub, dispatcher) = self.build()?;
        // The thread counts as running from now on. Otherwise a shutdown that comes before it starts
        // would call the wakers, of which one may block.
        hub.engine.scheduler.expect_thread();
        let thread = thread::Builder::new()
            .name(name)
            .spawn(|| dispatcher.run())
            .map_err(BuildError::Spawn)?;
        Ok((publisher.with_thread(thread), hub))
    }

    /// Sets the maximum number of events in the history. Default: 65,536.
    ///
    /// Slow watchers and watches from past revisions read the history. It always keeps the newest
    /// transaction, however large. A limit of 0 disables the history, so a watcher that falls behind
    /// gets a lag.
    ///
    /// Memory is freed in blocks of 256 events, or a quarter of the history if that is less. Up to 32
    /// blocks are kept for reuse.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, WatchError, WatchOptions};
    /// let (mut publisher, hub) = Builder::new().history_events(0).spawn()?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// // Without a history, a watch starts now or later.
    /// let refused = hub.watch_with("a", WatchOptions::new().start_revision(1));
    /// assert_eq!(refused.unwrap_err(), WatchError::Compacted { requested: 1, oldest: 2 });
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn history_events(mut self, events: usize) -> Self {
        self.config.history_events = events;
        self
    }

    /// Sets the maximum size of the history in bytes: keys, values, previous values and 32 bytes per
    /// event. The history also sets 6 to 19 bytes per event aside for its indexes. Default: 32 MiB.
    ///
    /// Like all byte limits, it counts lengths, and not allocations. The engine does not copy a key or value above
    /// 512 bytes, so the whole buffer behind that key or value stays in memory. If it is a slice of a larger message,
    /// or has much spare capacity, publish [`change.detached()`](crate::Change::detached).
    pub fn history_bytes(mut self, bytes: usize) -> Self {
        self.config.history_bytes = bytes;
        self
    }

    /// Sets the maximum age of the events in the history. Default: none.
    ///
    /// The engine enforces the age while it dispatches, with a precision of 1/64 of the limit. Old
    /// events therefore stay while nothing is published. [`Publisher::compact`] removes them at any
    /// time.
    ///
    /// ```
    /// # use kvwatch_core::Builder;
    /// # use std::time::Duration;
    /// // An hour, but never more than a million events.
    /// let hour = Duration::from_secs(60 * 60);
    /// let builder = Builder::new().history_age(hour).history_events(1_000_000);
    /// # let _ = builder.spawn()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn history_age(mut self, age: Duration) -> Self {
        self.config.history_age = Some(age);
        self
    }

    /// Sets the maximum number of events in a watcher's queue. Default: 256.
    /// [`WatchOptions::capacity`](crate::WatchOptions::capacity) overrides it for one watcher.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// let (mut publisher, hub) = Builder::new().queue_capacity(2).spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// for value in ["1", "2", "3", "4"] {
    ///     publisher.publish(Change::put("a", value))?;
    /// }
    /// // What does not fit into the queue is read from the history.
    /// for value in ["1", "2", "3", "4"] {
    ///     assert_eq!(watcher.recv()?.value().unwrap(), value);
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn queue_capacity(mut self, events: usize) -> Self {
        self.config.queue_capacity = events;
        self
    }

    /// Sets the maximum number of bytes that a watcher's queue keeps in memory. Default: 1 MiB.
    /// [`WatchOptions::capacity_bytes`](crate::WatchOptions::capacity_bytes) overrides it for one
    /// watcher, and says how far a large transaction can exceed it.
    pub fn queue_bytes(mut self, bytes: usize) -> Self {
        self.config.queue_bytes = bytes;
        self
    }

    /// Sets the maximum number of messages in the ingress, from 1 to 1,048,576. Default: 4096.
    ///
    /// The *ingress* is the publisher's queue. Published changes wait there until they are dispatched: added to the
    /// history and to the queues of the matching watchers. Each publish call is one *message*, however many changes
    /// it has. `publish` waits while the ingress is full.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, PublishErrorKind};
    /// let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    /// let (mut publisher, hub, _dispatcher) = builder.build()?;
    /// let _watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// // The dispatcher does not run, so nothing makes room.
    /// let refused = publisher.try_reserve().unwrap_err();
    /// assert!(matches!(refused.kind(), PublishErrorKind::Full { capacity: 1, .. }));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn ingress_capacity(mut self, messages: usize) -> Self {
        self.config.ingress_capacity = messages;
        self
    }

    /// Sets the maximum size in bytes of the ingress, which is [the publisher's queue](Self::ingress_capacity).
    /// Default: 8 MiB.
    ///
    /// The size counts keys, values, previous values and 32 bytes per event. An empty ingress accepts a transaction
    /// of any size. The ingress gathers events in batches of 256 events or 256 KiB, and counts a batch only once it
    /// is full. It can therefore exceed the limit by two batches: the last full batch, and the batch that is being
    /// filled.
    pub fn ingress_bytes(mut self, bytes: usize) -> Self {
        self.config.ingress_bytes = bytes;
        self
    }

    /// Sets the maximum number of watchers. Default: no limit.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, WatchError};
    /// let (_publisher, hub) = Builder::new().max_watchers(1).spawn()?;
    /// let _first = hub.watch("a")?;
    /// assert_eq!(hub.watch("b").unwrap_err(), WatchError::TooManyWatchers { limit: 1 });
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn max_watchers(mut self, limit: usize) -> Self {
        self.config.max_watchers = limit;
        self
    }

    /// Starts at the store's last commit, and declares that the store numbers its commits, as a Raft log does. Pass 0 for
    /// a new store.
    ///
    /// The store then passes each revision to [`Publisher::publish_transactions`] or [`Draft::at`](crate::Draft::at), and
    /// a publish without one fails with [`MissingRevision`](crate::PublishErrorKind::MissingRevision). Mirrors and
    /// [`Watcher::skip_to`](crate::Watcher::skip_to) trust the revision of every read. Revisions up to `revision` count as
    /// compacted, unless a [`Replay`](crate::Replay) source has them.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// // The store was closed at revision 40.
    /// let (mut publisher, _hub) = Builder::new().last_commit(40).spawn()?;
    /// assert!(publisher.publish(Change::put("a", "1")).is_err());
    /// publisher.publish_transactions([(41, [Change::put("a", "1")])])?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn last_commit(mut self, revision: Revision) -> Self {
        self.config.store_numbers = true;
        self.start_revision(revision)
    }

    /// Sets the revision *after* which the engine numbers transactions, unlike
    /// [`WatchOptions::start_revision`](crate::WatchOptions::start_revision), which sets the first one to deliver.
    /// Default: 0. A store that passes its own revisions calls [`last_commit`](Self::last_commit) instead.
    ///
    /// Revisions up to `last_committed` count as compacted, unless a [`Replay`](crate::Replay) source has them.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// // The store was closed at revision 40.
    /// let (mut publisher, _hub) = Builder::new().start_revision(40).spawn()?;
    /// assert_eq!(publisher.publish(Change::put("a", "1"))?, 41);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn start_revision(mut self, last_committed: Revision) -> Self {
        self.config.start_revision = last_committed;
        self.config.has_start_revision = true;
        self
    }

    /// Declares that the store skips revisions, as one that numbers its commits by a clock or a log position does.
    /// Default: `false`.
    ///
    /// By default, revisions are consecutive. If the store publishes 5 and then 8, watchers get a lag for 6 and 7,
    /// because a commit or a snapshot may be missing. With sparse revisions, such a skip causes no lag, so **the
    /// store must report every unpublished commit itself**, with [`Publisher::lost`]. A skip still causes a lag after a
    /// refused or cancelled publish of a skipped revision, or a dropped permit or draft. With either setting, numbers
    /// that are skipped within one publish call cause no lag.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// let (mut publisher, hub) = Builder::new().sparse_revisions(true).spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.publish_transactions([(500, [Change::put("a", "1")])])?;
    /// assert_eq!(watcher.recv()?.revision(), 500);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn sparse_revisions(mut self, is_sparse: bool) -> Self {
        self.config.sparse_revisions = is_sparse;
        self
    }

    /// Sets the epoch that every [`Bookmark`](crate::Bookmark) of this engine contains. Default: random.
    ///
    /// Give all nodes of a replicated store the same epoch, so that consumers can resume on any of them. A node that
    /// has not reached a bookmark's revision yet accepts the watch, and delivers events once it has caught up.
    ///
    /// For a single store, use [`continues`](Self::continues) instead. A store that loses its last commits uses their
    /// revisions again. If every start has the same epoch, the engine cannot detect that, and consumers silently miss
    /// the new commits under those revisions. A store with a fixed epoch must therefore sync each commit before
    /// publishing it, and change the epoch when a backup is restored.
    ///
    /// ```
    /// # use kvwatch_core::Builder;
    /// // Chosen when the store was created, and kept in it.
    /// let epoch = 0x5eed;
    /// let (_publisher, hub) = Builder::new().epoch(epoch).last_commit(40).spawn()?;
    /// assert_eq!(hub.bookmark().to_string(), "5eed-40");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn epoch(mut self, epoch: u64) -> Self {
        self.config.epochs.set_current(epoch);
        self
    }

    /// Accepts bookmarks from before a restart. Default: none.
    ///
    /// Pass the stored [`Lineage`], and set [`last_commit`](Self::last_commit) or [`start_revision`](Self::start_revision), even to 0
    /// for a new store.
    /// Bookmarks stay valid up to that revision, and the engine refuses any that cover lost commits.
    ///
    /// The engine's revisions must equal the store's. If the engine assigns them, and a write ends without its publish,
    /// the engine therefore ends with [`Unpublished`](crate::EndReason::Unpublished). To keep it running, pass the
    /// store's revisions to [`Publisher::publish_transactions`].
    ///
    /// The store must have all its commits when the engine starts. A Raft node that applies its log again after a
    /// restart does not, because it publishes old revisions a second time. Give such nodes a shared
    /// [`epoch`](Self::epoch) instead.
    ///
    /// ```
    /// # use kvwatch_core::{Bookmark, Builder, WatchError, WatchOptions};
    /// # let (_publisher, before) = Builder::new().epoch(7).spawn()?;
    /// let kept = before.lineage().to_string();
    /// // The store comes back with revision 3.
    /// let (_publisher, hub) = Builder::new().last_commit(3).continues(kept.parse()?).spawn()?;
    /// let after = |revision| WatchOptions::new().after(Bookmark { epoch: 7, revision });
    /// assert_eq!(hub.watch_with("a", after(3))?.start_revision(), 4);
    /// let refused = hub.watch_with("a", after(5)).unwrap_err();
    /// assert_eq!(refused, WatchError::RolledBack { requested: 5, kept: 3 });
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn continues(mut self, lineage: Lineage) -> Self {
        *self.config.epochs.earlier_mut() = lineage;
        self.config.has_lineage = true;
        self
    }

    /// Returns a builder for the next engine of a restored store. The new builder has a new epoch, starts at revision
    /// 0, and has no [last commit](Self::last_commit), lineage or replay source. It copies every other option from this builder.
    ///
    /// ```
    /// # use kvwatch_core::Builder;
    /// let first = Builder::new().history_events(1_000).start_revision(7);
    /// let (_publisher, hub) = first.same_limits().spawn()?;
    /// assert_eq!(hub.revision(), 0);
    /// # Ok::<(), kvwatch_core::BuildError>(())
    /// ```
    pub fn same_limits(&self) -> Self {
        let config = Config {
            start_revision: 0,
            has_start_revision: false,
            store_numbers: false,
            has_lineage: false,
            epochs: Config::default().epochs,
            keys: self.config.keys.clone(),
            replay: ReplaySource::new(None),
            ..self.config
        };
        let thread_name = self.thread_name.clone();
        Self {
            config,
            thread_name,
        }
    }

    /// Limits watches to these keys. A watch that also matches other keys fails with
    /// [`NotFollowed`](crate::WatchError::NotFollowed). Default: all keys.
    ///
    /// Use it if you publish only a part of a store, so that nobody waits for changes that never come.
    pub fn followed_keys(mut self, keys: Selector) -> Self {
        self.config.keys = keys;
        self
    }

    /// Sets whether publishing and receiving threads may also dispatch events. Default: `true`.
    ///
    /// Inline dispatch halves the latency of a single event, but **runs wakers inside `publish`**. It leaves a *crowd*
    /// to the dispatcher's thread: over 256 watchers of one key, prefix or range, or at least 1,000 if one of tokio's
    /// workers publishes. The publisher dispatches a crowd only if there is no such thread, if its queue is full, or if
    /// any watcher needs the protection against bursts.
    ///
    /// Turn inline dispatch off if a commit must not wait while watchers are matched, if wakers may block, or if
    /// watchers run at a low priority on a busy machine. A publish then only hands its events to the dispatcher, and
    /// [`try_recv`](crate::Watcher::try_recv) finds them only once they are dispatched.
    ///
    /// **Turning it off also removes the protection against bursts.** Some watchers lose events if their queue
    /// overflows: those with [`Overflow::Cancel`](crate::Overflow::Cancel), and all watchers if `history_events` is below
    /// [`ingress_capacity`](Self::ingress_capacity), or `history_bytes` below `ingress_bytes`. With inline dispatch, the
    /// publisher dispatches before the waiting events could fill such a watcher's queue.
    ///
    /// Without inline dispatch, events pile up while the dispatcher is delayed,
    /// and can then overflow the queue of even a fast watcher. Size the history for all events of a full publisher's
    /// queue: 4096 calls of 5 changes each need 20,480 events. The history does not help a watcher with
    /// `Overflow::Cancel`. Give it the `capacity` and `capacity_bytes` for those events, or keep inline dispatch on.
    ///
    /// Wakers must return promptly either way. Without inline dispatch, a blocking waker delays the dispatcher, and
    /// publishing continues until the publisher's queue is full.
    ///
    /// With inline dispatch, the publishing thread spends less than half of its time on dispatching, and leaves the
    /// rest to other threads. It exceeds that share only in these cases:
    ///
    /// - The publisher's queue is full.
    /// - A thread waits for the published revision, as in [`Publisher::flush`].
    /// - A watcher needs the protection against bursts.
    /// - No watcher wants the waiting events, so dispatching only adds them to the history.
    /// - No dispatcher runs.
    ///
    /// Apart from these cases, above about 100,000 events per second, `publish` only queues its events. If the
    /// dispatcher has a thread of its own, a watcher that has just received events then dispatches the next ones for
    /// all watchers, inside its receive call. That watcher busy-waits between events instead of sleeping, except on a
    /// machine with a single core.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// let (mut publisher, hub) = Builder::new().inline_dispatch(false).spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// // The dispatcher's thread wakes the watcher.
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(watcher.recv()?.revision(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn inline_dispatch(mut self, allowed: bool) -> Self {
        self.config.inline_dispatch = allowed;
        self
    }

    /// Sets the store's own log, from which watchers read events that the history no longer holds. Default:
    /// none.
    pub fn replay(mut self, source: impl Replay + 'static) -> Self {
        self.config.replay = ReplaySource::new(Some(Box::new(source)));
        self
    }

    /// Sets the name of the thread that [`spawn`](Self::spawn) starts. Default: `kvwatch`.
    ///
    /// ```
    /// # use kvwatch_core::Builder;
    /// let (_publisher, _hub) = Builder::new().thread_name("user watches").spawn()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn thread_name(mut self, name: impl Into<String>) -> Self {
        self.thread_name = name.into();
        self
    }

    /// Builds an engine without starting a thread. Run the [`Dispatcher`] on your own thread or as a
    /// task.
    ///
    /// Keep the dispatcher alive even if you never run it, as in some tests. The publisher then
    /// dispatches by itself, unless [`inline_dispatch`](Self::inline_dispatch) is off.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// let (mut publisher, hub, _dispatcher) = Builder::new().build()?;
    /// let mut watcher = hub.watch("a")?;
    /// // There is no thread: this dispatches the event.
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(watcher.try_recv()?.revision(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`ZeroCapacity`](BuildError::ZeroCapacity), [`TooLarge`](BuildError::TooLarge),
    /// [`Revision`](BuildError::Revision), [`NoStartRevision`](BuildError::NoStartRevision) and
    /// [`RepeatedEpoch`](BuildError::RepeatedEpoch).
    pub fn build(mut self) -> Result<(Publisher, Hub, Dispatcher), BuildError> {
        let config = &self.config;
        let capacities = [
            (
                config.queue_capacity,
                "the watchers' capacity (Builder::queue_capacity)",
            ),
            (
                config.queue_bytes,
                "the watchers' capacity in bytes (Builder::queue_bytes)",
            ),
            (
                config.ingress_capacity,
                "the ingress' capacity (Builder::ingress_capacity)",
            ),
            (
                config.ingress_bytes,
                "the ingress' capacity in bytes (Builder::ingress_bytes)",
            ),
            (
                config.max_watchers,
                "the limit on watchers (Builder::max_watchers)",
            ),
        ];
        for (value, what) in capacities {
            if value == 0 {
                return Err(BuildError::ZeroCapacity { what });
            }
        }
        if config.ingress_capacity > MAX_INGRESS_CAPACITY {
            return Err(BuildError::TooLarge {
                what: "the ingress' capacity (Builder::ingress_capacity)",
                given: config.ingress_capacity,
                max: MAX_INGRESS_CAPACITY,
            });
        }
        if config.start_revision >= MAX_REVISION {
            return Err(BuildError::Revision {
                given: config.start_revision,
            });
        }
        if config.has_lineage && !config.has_start_revision {
            return Err(BuildError::NoStartRevision);
        }
        let given = config.epochs.current();
        let earlier = self.config.epochs.earlier_mut();
        if earlier.kept(given).is_some() {
            return Err(BuildError::RepeatedEpoch { given });
        }
        earlier.cut(self.config.start_revision);
        let engine = Arc::new(Engine::new(self.config));
        Ok((
            Publisher::new(Arc::clone(&engine)),
            Hub::new(Arc::clone(&engine)),
            Dispatcher::new(engine),
        ))
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("history_events", &self.config.history_events)
            .field("history_bytes", &self.config.history_bytes)
            .field("history_age", &self.config.history_age)
            .field("queue_capacity", &self.config.queue_capacity)
            .field("queue_bytes", &self.config.queue_bytes)
            .field("ingress_capacity", &self.config.ingress_capacity)
            .field("ingress_bytes", &self.config.ingress_bytes)
            .field("max_watchers", &self.config.max_watchers)
            .field("start_revision", &self.config.start_revision)
            .field("sparse_revisions", &self.config.sparse_revisions)
            .field("epochs", &self.config.epochs)
            .field("inline_dispatch", &self.config.inline_dispatch)
            .field("replay", &self.config.replay.is_open())
            .field("thread_name", &self.thread_name)
            .finish()
    }
}
