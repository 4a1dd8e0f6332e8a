//! Subscriptions that resume where they stopped, even after a crash.
//!
//! ```
//! use kvwatch::subscription::{FilePositions, Subscription};
//! use kvwatch::{Builder, Change, Selector, WatchOptions};
//!
//! # let folder = std::env::temp_dir().join(format!("kvwatch-doc-{}", std::process::id()));
//! let (mut publisher, hub) = Builder::new().spawn()?;
//! let positions = FilePositions::open(&folder)?;
//! let open = || {
//!     let (jobs, options) = (Selector::prefix("job/"), WatchOptions::new());
//!     Subscription::open(&hub, "mailer", jobs, options, positions.clone())
//! };
//! let mut jobs = open()?;
//! publisher.publish(Change::put("job/1", "welcome"))?;
//! publisher.publish(Change::put("job/2", "invoice"))?;
//! assert_eq!(jobs.recv()?.key(), "job/1");
//! jobs.ack()?;
//! assert_eq!(jobs.recv()?.key(), "job/2");
//!
//! drop(jobs); // The program crashes before it has sent the invoice.
//! assert_eq!(open()?.recv()?.key(), "job/2");
//! # std::fs::remove_dir_all(&folder)?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # At least once
//!
//! An event is delivered again until it is acknowledged. Handlers must be idempotent, because a crash
//! can repeat events. To handle each event exactly once, keep the consumer's state and the position in
//! one database: receive whole transactions, and write both in one commit with
//! `RedbPositions::store_in`, `kvwatch-redb`'s `store_position`, or `SqlitePositions::store_in`.
//!
//! # Requirements for the store
//!
//! By default, each start of the store begins a new epoch, so opening an existing subscription after a restart fails
//! with [`WatchError::OtherEpoch`]. To accept earlier positions, the store keeps a [`Lineage`](crate::Lineage), or sets
//! a fixed [`epoch`](crate::Builder::epoch).
//!
//! To resume, a subscription also needs the events since its last acknowledgement. After a restart of the store, they
//! come from a [`Replay`](crate::Replay) source. Without one, only a subscription that was up to date can resume.
//! Opening any other fails with [`WatchError::Compacted`].
//!
//! If a store with a lineage loses its last commits, and a subscription has acknowledged one of them, opening fails
//! with [`WatchError::RolledBack`]. **A fixed epoch cannot detect that loss:** the subscription silently misses the new
//! commits that reuse the lost revisions.

mod file;
mod partial;
#[cfg(feature = "redb")]
mod redb;

use std::error::Error;
use std::fmt;
use std::task::{Context, Poll, ready};

use crate::receives::ReceiveState;
use crate::{Bookmark, Event, Hub, RecvError, Selector, WatchError, WatchOptions, Watcher};
pub use file::FilePositions;
use partial::Partial;
#[cfg(feature = "redb")]
pub use redb::RedbPositions;

/// A tenth of the epochs that a [`Lineage`](crate::Lineage) remembers. A position in one of them is left alone: it
/// stays valid in backups that do not know the current epoch.
const RECENT_EPOCHS: usize = 100;

/// Stores the positions of subscriptions by name.
///
/// ```
/// # use kvwatch::{Bookmark, subscription::Positions};
/// # use std::collections::HashMap;
/// # use std::convert::Infallible;
/// /// For tests: it forgets the positions at its end.
/// struct InMemory(HashMap<String, Bookmark>);
///
/// impl Positions for InMemory {
///     type Error = Infallible;
///
///     fn load(&mut self, name: &str) -> Result<Option<Bookmark>, Infallible> {
///         Ok(self.0.get(name).copied())
///     }
///
///     fn store(&mut self, name: &str, position: Bookmark) -> Result<(), Infallible> {
///         self.0.insert(name.to_owned(), position);
///         Ok(())
///     }
/// }
/// ```
pub trait Positions {
    /// The error of a failed read or write.
    type Error: Error + Send + Sync + 'static;

    /// Returns the last stored position of this name.
    ///
    /// # Errors
    /// If the read fails.
    fn load(&mut self, name: &str) -> Result<Option<Bookmark>, Self::Error>;

