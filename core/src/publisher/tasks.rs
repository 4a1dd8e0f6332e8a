//! Publishing in tasks, on any executor.

use std::future::poll_fn;
use std::thread;

use super::Publisher;
use super::permit::{Permit, ReserveError};
use crate::change::{Change, Revision};
use crate::end::EndReason;
use crate::engine::sender::WaitPolicy;
use crate::error::{Entries, PublishError, WaitError};
use crate::sync::unwind::catch_panic;

/// # Publishing from async tasks
///
/// These methods suspend the task instead of blocking the thread. They need no runtime.
///
/// If your store's commit blocks, call [`commit`](Self::commit) within `spawn_blocking`. If it awaits, use a
/// [`Committer`](https://docs.rs/kvwatch/latest/kvwatch/struct.Committer.html).
///
/// ## Yielding
///
/// A task that commits and publishes in a loop may never have to wait, and would keep other tasks from running on its
/// thread. To prevent that, the async methods that publish or reserve first yield to the executor if one of two
/// limits is reached:
///
/// - The task has published 128 events, or made 128 calls, since this limit last made it yield. Watchers on the same
///   thread can then keep up.
/// - The task has run for a millisecond. Other tasks can then run between commits that block the thread.
///
/// The time limit grows if the other tasks are slow, so that they do not starve the publisher. For example, if they
/// took 5 ms each of the last two times, the publishing task runs for 5 ms before it yields again. The limit of 128
/// events still applies.
///
/// A task that awaits something else between its publishes already lets other tasks run, so it rarely yields here.
/// The engine detects such a wait when the watchers that it has woken have run in the meantime. With the feature
/// `tokio`, it also detects that the worker thread has moved on from the task. If the engine cannot tell, the task
/// yields.
///
/// [`poll_reserve`](Self::poll_reserve) never yields.
///
/// ## Cancellation
///
/// A publish takes effect in the final poll of its future. Dropping the future earlier, as `select!` does, publishes
/// nothing and drops the changes. The store has already committed them, so watchers must learn of the gap:
///
/// - With `publish_async` and `publish_transaction_async`, the engine assigns the revision, and watchers get a lag at
///   once. An engine with a [`Lineage`](crate::Lineage) or a [`Replay`](crate::Replay) source ends with
///   [`EndReason::Unpublished`] instead, because it no longer knows the store's next revision.
/// - With `publish_transactions_async` and `resync_async`, the store assigns the revisions, so you can publish them
///   again. If a later publish skips them, it reports them as [lost](Self::lost). If the publisher shuts down first,
///   watchers end with [`EndReason::Unpublished`].
impl Publisher {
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
        self.room().await.map_err(ReserveError::from)?;
        Ok(Permit::new(self, WaitPolicy::Awaited))
    }

    /// Yields if the task has used up its time slice, and then waits for capacity. A caller that publishes next may
    /// ignore the error, because the publish reports it again and returns the changes.
    pub(super) async fn room(&mut self) -> Result<(), EndReason> {
        self.time_slice
            .yield_if_due(&self.sender.engine().scheduler)
            .await;
        poll_fn(|cx| self.poll_reserve(cx)).await
    }

    /// The async version of [`publish`](Self::publish).
    ///
    /// If the future is dropped before it completes, watchers get [a lag or an end](Self#publishing-from-async-tasks) in place of the change.
    /// To wait for capacity in a `select!`, call [`reserve_async`](Self::reserve_async) there.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.publish_async(Change::put("a", "1")).await?;
    /// assert_eq!(watcher.recv_async().await?.revision(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`publish`](Self::publish). The error returns the change.
    pub fn publish_async(
        &mut self,
        change: Change,
    ) -> impl Future<Output = Result<Revision, PublishError<Change>>> {
        let mut unnumbered = Unnumbered::new(self);
        async move {
            let _ = unnumbered.publisher.room().await;
            let publisher = unnumbered.take();
            publisher.sender.publish_one(change, WaitPolicy::Awaited)
        }
    }

    /// The async version of [`publish_transaction`](Self::publish_transaction).
    ///
    /// If the future is dropped before it completes, watchers get [a lag or an end](Self#publishing-from-async-tasks) in place of the changes.
    ///
    /// # Errors
    /// As [`publish_transaction`](Self::publish_transaction). The error returns the changes.
    pub fn publish_transaction_async(
        &mut self,
        changes: impl IntoIterator<Item = Change>,
    ) -> impl Future<Output = Result<Revision, PublishError<Vec<Change>>>> {
        let mut unnumbered = Unnumbered::new(self);
        async move {
            let _ = unnumbered.publisher.room().await;
            let publisher = unnumbered.take();
            publisher.publish_changes(changes, WaitPolicy::Awaited)
        }
    }

    /// The async version of [`publish_transactions`](Self::publish_transactions).
    ///
    /// If the future is dropped before it completes, nothing is published. The drop iterates over `entries` to record
    /// their revisions, so that watchers get [a lag or an end](Self#publishing-from-async-tasks) unless you publish
    /// those revisions again.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, _hub) = Builder::new().start_revision(6).spawn()?;
    /// let entries = [(7, vec![Change::put("a", "1")]), (9, vec![Change::delete("a")])];
    /// assert_eq!(publisher.publish_transactions_async(entries).await?, 9);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`publish_transactions`](Self::publish_transactions). The error returns the entries.
    pub fn publish_transactions_async<C: IntoIterator<Item = Change>>(
        &mut self,
        entries: impl IntoIterator<Item = (Revision, C)>,
    ) -> impl Future<Output = Result<Revision, PublishError<Entries>>> {
        let mut unpublished = Unpublished::new(self, entries);
        async move {
            let _ = unpublished.publisher.room().await;
            let (publisher, entries) = unpublished.take();
            publisher.publish_entries(entries, WaitPolicy::Awaited)
        }
    }

    /// The async version of [`resync`](Self::resync).
    ///
    /// If the future is dropped before it completes, nothing is published and the changes are dropped. Watchers get
    /// [a lag or an end](Self#publishing-from-async-tasks) unless you publish `revision` again.
    ///
    /// # Errors
    /// As [`resync`](Self::resync). The error returns the changes.
    pub fn resync_async(
        &mut self,
        revision: Revision,
        changes: impl IntoIterator<Item = Change>,
    ) -> impl Future<Output = Result<Revision, PublishError<Vec<Change>>>> {
        let mut unpublished = Unpublished::new(self, [(revision, changes)]);
        async move {
            let _ = unpublished.publisher.room().await;
            let (publisher, [(revision, changes)]) = unpublished.take();
            publisher.resync_within(revision, changes, WaitPolicy::Try)
        }
    }

    /// The async version of [`close`](Self::close), without a timeout. The shutdown begins with this
    /// call, and continues if the future is dropped. The thread from
    /// [`Builder::spawn`](crate::Builder::spawn) is not joined, but has no work left when the future
    /// completes.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, EndReason, RecvError};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.publish_async(Change::put("a", "1")).await?;
    /// publisher.close_async().await?;
    /// assert_eq!(watcher.recv_async().await?.revision(), 1);
    /// assert_eq!(watcher.recv_async().await, Err(RecvError::Closed(EndReason::ShutDown)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`Closed`](WaitError::Closed) if the dispatcher had stopped for another reason.
    pub fn close_async(&mut self) -> impl Future<Output = Result<(), WaitError>> + Send + use<> {
        self.end_async(self.sender.shutdown_reason())
    }

    /// The async version of [`reset`](Self::reset), without a timeout. The reset begins with this call,
    /// and continues if the future is dropped.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, EndReason, RecvError};
    /// # futures::executor::block_on(async {
    /// # let (publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.reset_async().await?;
    /// let reset = RecvError::Closed(EndReason::SourceReset);
    /// assert_eq!(watcher.recv_async().await, Err(reset));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`Closed`](WaitError::Closed) if the engine has ended for another reason. **Do not change the store yet**: see
    /// [`reset`](Self::reset).
    pub fn reset_async(mut self) -> impl Future<Output = Result<(), WaitError>> + Send {
        self.close_replay();
        self.end_async(EndReason::SourceReset)
    }

    /// Ends the engine after everything published. The future waits for the end.
    fn end_async(
        &mut self,
        reason: EndReason,
    ) -> impl Future<Output = Result<(), WaitError>> + Send + use<> {
        // No event has this revision, so the wait ends when the engine does.
        let ended = self.hub().wait_for_async(Revision::MAX);
        self.sender.close(reason);
        async move {
            match ended.await {
                Err(WaitError::Closed { reason: end, .. }) if end == reason => Ok(()),
                other => other,
            }
        }
    }
}

