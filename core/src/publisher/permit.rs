//! Capacity in the ingress: waiting for it, and the permit that reserves it for one message.

use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use super::Publisher;
use crate::change::{Change, Revision};
use crate::end::EndReason;
use crate::engine::scheduler::blocking::Awaited;
use crate::engine::sequencer::Write;
use crate::error::{Entries, PublishError, PublishErrorKind};
use crate::sync::wait::Waiter;

/// How long a publish waits for capacity.
#[derive(Clone, Copy, Debug)]
pub(super) enum WaitPolicy {
    Try,
    /// An async task has already awaited capacity. It yields if it holds its thread for long.
    Awaited,
    Until(Instant),
    Block,
}

impl WaitPolicy {
    pub(super) fn is_async(self) -> bool {
        matches!(self, Self::Awaited)
    }

    pub(super) fn timeout(timeout: Duration) -> Self {
        match Instant::now().checked_add(timeout) {
            Some(deadline) => Self::Until(deadline),
            None => Self::Block,
        }
    }
}

/// Reserved capacity for one publish call in the publisher's queue. Returned by [`Publisher::reserve`] and its
/// variants.
///
/// Each publishing method of the permit returns without waiting, and consumes the permit.
///
/// A store that passes its own revisions reserves, commits, and then publishes through the permit. If it commits
/// nothing, it calls [`abort`](Self::abort). A store without revisions calls [`Publisher::commit`] instead.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change};
/// use std::time::Duration;
///
/// let (mut publisher, _hub) = Builder::new().last_commit(0).spawn()?;
/// let permit = publisher.reserve_timeout(Duration::from_secs(5))?;
/// let revision = 1; // The store commits here, and returns its revision.
/// permit.publish_transactions([(revision, [Change::put("a", "1"), Change::put("b", "2")])])?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # A dropped permit
///
/// A cancellation, a panic or a `?` can drop a permit after the store has committed. The engine cannot tell whether
/// the store has committed, so the write of every dropped permit is *in doubt*.
///
/// What watchers get depends on the publisher's next call. The engine numbers a call of `publish` or
/// `publish_transaction`, whereas `publish_transactions` takes the store's own revisions:
///
/// | next comes | watchers get |
/// | --- | --- |
/// | a publish that the engine numbers, unless it is [refused](Publisher#who-numbers-the-revisions) | a lag, which takes a revision of its own |
/// | the same, with a [`Lineage`](crate::Lineage) or a [`Replay`](crate::Replay) source | the end [`EndReason::Unpublished`], because the engine cannot know the store's next revision |
/// | a publish of the store's own revision | a lag if it skips a number, even with sparse revisions |
/// | a [`resync`](Publisher::resync) that skips a number | a lag that does not heal |
/// | [`Publisher::lost`] with the store's last revision | a lag if that revision is unpublished |
/// | a shutdown | the end [`EndReason::Unpublished`] |
// It has no `Drop`, which would extend its borrow: a store could then not call `lost` after a failed commit.
#[derive(Debug)]
#[must_use = "a dropped permit can cause a lag: publish through it, or call `abort`"]
pub struct Permit<'a> {
    publisher: &'a mut Publisher,
    wait: WaitPolicy,
    write: Write,
}

impl<'a> Permit<'a> {
    /// `wait` must not block, so that a publish through the permit fails if the capacity is missing.
    fn new(publisher: &'a mut Publisher, wait: WaitPolicy) -> Self {
        Self {
            write: publisher.sequencer.begin_write(),
            publisher,
            wait,
        }
    }

    /// Ends the doubt about this write, and leaves any earlier write in doubt.
    #[inline]
    fn settle(self) -> (&'a mut Publisher, WaitPolicy) {
        self.publisher.sequencer.settle(&self.write);
        (self.publisher, self.wait)
    }

    /// Declares that the store has committed nothing under this permit. Watchers notice nothing, and the capacity
    /// stays free for the next publish.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let permit = publisher.reserve()?;
    /// // A compare-and-swap finds another value, and writes nothing.
    /// permit.abort();
    /// assert_eq!(publisher.publish(Change::put("a", "1"))?, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn abort(self) {
        self.settle();
    }

    /// Publishes one change as a transaction of its own, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::publish`]: the engine may have stopped since the permit was issued.
    pub fn publish(self, change: Change) -> Result<Revision, PublishError<Change>> {
        let (publisher, wait) = self.settle();
        publisher.publish_one(change, wait)
    }

    /// Publishes these changes as one transaction, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::publish_transaction`].
    pub fn publish_transaction(
        self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        let (publisher, wait) = self.settle();
        publisher.publish_changes(changes, wait)
    }

    /// Publishes several transactions under store-assigned revisions, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::publish_transactions`]. Nothing is published on error.
    pub fn publish_transactions<C: IntoIterator<Item = Change>>(
        self,
        entries: impl IntoIterator<Item = (Revision, C)>,
    ) -> Result<Revision, PublishError<Entries>> {
        let (publisher, wait) = self.settle();
        publisher.publish_entries(entries, wait)
    }

    /// Publishes a jump in the store's state, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::resync`]. Nothing is published on error.
    pub fn resync(
        self,
        revision: Revision,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        let (publisher, _) = self.settle();
        publisher.resync_within(revision, changes, WaitPolicy::Try)
    }
}