    /// Stores a position. Once this returns, the position must survive a crash.
    ///
    /// # Errors
    /// If the position cannot be written. The previous position must then remain intact.
    fn store(&mut self, name: &str, position: Bookmark) -> Result<(), Self::Error>;

    /// Stores a short string that describes how much of the next revision is acknowledged. Implement it
    /// together with [`load_partial`](Self::load_partial) if transactions can be large. The default
    /// stores nothing, so a partly acknowledged transaction is delivered again in full.
    ///
    /// # Errors
    /// If the write fails.
    fn store_partial(&mut self, _name: &str, _partial: &str) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Returns the last string that [`store_partial`](Self::store_partial) has stored for this name,
    /// unless [`store`](Self::store) was called after it.
    ///
    /// # Errors
    /// If the read fails.
    fn load_partial(&mut self, _name: &str) -> Result<Option<String>, Self::Error> {
        Ok(None)
    }
}

/// A watcher that resumes after the last [acknowledged](Self::ack) event, even after a crash. The
/// [module](self) describes its guarantees.
///
/// - **Lagging:** a slow consumer delays nobody, and catches up from the history. If the history no
///   longer has the next event, it gets a lag like any [`Watcher`].
/// - **Dropping** it unregisters its watcher, and keeps the position.
/// - **Closing:** after the publisher is dropped, everything published is delivered, and then the end.
///
/// Open only one subscription per name at a time, because two would move the same position.
///
/// ```
/// # use kvwatch::{Builder, Change, Subscription, WatchOptions, subscription::FilePositions};
/// # let folder = std::env::temp_dir().join(format!("kvwatch-sub-{}", std::process::id()));
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let positions = FilePositions::open(&folder)?;
/// let mut jobs = Subscription::open(&hub, "mailer", "job", WatchOptions::new(), positions)?;
/// publisher.publish(Change::put("job", "welcome"))?;
/// let job = jobs.recv()?;
/// println!("sending {:?}", job.value());
/// jobs.ack()?;
/// # std::fs::remove_dir_all(&folder)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "dropping it unregisters its watcher"]
pub struct Subscription<P> {
    name: String,
    watcher: Watcher,
    positions: P,
    /// The position that was stored last.
    acknowledged: Bookmark,
    /// The events of the last revision that were received.
    received: Option<Partial>,
    /// The part that was stored last.
    partial: Option<Partial>,
    receives: ReceiveState,
}

impl<P: Positions> Subscription<P> {
    /// Resumes the subscription with this name, or begins a new one if there is none. The start
    /// position in `options` applies only to a new subscription.
    ///
    /// A [`Lineage`](crate::Lineage) remembers only the epochs of the store's last 1,000 starts. If the stored
    /// position is at least 100 starts old, this call rewrites it under the current epoch. A subscription that
    /// acknowledges nothing for a long time can thus still resume.
    ///
    /// # Errors
    /// [`Position`](SubscribeError::Position) if the position cannot be read or written, and
    /// [`Watch`](SubscribeError::Watch) if the watch is refused. An unusable position causes
    /// [`Compacted`](WatchError::Compacted), [`OtherEpoch`](WatchError::OtherEpoch) or
    /// [`RolledBack`](WatchError::RolledBack). The position is then kept; call [`begin`](Self::begin)
    /// to discard it.
    pub fn open(
        hub: &Hub,
        name: impl Into<String>,
        selector: impl Into<Selector>,
        options: WatchOptions,
        mut positions: P,
    ) -> Result<Self, SubscribeError<P::Error>> {
        let name = name.into();
        let known = positions.load(&name).map_err(SubscribeError::Position)?;
        let options = match known {
            Some(position) => options.after(position),
            None => options,
        };
        let partial = positions
            .load_partial(&name)
            .map_err(SubscribeError::Position)?;
        let mut opened = Self::watch(hub, name, selector, options, positions, known)?;
        // A part in another epoch than the position belongs to an earlier position.
        if let Some(partial) = partial.as_deref().and_then(Partial::parse)
            && known.is_some_and(|position| position.epoch == partial.revision.epoch)
        {
            let skipped = partial.skip(hub, &mut opened.watcher);
            opened.received = skipped.map_err(SubscribeError::Watch)?;
        }
        opened.renew_position(hub);
        Ok(opened)
    }

