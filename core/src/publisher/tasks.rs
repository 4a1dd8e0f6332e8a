//! Publishing in tasks, on any executor.

use std::thread;

use super::Publisher;
use super::permit::WaitPolicy;
use crate::change::{Change, Revision};
use crate::error::{Entries, PublishError};
use crate::sync::catch_panic;

/// # Publishing from async tasks
///
/// These methods suspend the task instead of blocking the thread. They need no runtime.
///
/// If your store's commit blocks, call [`commit`](Self::commit) within `spawn_blocking`. If it awaits, use a
/// [`Committer`](https://docs.rs/kvwatch/latest/kvwatch/publishing/struct.Committer.html).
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
///   [`EndReason::Unpublished`](crate::EndReason::Unpublished) instead, because it no longer knows the store's next revision.
///   If [the store numbers its commits](Self#who-numbers-the-revisions), the call would have failed. It takes no revision,
///   and its write is [in doubt](super::Permit#a-dropped-permit).
/// - With `publish_transactions_async` and `resync_async`, the store assigns the revisions, so you can publish them
///   again. If a later publish skips them, it reports them as [lost](Self::lost). If the publisher shuts down first,
///   watchers end with [`EndReason::Unpublished`](crate::EndReason::Unpublished).
impl Publisher {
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
        self.when_ready((), report_unnumbered, |publisher, ()| {
            publisher.publish_one(change, WaitPolicy::Awaited)
        })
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
        self.when_ready((), report_unnumbered, |publisher, ()| {
            publisher.publish_changes(changes, WaitPolicy::Awaited)
        })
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
    /// # let (mut publisher, _hub) = Builder::new().last_commit(6).spawn()?;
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
        // A cancelled call has passed revisions too.
        self.sequencer.declare_store();
        self.when_ready(entries, mark_unpublished, |publisher, entries| {
            publisher.publish_entries(entries, WaitPolicy::Awaited)
        })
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
        let entries = [(revision, changes)];
        self.when_ready(
            entries,
            mark_unpublished,
            |publisher, [(revision, changes)]| {
                publisher.resync_within(revision, changes, WaitPolicy::Try)
            },
        )
    }

    /// Waits for capacity, and then calls `publish`. If the future is dropped before that, it calls `cancel` instead.
    #[inline]
    fn when_ready<T, R>(
        &mut self,
        input: T,
        cancel: fn(&mut Self, T),
        publish: impl FnOnce(&mut Self, T) -> R,
    ) -> impl Future<Output = R> {
        // Created before the future, because `select!` may drop a future before its first poll.
        let mut waiting = WaitingCommit {
            publisher: self,
            input: Some(input),
            cancel,
        };
        async move {
            // If the engine has stopped, the publish reports that, and returns the changes.
            _ = waiting.publisher.room_async().await;
            let input = waiting.input.take().expect("it is taken once");
            publish(waiting.publisher, input)
        }
    }
}

/// A commit of the store that waits for capacity.
struct WaitingCommit<'a, T> {
    publisher: &'a mut Publisher,
    /// `None` once the publish has begun.
    input: Option<T>,
    cancel: fn(&mut Publisher, T),
}

impl<T> Drop for WaitingCommit<'_, T> {
    #[inline]
    fn drop(&mut self) {
        let Some(input) = self.input.take() else {
            return;
        };
        let cancel = || (self.cancel)(self.publisher, input);
        // An iterator of entries may run the store's code. A second panic during unwinding would abort the process.
        if thread::panicking() {
            catch_panic(cancel);
        } else {
            cancel();
        }
    }
}

fn report_unnumbered(publisher: &mut Publisher, (): ()) {
    publisher.report_unknown_commit();
}

fn mark_unpublished<C>(
    publisher: &mut Publisher,
    entries: impl IntoIterator<Item = (Revision, C)>,
) {
    // Dropping the changes may panic, so each revision is marked first.
    for (revision, _changes) in entries {
        if publisher.stopped().is_none() {
            publisher.sequencer.mark_unpublished(revision, true);
        }
    }
}