/// # Reserving capacity
impl Publisher {
    /// Waits until the publisher's queue has capacity for one publish call. Publishing through the [`Permit`] then
    /// does not wait.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let permit = publisher.reserve()?;
    /// assert_eq!(permit.publish(Change::put("a", "1"))?, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Closed`](crate::PublishErrorKind::Closed) if the dispatcher is gone, and
    /// [`OnDispatcher`](crate::PublishErrorKind::OnDispatcher) if waiting would block the dispatcher's
    /// thread.
    pub fn reserve(&mut self) -> Result<Permit<'_>, PublishError<()>> {
        self.reserve_within(WaitPolicy::Block)
    }

    /// Waits until the publisher's queue has capacity for one publish call. Publishing through the [`Permit`] then
    /// does not wait.
    ///
    /// Cancel safe: neither a dropped future nor an unused permit uses capacity. A dropped future reports nothing to
    /// watchers, but [a dropped permit](Permit#a-dropped-permit) leaves its write in doubt.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, _hub) = Builder::new().spawn()?;
    /// let change = Change::put("a", "1");
    /// // If the task is cancelled here, `change` is not lost.
    /// let permit = publisher.reserve_async().await?;
    /// assert_eq!(permit.publish(change)?, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`ReserveError`] if the engine has stopped.
    pub async fn reserve_async(&mut self) -> Result<Permit<'_>, ReserveError> {
        self.room_async().await.map_err(ReserveError::from)?;
        Ok(Permit::new(self, WaitPolicy::Awaited))
    }

    /// Like [`reserve`](Self::reserve) but never waits for capacity.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, PublishErrorKind};
    /// let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    /// let (mut publisher, hub, _dispatcher) = builder.build()?;
    /// let _watcher = hub.watch("a")?;
    /// publisher.try_reserve()?.publish(Change::put("a", "1"))?;
    /// // The dispatcher does not run, so nothing makes room.
    /// let refused = publisher.try_reserve().unwrap_err();
    /// assert!(matches!(refused.kind(), PublishErrorKind::Full { .. }));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Full`](crate::PublishErrorKind::Full) if the publisher's queue is full, and
    /// [`Closed`](crate::PublishErrorKind::Closed) if the dispatcher is gone.
    #[doc(alias = "try_send")]
    pub fn try_reserve(&mut self) -> Result<Permit<'_>, PublishError<()>> {
        self.reserve_within(WaitPolicy::Try)
    }

    /// Like [`reserve`](Self::reserve) but waits at most `timeout`.
    ///
    /// # Errors
    /// The errors of [`reserve`](Self::reserve), and [`Full`](crate::PublishErrorKind::Full) when the
    /// timeout expires.
    pub fn reserve_timeout(&mut self, timeout: Duration) -> Result<Permit<'_>, PublishError<()>> {
        self.reserve_within(WaitPolicy::timeout(timeout))
    }

    /// Polls until the publisher's queue has capacity for one publish call. Once this returns `Ready`, the next
    /// publish does not wait.
    ///
    /// After `Pending`, the waker is woken when half of the queue is free. Only the waker from the most recent call
    /// is kept, and the publisher's async methods replace it too.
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
    /// publisher.try_reserve()?.publish(Change::put("a", "1"))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Returns the end reason if the engine has stopped.
    pub fn poll_reserve(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), EndReason>> {
        match self.check_room(|| Waiter::Task(cx.waker().clone())) {
            Ok(true) => Poll::Ready(Ok(())),
            Ok(false) => Poll::Pending,
            Err(reason) => Poll::Ready(Err(reason)),
        }
    }

    fn reserve_within(&mut self, wait: WaitPolicy) -> Result<Permit<'_>, PublishError<()>> {
        match self.ensure_room(wait) {
            Ok(()) => Ok(Permit::new(self, WaitPolicy::Try)),
            Err(kind) => Err(PublishError::new(kind, ())),
        }
    }
}

// Every publish waits for capacity here. `room` stays a valid lower bound, because only this publisher uses capacity.
impl Publisher {
    /// Ensures that the ingress has capacity for one message.
    #[inline(always)]
    pub(super) fn ensure_room(&mut self, wait: WaitPolicy) -> Result<(), PublishErrorKind> {
        if let Some(reason) = self.engine.pipeline().ended() {
            return Err(PublishErrorKind::Closed(reason));
        }
        if self.room.is_empty() {
            self.refill()?;
        }
        if self.room.is_empty() {
            self.make_room(wait)?;
        }
        Ok(())
    }

