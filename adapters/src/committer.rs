//! Commits that await, run in order and published by one task.

mod task;

use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::thread;
use std::time::Duration;

use futures_channel::oneshot;

use kvwatch_core::{
    Change, CommitError, EndReason, Entries, Hub, PublishErrorKind, Publisher, Revision,
};
use task::{CloseOnDrop, CommitTask, Failure, Job, Queue};

/// Runs the commits of a store one by one, and publishes them. Use it if your commit awaits. It works on any executor.
///
/// The commits run in one task, so a cancelled caller loses no event. That task also reads the store's revision:
/// before each commit, after a failed commit, while idle, and at shutdown. If the store is ahead of the engine,
/// watchers get a lag. If the store is behind, it has lost commits, and the task [resets](Publisher::reset) the
/// engine instead of committing again.
///
/// ```
/// use kvwatch::{Builder, Change, Committer};
/// use std::time::Duration;
/// # use std::sync::{Arc, atomic::{AtomicU64, Ordering::Relaxed}};
/// # #[derive(Clone, Default)]
/// # struct Database(Arc<AtomicU64>);
/// # impl Database {
/// #     async fn commit(&self, _: &Change) -> std::io::Result<u64> { Ok(self.0.fetch_add(1, Relaxed) + 1) }
/// #     async fn revision(self) -> std::io::Result<u64> { Ok(self.0.load(Relaxed)) }
/// # }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let database = Database::default();
///
/// let (publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch("port")?;
/// let reader = database.clone();
/// let read_revision = move || reader.clone().revision();
/// let timeout = Duration::from_secs(5);
/// let (committer, task) = Committer::new(publisher, read_revision, timeout, tokio::time::sleep);
/// tokio::spawn(task);
///
/// let change = Change::put("port", "80");
/// let commit = async move { Ok([(database.commit(&change).await?, [change])]) };
/// let revision = committer.commit(commit).await?;
/// assert_eq!(watcher.recv_async().await?.revision(), revision);
/// committer.close().await;
/// # Ok(()) }
/// ```
///
/// Clones share the task. Dropping the last clone closes it like [`close`](Self::close), without waiting. If the task is dropped during a
/// commit, as when the runtime shuts down, watchers end with [`EndReason::Unpublished`].
///
/// # Limits
///
/// The task knows the store only by its revision, so it can miss two kinds of trouble:
///
/// - **A failover.** Suppose that the engine is at revision 10, and the new primary has only 8. If other writers commit
///   9 and 10 before the task's next read, the task does not notice the loss. To prevent that, let a new store begin at
///   revision 1, so that 0 is always behind, and let `read_revision` return 0 once the store's timeline or term has
///   changed. The task then finds the store behind, and resets the engine.
///   [The guide](crate::guide::writers#in-async-code) has an example.
/// - **A late commit in a store with sparse revisions.** A commit that has failed or timed out may still take effect.
///   The task normally notices that because the next commit skips a revision, but with sparse revisions a skip is
///   normal. Such a store must ensure that the commit cannot take effect after the next `read_revision`, or watchers
///   can miss it without a lag.
pub struct Committer<E> {
    queue: Arc<CloseOnDrop<E>>,
    hub: Hub,
}

impl<E: Send + 'static> Committer<E> {
    /// Returns a committer, and the task that you must spawn. The task ends with the engine, and returns the reason.
    ///
    /// - `publisher` must [start](crate::Builder::start_revision) at the store's last commit.
    /// - `read_revision` returns the revision of the store's last commit. Read it from the server that you write to,
    ///   because a replica that is behind would cause a reset. The read must wait for any running commit. Otherwise
    ///   it could miss a commit that has reported an error, but still takes effect.
    /// - `timeout` limits each read and each commit, and is the pause between two reads while idle. It does not limit the wait for
    ///   earlier commits.
    /// - `sleep` is your runtime's timer, such as `tokio::time::sleep`.
    #[must_use = "nothing is committed unless the task runs"]
    pub fn new<R, S>(
        mut publisher: Publisher,
        read_revision: impl FnMut() -> R,
        timeout: Duration,
        sleep: impl Fn(Duration) -> S,
    ) -> (Self, impl Future<Output = EndReason>)
    where
        R: Future<Output = Result<Revision, E>>,
        S: Future,
    {
        publisher.declare_store_revisions();
        let queue = Arc::new(Queue::default());
        let committer = Self {
            queue: Arc::new(CloseOnDrop(Arc::clone(&queue))),
            hub: publisher.hub(),
        };
        let task = CommitTask::new(publisher, queue, read_revision, move || sleep(timeout));
        (committer, task.run())
    }

    /// Runs `commit` after all earlier commits, publishes its transactions, and returns the last published revision.
    ///
    /// `commit` returns each transaction with the store's revision, as for [`Publisher::publish_transactions`]. If it
    /// has committed nothing, it must return no transaction. If it returns a revision that is already published, the
    /// task concludes that the store has lost commits, and resets the engine.
    ///
    /// Cancel safe: a commit that has begun is finished and published. One that has not begun never runs, and is freed.
    ///
    /// # Errors
    /// See [`CommitError`].
    ///
    /// # Panics
    /// If `commit` panics. The task treats that as a failed commit, and continues.
    pub async fn commit<T, C>(
        &self,
        commit: impl Future<Output = Result<T, E>> + Send + 'static,
    ) -> Result<Revision, CommitError<E>>
    where
        T: IntoIterator<Item = (Revision, C)>,
        C: IntoIterator<Item = Change>,
    {
        let commit = Box::pin(async move {
            match catch_panic(async move { commit.await.map(collect) }).await {
                Ok(committed) => committed.map_err(|error| CommitError::Store(error).into()),
                Err(panic) => Err(Failure::Panic(panic)),
            }
        });
        let (reply, result) = oneshot::channel();
        let _ticket = self.queue.0.push(Job { commit, reply });
        match result.await {
            Ok(Ok(revision)) => Ok(revision),
            Ok(Err(Failure::Error(error))) => Err(error),
            Ok(Err(Failure::Panic(panic))) => resume_unwind(panic),
            Err(oneshot::Canceled) => Err(PublishErrorKind::Closed(self.hub.ended().await).into()),
        }
    }

    /// Refuses further commits, waits for the earlier ones, and ends the watchers. Returns the reason with which they
    /// end.
    ///
    /// The reason is [`EndReason::Unpublished`] if the store may have a commit that watchers did not get. That is the
    /// case if the store cannot be read, or if a commit has timed out since the last successful one and may still
    /// take effect.
    ///
    /// Cancel safe: after the first poll, the task finishes the shutdown by itself.
    pub async fn close(&self) -> EndReason {
        self.queue.0.close();
        self.hub.ended().await
    }
}

fn collect<C: IntoIterator<Item = Change>>(
    transactions: impl IntoIterator<Item = (Revision, C)>,
) -> Entries {
    transactions
        .into_iter()
        .map(|(revision, changes)| (revision, Vec::from_iter(changes)))
        .collect()
}

async fn catch_panic<T>(future: impl Future<Output = T>) -> thread::Result<T> {
    let mut future = pin!(future);
    poll_fn(
        |cx| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
            Ok(polled) => polled.map(Ok),
            Err(panic) => Poll::Ready(Err(panic)),
        },
    )
    .await
}

impl<E> Clone for Committer<E> {
    fn clone(&self) -> Self {
        Self {
            queue: Arc::clone(&self.queue),
            hub: self.hub.clone(),
        }
    }
}

impl<E> fmt::Debug for Committer<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Committer").finish_non_exhaustive()
    }
}
