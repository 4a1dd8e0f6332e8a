//! Commits that await, run in order and published by one task.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use futures_channel::oneshot;
use futures_core::future::BoxFuture;
use parking_lot::Mutex;

use kvwatch_core::{
    Change, CommitError, EndReason, Entries, Hub, PublishErrorKind, Publisher, Revision,
};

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
/// let (publisher, hub) = Builder::new().last_commit(0).spawn()?;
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
    /// - `publisher` must start at the store's [last commit](crate::Builder::last_commit).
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

/// The store has lost commits that the engine has published.
const ROLLED_BACK: PublishErrorKind = PublishErrorKind::Closed(EndReason::SourceReset);

/// The task that takes commits from its queue, runs and publishes them, and compares the store's revision with the engine's.
struct CommitTask<E, F, T> {
    publisher: Publisher,
    queue: ClearOnDrop<E>,
    read_revision: F,
    /// Starts a timer of one timeout.
    timer: T,
    /// The commits since the last publish that have timed out, and that no read has shown. They may still land.
    late_commits: usize,
    /// Whether the last commit has failed or the last read has timed out, so that the next read needs no pause.
    is_read_due: bool,
    is_rolled_back: bool,
}

impl<E, F, R, T, S> CommitTask<E, F, T>
where
    F: FnMut() -> R,
    R: Future<Output = Result<Revision, E>>,
    T: Fn() -> S,
    S: Future,
{
    fn new(publisher: Publisher, queue: Arc<Queue<E>>, read_revision: F, timer: T) -> Self {
        Self {
            publisher,
            queue: ClearOnDrop(queue),
            read_revision,
            timer,
            late_commits: 0,
            is_read_due: false,
            is_rolled_back: false,
        }
    }

    async fn run(mut self) -> EndReason {
        let hub = self.publisher.hub();
        while !self.is_rolled_back && hub.end_reason().is_none() {
            let pause = (!self.is_read_due).then(&self.timer);
            let pause = async move {
                if let Some(pause) = pause {
                    pause.await;
                }
            };
            let queue = &self.queue.0;
            match with_timeout(pause, poll_fn(|cx| queue.poll_pop(cx))).await {
                Some(Some(job)) => self.run_job(job).await,
                // No caller waits for this read. If it fails, the next one follows.
                None => _ = self.compare().await,
                Some(None) => {
                    if self.compare().await.is_err() {
                        self.publisher.leave_in_doubt();
                    }
                    break;
                }
            }
        }
        drop(self.queue);
        if self.is_rolled_back {
            self.publisher.start_reset();
        } else {
            drop(self.publisher);
        }
        hub.ended().await
    }

    async fn run_job(&mut self, job: Job<E>) {
        let Job { commit, reply } = job;
        let result = match self.compare().await {
            Ok(()) => self.commit(commit, || reply.is_canceled()).await,
            Err(error) => Err(error.into()),
        };
        drop(reply.send(result));
    }

    /// Reads the store's revision, and reports the commits that the engine lacks as lost.
    async fn compare(&mut self) -> Result<(), CommitError<E>> {
        let stored = with_timeout((self.timer)(), (self.read_revision)()).await;
        self.is_read_due = stored.is_none();
        let stored = stored
            .ok_or(CommitError::Timeout)?
            .map_err(CommitError::Store)?;
        if stored < self.publisher.revision() {
            self.is_rolled_back = true;
            return Err(ROLLED_BACK.into());
        }
        if stored > self.publisher.revision() {
            self.late_commits = self.late_commits.saturating_sub(1);
        }
        // This also ends the doubt about a commit that has failed.
        let reported = self.publisher.lost(stored);
        reported.map_err(|refused| refused.kind())?;
        if self.late_commits > 0 {
            self.publisher.leave_in_doubt();
        }
        Ok(())
    }

    /// Commits and publishes. Each early return drops the permit, and so leaves the commit in doubt.
    async fn commit(
        &mut self,
        commit: Commit<E>,
        is_cancelled: impl FnOnce() -> bool,
    ) -> Result<Revision, Failure<E>> {
        let published = self.publisher.revision();
        let permit = self.publisher.reserve_async().await;
        let permit = permit.map_err(|end| refused(PublishErrorKind::Closed(end.reason())))?;
        if is_cancelled() {
            permit.abort();
            return Ok(published);
        }
        self.is_read_due = true;
        let Some(committed) = with_timeout((self.timer)(), commit).await else {
            self.late_commits += 1;
            return Err(CommitError::Timeout.into());
        };
        let transactions = committed?;
        if let Some(&(first, _)) = transactions.first() {
            if first <= published {
                // The store has lost commits since the read, and has used one of their revisions again.
                self.is_rolled_back = true;
                return Err(refused(ROLLED_BACK));
            }
            // If a late commit has landed before this one, the publish skips its revision and reports the lag.
            self.late_commits = 0;
        }
        let last = permit.publish_transactions(transactions);
        self.is_read_due = last.is_err();
        last.map_err(|error| refused(error.kind()))
    }
}