/// A commit that waits for capacity, and has no revision yet. Dropping it before the publish reports it as lost.
///
/// It is created before the future, because `select!` may drop a future before its first poll.
struct Unnumbered<'a> {
    publisher: &'a mut Publisher,
    is_taken: bool,
}

impl<'a> Unnumbered<'a> {
    fn new(publisher: &'a mut Publisher) -> Self {
        Self {
            publisher,
            is_taken: false,
        }
    }

    /// Takes the publisher. The caller must publish at once, because the drop no longer reports a loss.
    #[inline]
    fn take(&mut self) -> &mut Publisher {
        self.is_taken = true;
        self.publisher
    }
}

impl Drop for Unnumbered<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.is_taken {
            self.publisher.sender.lose_unnumbered();
        }
    }
}

/// Entries that wait for capacity. Dropping them before the publish notes their revisions as unpublished.
struct Unpublished<'a, C, E: IntoIterator<Item = (Revision, C)>> {
    publisher: &'a mut Publisher,
    entries: Option<E>,
}

impl<'a, C, E: IntoIterator<Item = (Revision, C)>> Unpublished<'a, C, E> {
    fn new(publisher: &'a mut Publisher, entries: E) -> Self {
        let entries = Some(entries);
        Self { publisher, entries }
    }

    /// Takes the entries. The caller must publish them at once, because the drop no longer notes them.
    fn take(&mut self) -> (&mut Publisher, E) {
        let entries = self.entries.take().expect("they are taken once");
        (self.publisher, entries)
    }
}

impl<C, E: IntoIterator<Item = (Revision, C)>> Drop for Unpublished<'_, C, E> {
    fn drop(&mut self) {
        let Some(entries) = self.entries.take() else {
            return;
        };
        let note = || {
            // Dropping the changes may panic, so note the revision first.
            for (revision, _changes) in entries {
                self.publisher.sender.note_committed([revision]);
            }
        };
        // The iterator may run the store's code. A second panic during unwinding would abort the process.
        if thread::panicking() {
            catch_panic(note);
        } else {
            note();
        }
    }
}