    /// Reads the free capacity from the ingress again. Fails if the engine has ended or is closing.
    #[inline(never)]
    fn refill(&mut self) -> Result<(), PublishErrorKind> {
        if let Some(reason) = self.stopped() {
            return Err(PublishErrorKind::Closed(reason));
        }
        self.room = self.engine.pipeline().ingress.room();
        if !self.room.is_empty() {
            self.wake_pending_poll();
        }
        Ok(())
    }

    /// Wakes the task of a pending `poll_reserve`, before another call uses the capacity or replaces the task's waker.
    /// The task could otherwise sleep for ever.
    fn wake_pending_poll(&self) {
        if let Some(task @ Waiter::Task(_)) = self.engine.pipeline().ingress.take_waiter() {
            self.engine.scheduler.resume_reserving_task(task);
        }
    }

    #[cold]
    fn make_room(&mut self, wait: WaitPolicy) -> Result<(), PublishErrorKind> {
        let full = PublishErrorKind::Full {
            capacity: self.engine.pipeline().ingress.capacity(),
            capacity_bytes: self.engine.pipeline().ingress.capacity_bytes(),
        };
        let deadline = match wait {
            WaitPolicy::Try | WaitPolicy::Awaited => {
                self.engine
                    .scheduler
                    .before_publish_fails(&mut self.scheduling, wait.is_async());
                self.refill()?;
                return if self.room.is_empty() {
                    Err(full)
                } else {
                    Ok(())
                };
            }
            WaitPolicy::Until(deadline) => Some(deadline),
            WaitPolicy::Block => None,
        };
        self.wake_pending_poll();
        let engine = Arc::clone(&self.engine);
        engine.scheduler.before_publish_blocks(&mut self.scheduling);
        let is_stuck = engine.scheduler.would_deadlock();
        let check = || match self.check_room(Waiter::this_thread) {
            Ok(true) => Some(Ok(())),
            Ok(false) => is_stuck.then_some(Err(PublishErrorKind::OnDispatcher)),
            Err(reason) => Some(Err(PublishErrorKind::Closed(reason))),
        };
        let outcome = engine.scheduler.block(Awaited::Dispatch, deadline, check);
        engine.pipeline().ingress.stop_waiting();
        outcome.unwrap_or(Err(full))
    }

    /// Checks for capacity, registers a waiter, and checks again.
    fn check_room(&mut self, waiter: impl FnOnce() -> Waiter) -> Result<bool, EndReason> {
        // Publishing trusts `room`, so it must stay empty once the publisher is closed.
        if let Some(reason) = self.stopped() {
            return Err(reason);
        }
        let ingress = &self.engine.pipeline().ingress;
        if self.room.is_empty() {
            self.room = ingress.room();
        }
        if self.room.is_empty() {
            // Races with `Ingress::take_waiter_if_half_free`: either the step sees the waiter, or the second check sees the capacity.
            ingress.wait_for_room(waiter());
            self.engine.scheduler.wake_dispatcher();
            self.room = ingress.room();
        }
        match self.stopped() {
            Some(reason) => Err(reason),
            None => Ok(!self.room.is_empty()),
        }
    }

    /// Yields if the task has used up its time slice, and then waits for capacity. A caller that publishes next may
    /// ignore the error, because the publish reports it again and returns the changes.
    pub(super) async fn room_async(&mut self) -> Result<(), EndReason> {
        self.time_slice.yield_if_due(&self.engine.scheduler).await;
        poll_fn(|cx| self.poll_reserve(cx)).await
    }

    /// Deducts a sent message from the capacity. `closed` is the size in bytes of the batches that it closed.
    #[inline(always)]
    pub(super) fn take_room(&mut self, closed: usize) {
        debug_assert!(
            !self.room.is_empty(),
            "a message was sent without a reservation"
        );
        self.room.messages -= 1;
        if closed > 0 {
            self.room.bytes = self.room.bytes.saturating_sub(closed);
        }
    }
}

/// The error returned by [`Publisher::reserve_async`] when the engine has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReserveError {
    reason: EndReason,
}

impl ReserveError {
    /// Why the engine stopped.
    #[must_use]
    pub fn reason(&self) -> EndReason {
        self.reason
    }
}

/// For adapters of [`Publisher::poll_reserve`].
impl From<EndReason> for ReserveError {
    fn from(reason: EndReason) -> Self {
        Self { reason }
    }
}

impl fmt::Display for ReserveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the engine accepts no more changes: {}", self.reason)
    }
}

impl Error for ReserveError {}