    /// Moves an old position to the current epoch, before the lineage forgets its own.
    fn renew_position(&mut self, hub: &Hub) {
        let lineage = hub.lineage();
        let mut recent = lineage.iter().rev().take(RECENT_EPOCHS);
        if recent.any(|Bookmark { epoch, .. }| epoch == self.acknowledged.epoch) {
            return;
        }
        let renewed = Bookmark {
            epoch: hub.epoch(),
            ..self.acknowledged
        };
        match self.positions.store(&self.name, renewed) {
            Ok(()) => self.acknowledged = renewed,
            // The old position is still valid, and the next start tries again.
            Err(error) => tracing::warn!(%error, name = self.name, "position was not renewed"),
        }
    }

    /// Begins a new subscription from `options`, even if one with this name exists. Use it after events
    /// were permanently missed: call `begin`, read the store at
    /// [`start_revision() - 1`](Watcher::start_revision) or later, call [`ack`](Self::ack), and
    /// continue with the events. The old position is kept until that `ack`, so after an earlier crash
    /// [`open`](Self::open) still reports the missed events.
    ///
    /// ```
    /// # use kvwatch::{Builder, Subscription, WatchOptions, subscription::FilePositions};
    /// # let folder = std::env::temp_dir().join(format!("kvwatch-begin-{}", std::process::id()));
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let positions = FilePositions::open(&folder)?;
    /// let options = WatchOptions::new();
    /// let mut jobs = Subscription::begin(&hub, "mailer", "job", options, positions)?;
    /// println!("read the store at {} or later", jobs.get_ref().start_revision() - 1);
    /// jobs.ack()?;
    /// # std::fs::remove_dir_all(&folder)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn begin(
        hub: &Hub,
        name: impl Into<String>,
        selector: impl Into<Selector>,
        options: WatchOptions,
        mut positions: P,
    ) -> Result<Self, SubscribeError<P::Error>> {
        let name = name.into();
        // One that cannot be read is of no use to anybody.
        let known = positions.load(&name).ok().flatten();
        let partial = positions.load_partial(&name).ok().flatten();
        let mut begun = Self::watch(hub, name, selector, options, positions, known)?;
        begun.partial = partial.as_deref().and_then(Partial::parse);
        Ok(begun)
    }

    fn watch(
        hub: &Hub,
        name: String,
        selector: impl Into<Selector>,
        options: WatchOptions,
        mut positions: P,
        known: Option<Bookmark>,
    ) -> Result<Self, SubscribeError<P::Error>> {
        let watcher = hub.watch_with(selector, options);
        let watcher = watcher.map_err(SubscribeError::Watch)?;
        let acknowledged = match known {
            Some(position) => position,
            None => {
                // Stored at once, so that a crash before the first acknowledgement skips nothing.
                let start = Bookmark {
                    epoch: hub.epoch(),
                    revision: watcher.start_revision() - 1,
                };
                let stored = positions.store(&name, start);
                stored.map_err(SubscribeError::Position)?;
                start
            }
        };
        Ok(Self {
            name,
            watcher,
            positions,
            acknowledged,
            received: None,
            partial: None,
            receives: ReceiveState::default(),
        })
    }

    /// Acknowledges all received events and lags, even in the middle of a transaction.
    ///
    /// If you implement [`Positions`] yourself and leave out [`store_partial`](Positions::store_partial), only whole
    /// transactions are acknowledged. A partly received transaction is then delivered again in full.
    ///
    /// With `RedbPositions`, calling this inside a write transaction of the same database deadlocks.
    /// Use `RedbPositions::store_in` to store the position in that transaction.
    ///
    /// Each call after an event costs a synced write, so acknowledge in batches when there are many events. The first
    /// call in the middle of a transaction can cost two writes: the position, and the acknowledged part of the
    /// transaction.
    ///
    /// Also call it periodically while no event arrives, so that the position keeps up with commits to other keys. A
    /// position does not keep the engine from removing old events. Once the events after it are gone from the history
    /// and the store's log, [`open`](Self::open) fails with [`Compacted`](WatchError::Compacted), even if none of them
    /// matched.
    ///
    /// The call blocks the thread: [`FilePositions`] syncs to disk twice. In a task, call it where blocking
    /// is allowed, such as in tokio's `spawn_blocking`.
    ///
    /// ```
    /// # use kvwatch::{Builder, Change, Selector, Subscription, WatchOptions, subscription::FilePositions};
    /// # let folder = std::env::temp_dir().join(format!("kvwatch-ack-{}", std::process::id()));
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let (positions, options) = (FilePositions::open(&folder)?, WatchOptions::new());
    /// let mut jobs = Subscription::open(&hub, "mailer", Selector::all(), options, positions)?;
    /// publisher.publish_transaction((0..100).map(|job| Change::put(format!("job/{job}"), "")))?;
    /// let done = jobs.get_mut().recv_batch()?.len();
    /// jobs.ack()?; // One write for all of them.
    /// assert_eq!((done, jobs.acknowledged().revision), (100, 1));
    /// # std::fs::remove_dir_all(&folder)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// If the position cannot be written. The next call tries again.
    pub fn ack(&mut self) -> Result<(), P::Error> {
        let position = self.watcher.bookmark();
        let received = self.received;
        let received = received.filter(|it| it.revision.revision > position.revision);
        // Storing the position also discards the stored part, which may be that of an earlier subscription.
        if position != self.acknowledged || received.is_none() && self.partial.is_some() {
            self.positions.store(&self.name, position)?;
            (self.acknowledged, self.partial) = (position, None);
        }
        if let Some(partial) = received
            && self.partial != received
        {
            self.positions
                .store_partial(&self.name, &partial.to_string())?;
            self.partial = received;
        }
        Ok(())
    }
}

