//! The consumers' end of a followed store.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::freshness::Freshness;
use super::reader::SourceReader;
use super::shared::{Shared, SourceState};
use super::status::{SourceError, Status};
use crate::thread_waker::{block_on, block_until, deadline_after};
use crate::{Hub, Revision, Selector};

/// A followed store: its current hub, its status and its state.
///
/// It is cheap to clone, and works on any thread and executor. You get it from the method `source` of a driver or
/// client, such as SQLite's driver or the HTTP client. The source ends when that driver or client is dropped, even if
/// clones of this handle still exist.
///
/// ```
/// use kvwatch::source::Source;
///
/// /// Prints every change, also those after a restore.
/// fn print(source: &Source) -> Result<(), kvwatch::WatchError> {
///     let mut next = Some(source.hub());
///     while let Some(hub) = next {
///         for event in &mut hub.watch(source.keys())? {
///             println!("{event:?}");
///         }
///         next = source.hub_after(&hub);
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct Source {
    pub(super) shared: Arc<Shared>,
}

impl Source {
    /// The current hub. After a restore, this is the ended hub until the next one has started.
    #[must_use]
    pub fn hub(&self) -> Hub {
        self.shared.state.read(|state| state.hub.clone())
    }

    /// Blocks until `hub` has ended and another one follows the store. Returns `None` if the source ends instead.
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// let old = source.hub();
    /// // The follower has found a restore.
    /// sink.apply(Update::Start(Builder::new().spawn()?.0.into()))?;
    /// assert_ne!(source.hub_after(&old).unwrap().epoch(), old.epoch());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn hub_after(&self, hub: &Hub) -> Option<Hub> {
        block_on(self.hub_after_async(hub))
    }

    /// The async version of [`hub_after`](Self::hub_after).
    ///
    /// Cancel safe: it only waits.
    ///
    /// ```
    /// # use kvwatch::source::Source;
    /// async fn log_restores(source: Source) {
    ///     let mut hub = source.hub();
    ///     while let Some(next) = source.hub_after_async(&hub).await {
    ///         println!("restored from revision {} to {}", hub.revision(), next.revision());
    ///         hub = next;
    ///     }
    /// }
    /// ```
    pub async fn hub_after_async(&self, hub: &Hub) -> Option<Hub> {
        hub.ended().await;
        let next = |state: &SourceState| match state.hub.end_reason() {
            _ if state.status.has_ended() => Some(None),
            None => Some(Some(state.hub.clone())),
            Some(_) => None,
        };
        self.shared.state.wait(next).await
    }

    /// The keys that the source follows. Its hub refuses watches of other keys.
    ///
    /// ```
    /// # use kvwatch::{Builder, Selector, source::Sink};
    /// let (publisher, _) = Builder::new().followed_keys(Selector::prefix("app/")).spawn()?;
    /// let sink = Sink::new(publisher);
    /// assert_eq!(sink.source().keys(), Selector::prefix("app/"));
    /// assert!(sink.source().hub().watch("other").is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn keys(&self) -> Selector {
        self.hub().followed_keys().clone()
    }

    /// Whether the source's data is current, and if not, why.
    #[must_use]
    pub fn status(&self) -> Status {
        self.shared.state.read(|state| self.shared.status(state))
    }

    /// Blocks until the status differs from `known`, at most for `timeout`, and returns the status.
    ///
    /// ```
    /// # use kvwatch::source::{Source, Status};
    /// # use std::time::Duration;
    /// fn log(source: &Source) {
    ///     let mut status = source.status();
    ///     while !matches!(status, Status::Ended { .. }) {
    ///         status = source.status_after(&status, Duration::MAX);
    ///         println!("the source is {status}");
    ///     }
    /// }
    /// ```
    #[must_use]
    pub fn status_after(&self, known: &Status, timeout: Duration) -> Status {
        let mut changed = pin!(self.status_after_async(known));
        let changed = block_until(deadline_after(timeout), |cx| changed.as_mut().poll(cx));
        changed.unwrap_or_else(|| self.status())
    }

    /// Waits until the status differs from `known`, and returns it. A status that passes quickly may be skipped. An
    /// ended source never changes again.
    ///
    /// Cancel safe: it only waits.
    ///
    /// ```
    /// # use kvwatch::source::{Source, Status};
    /// /// Waits until the source is live, or has ended.
    /// async fn settled(source: &Source) -> Status {
    ///     let mut status = source.status();
    ///     while !matches!(status, Status::Live | Status::Ended { .. }) {
    ///         status = source.status_after_async(&status).await;
    ///     }
    ///     status
    /// }
    /// ```
    pub async fn status_after_async(&self, known: &Status) -> Status {
        let _waiter = self.shared.add_waiter();
        let other =
            |state: &SourceState| Some(self.shared.status(state)).filter(|status| status != known);
        self.shared.state.wait(other).await
    }

    /// The source's age, and the age above which it is stale.
    ///
    /// Returns `None` if the follower does not [prove](super::Sink::fresh) that it has caught up. The source then
    /// stays live until the follower reports a problem, even if the follower is stuck.
    ///
    /// ```
    /// # use kvwatch::source::{Freshness, Sink, Update};
    /// # let mut sink = Sink::new(kvwatch::Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// if let Some(freshness) = source.freshness() {
    ///     println!("at most {:?} behind", freshness.age());
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn freshness(&self) -> Option<Freshness> {
        self.shared.freshness()
    }

    /// The freshness of a consumer that has applied the changes of `hub` up to `revision`, such as a mirror or a
    /// source that is built on this one.
    ///
    /// Each proof of freshness belongs to the revision that the hub had at the time. This returns the newest proof at
    /// or below `revision`. It returns `None` if there is no such proof, or if `hub` has ended.
    ///
    /// ```
    /// # use kvwatch::source::{Freshness, Sink, Update};
    /// # let mut sink = Sink::new(kvwatch::Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// let noted = Freshness::now();
    /// sink.apply(Update::Transactions(vec![(7, vec![])]))?;
    /// sink.fresh(noted);
    /// assert_eq!(source.freshness_at(&source.hub(), 6), None);
    /// assert_eq!(source.freshness_at(&source.hub(), 7), Some(noted));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn freshness_at(&self, hub: &Hub, revision: Revision) -> Option<Freshness> {
        let freshness = self.shared.freshness_at(revision)?;
        // Checked afterwards, because the proof may belong to the next hub. The old hub may still be ending then.
        let is_current = hub.epoch() == self.hub().epoch() && hub.end_reason().is_none();
        is_current.then_some(freshness)
    }

    /// Waits until the [freshness](Self::freshness) differs from `known`, and returns it. A new proof might not wake
    /// the task if it lowers the age by less than 1/32 of `stale_after`.
    ///
    /// Cancel safe: it only waits.
    ///
    /// ```
    /// # use kvwatch::source::Source;
    /// async fn log_next_proof(source: &Source) {
    ///     println!("{:?}", source.freshness_after_async(source.freshness()).await);
    /// }
    /// ```
    pub async fn freshness_after_async(&self, known: Option<Freshness>) -> Option<Freshness> {
        let other = |_: &_| Some(self.freshness()).filter(|newest| *newest != known);
        self.shared.announced.wait(other).await
    }

    pub(super) fn origin(&self) -> Option<Self> {
        let shared = self.shared.state.read(|state| state.origin.clone())?;
        Some(Self { shared })
    }

    /// Reads the store's state for a [`Mirror`](crate::Mirror) of one hub. [`mirror`](Self::mirror) is simpler, and
    /// outlasts a restore.
    ///
    /// ```
    /// # use kvwatch::mirror::{Snapshot, SnapshotRequest};
    /// # use kvwatch::{Builder, Selector, source::Sink};
    /// # use std::{thread, time::Duration};
    /// # let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0).reader(read);
    /// # sink.live();
    /// # let source = sink.source();
    /// use kvwatch::mirror::{Mirror, MirrorOptions};
    ///
    /// let (hub, options) = (source.hub(), MirrorOptions::new().past_views(10));
    /// let (mirror, driver) = Mirror::watch_with(&hub, source.keys(), options, source.reader())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn reader(&self) -> SourceReader {
        self.shared.state.read(|state| state.reader.clone())
    }

    /// The *resume token*: the bytes that a later run needs in addition to a bookmark to resume, such as etcd's cursor.
    /// Most sources have none.
    ///
    /// The token is unrelated to [freshness](Self::freshness). It covers every event that a watcher has received so
    /// far, and must be at least as new as the bookmark that you resume from. Therefore, get the bookmark before you
    /// call this method. If you save the two separately, save the token first.
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// # let watcher = source.hub().watch("port")?;
    /// let position = (watcher.bookmark(), source.proof());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn proof(&self) -> Option<Bytes> {
        match self.origin() {
            Some(origin) => origin.proof(),
            None => self.shared.resume_token.lock().clone(),
        }
    }

    /// Asks the follower to stop, without waiting for it. Watchers get what was published, and end with
    /// [`ShutDown`](crate::EndReason::ShutDown).
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// let mut watcher = source.hub().watch("port")?;
    /// std::thread::spawn(move || sink.wait(std::time::Duration::MAX));
    /// source.close();
    /// assert_eq!(watcher.recv(), Err(kvwatch::RecvError::Closed(kvwatch::EndReason::ShutDown)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn close(&self) {
        self.shared.state.set(|state| &mut state.is_closed, true);
    }

    /// Like [`close`](Self::close), but the source ends with this error in its [`Status`], which tells servers not to
    /// serve its data.
    ///
    /// **This call hides no data.** Watchers still get what was published, and
    /// [`SourceMirror::view`](super::SourceMirror::view) still returns the last state. Check the
    /// [`status`](Self::status) before you serve either. It shows the error once the follower has stopped.
    ///
    /// ```
    /// # use kvwatch::source::{Freshness, Sink, Update};
    /// # let mut sink = Sink::new(kvwatch::Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// source.close_with("the permission was revoked");
    /// drop(sink);
    /// assert_eq!(source.status().to_string(), "ended: the permission was revoked");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn close_with(&self, reason: impl fmt::Display + Send + Sync + 'static) {
        let reason = Some(SourceError::new(reason));
        self.shared
            .state
            .set(|state| &mut state.close_reason, reason);
        self.close();
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source")
            .field("bookmark", &self.hub().bookmark())
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}
