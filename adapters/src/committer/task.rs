//! The task that takes commits from its queue, runs and publishes them, and compares the store's revision with the engine's.

use std::any::Any;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_channel::oneshot;
use futures_core::future::BoxFuture;
use kvwatch_core::{CommitError, EndReason, Entries, PublishErrorKind, Publisher, Revision};
use parking_lot::Mutex;

/// The store has lost commits that the engine has published.
const ROLLED_BACK: PublishErrorKind = PublishErrorKind::Closed(EndReason::SourceReset);

pub(super) struct CommitTask<E, F, T> {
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
    pub(super) fn new(
        publisher: Publisher,
        queue: Arc<Queue<E>>,
        read_revision: F,
        timer: T,
    ) -> Self {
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

    pub(super) async fn run(mut self) -> EndReason {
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

pub(super) type Commit<E> = BoxFuture<'static, Result<Entries, Failure<E>>>;

/// A commit and its caller. Dropping the job tells the caller that the engine has ended.
pub(super) struct Job<E> {
    pub(super) commit: Commit<E>,
    pub(super) reply: oneshot::Sender<Result<Revision, Failure<E>>>,
}

pub(super) enum Failure<E> {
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
pub(super) struct Queue<E>(Mutex<QueueState<E>>);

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
    pub(super) fn push(&self, job: Job<E>) -> Option<Ticket<'_, E>> {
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
    pub(super) fn close(&self) {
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
pub(super) struct Ticket<'a, E> {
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
pub(super) struct CloseOnDrop<E>(pub(super) Arc<Queue<E>>);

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