impl<P> Subscription<P> {
    /// The last acknowledged position.
    #[must_use]
    pub fn acknowledged(&self) -> Bookmark {
        self.acknowledged
    }

    /// Records a position that the consumer has stored without [`ack`](Self::ack), for example with
    /// `RedbPositions::store_in`.
    pub fn set_acknowledged(&mut self, position: Bookmark) {
        self.acknowledged = position;
    }

    /// Borrows the watcher, for example for its [`bookmark`](Watcher::bookmark), its ID or a
    /// [`Closer`](crate::Closer).
    pub fn get_ref(&self) -> &Watcher {
        &self.watcher
    }

    /// Mutably borrows the watcher, for example to receive batches.
    pub fn get_mut(&mut self) -> &mut Watcher {
        &mut self.watcher
    }

    fn watcher(&mut self) -> Option<&mut Watcher> {
        Some(&mut self.watcher)
    }

    fn position(&self) -> Bookmark {
        self.watcher.bookmark()
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<Event, RecvError>> {
        let event = ready!(self.watcher.poll_recv(cx))?;
        self.received = Some(Partial::after(self.received, &event));
        Poll::Ready(Ok(event))
    }
}

/// Nothing in it is pinned.
impl<P> Unpin for Subscription<P> {}

crate::impl_receives!(Subscription<P>, Event, P);

impl<P> fmt::Debug for Subscription<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription")
            .field("name", &self.name)
            .field("watcher", &self.watcher)
            .field("acknowledged", &self.acknowledged)
            .finish_non_exhaustive()
    }
}

/// The error returned when a subscription cannot be opened. `E` is the [`Error`](Positions::Error) of
/// its positions.
///
/// ```
/// # use kvwatch::{Builder, Subscription, WatchError, WatchOptions, subscription::{FilePositions, Positions, SubscribeError}};
/// # let folder = std::env::temp_dir().join(format!("kvwatch-refused-{}", std::process::id()));
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut positions = FilePositions::open(&folder)?;
/// positions.store("mailer", "5eed-42".parse()?)?; // Of another store.
/// let refused = Subscription::open(&hub, "mailer", "job", WatchOptions::new(), positions);
/// let Err(SubscribeError::Watch(WatchError::OtherEpoch { .. })) = refused else { panic!() };
/// # std::fs::remove_dir_all(&folder)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubscribeError<E> {
    /// The position could not be read or written.
    Position(E),
    /// The watch was refused.
    Watch(WatchError),
}

impl<E> fmt::Display for SubscribeError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Position(_) => "the position of the subscription could not be read or written",
            Self::Watch(_) => "the watch of the subscription was refused",
        })
    }
}

impl<E: Error + 'static> Error for SubscribeError<E> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Position(error) => Some(error),
            Self::Watch(error) => Some(error),
        }
    }
}