fn refused<E>(kind: PublishErrorKind) -> Failure<E> {
    CommitError::Publish(kind).into()
}

/// Returns the result of `call`, or `None` if `timer` ends first.
async fn with_timeout<T>(timer: impl Future, call: impl Future<Output = T>) -> Option<T> {
    let mut timer = pin!(timer);
    let mut call = pin!(call);
    poll_fn(|cx| match call.as_mut().poll(cx) {
        Poll::Ready(result) => Poll::Ready(Some(result)),
        Poll::Pending => timer.as_mut().poll(cx).map(|_| None),
    })
    .await
}

type Commit<E> = BoxFuture<'static, Result<Entries, Failure<E>>>;

/// A commit and its caller. Dropping the job tells the caller that the engine has ended.
struct Job<E> {
    commit: Commit<E>,
    reply: oneshot::Sender<Result<Revision, Failure<E>>>,
}

enum Failure<E> {
    Error(CommitError<E>),
    /// The commit has panicked. The panic continues in its caller.
    Panic(Box<dyn Any + Send>),
}

impl<E> From<CommitError<E>> for Failure<E> {
    fn from(error: CommitError<E>) -> Self {
        Self::Error(error)
    }
}

/// The commits that wait for their turn. A channel cannot remove a message, so it would keep every cancelled commit
/// for as long as the store hangs.
///
/// Jobs and wakers are user code, so none is called or dropped under the lock.
struct Queue<E>(Mutex<QueueState<E>>);

struct QueueState<E> {
    /// The waiting jobs, by the number of their ticket.
    jobs: BTreeMap<u64, Job<E>>,
    next_ticket: u64,
    is_closed: bool,
    task: Option<Waker>,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Self(Mutex::new(QueueState {
            jobs: BTreeMap::new(),
            next_ticket: 0,
            is_closed: false,
            task: None,
        }))
    }
}

impl<E> Queue<E> {
    /// Adds a job, or drops it if the queue is closed.
    fn push(&self, job: Job<E>) -> Option<Ticket<'_, E>> {
        let mut state = self.0.lock();
        if state.is_closed {
            drop(state);
            return None;
        }
        let number = state.next_ticket;
        state.next_ticket += 1;
        state.jobs.insert(number, job);
        let task = state.task.take();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
        Some(Ticket {
            queue: self,
            number,
        })
    }

    /// Polls for the oldest job. Returns `None` once the queue is closed and empty.
    fn poll_pop(&self, cx: &Context<'_>) -> Poll<Option<Job<E>>> {
        let waker = cx.waker().clone();
        let mut state = self.0.lock();
        let oldest = state.jobs.pop_first().map(|(_, job)| job);
        if oldest.is_some() || state.is_closed {
            return Poll::Ready(oldest);
        }
        let previous = state.task.replace(waker);
        drop(state);
        drop(previous);
        Poll::Pending
    }

    /// Refuses further jobs.
    fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let task = state.task.take();
        drop(state);
        if let Some(task) = task {
            task.wake();
        }
    }

    /// Drops the waiting jobs.
    fn clear(&self) {
        let jobs = mem::take(&mut self.0.lock().jobs);
        drop(jobs);
    }
}

/// A caller's place in the queue. Dropping it removes a job that still waits.
struct Ticket<'a, E> {
    queue: &'a Queue<E>,
    number: u64,
}

impl<E> Drop for Ticket<'_, E> {
    fn drop(&mut self) {
        let job = self.queue.0.lock().jobs.remove(&self.number);
        drop(job);
    }
}

/// The callers' end of the queue.
struct CloseOnDrop<E>(Arc<Queue<E>>);

impl<E> Drop for CloseOnDrop<E> {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The task's end of the queue. Dropping it releases every caller.
struct ClearOnDrop<E>(Arc<Queue<E>>);

impl<E> Drop for ClearOnDrop<E> {
    fn drop(&mut self) {
        self.0.close();
        self.0.clear();
    }
}
