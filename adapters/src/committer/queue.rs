//! The commits that wait for their turn.
//!
//! A channel cannot remove a message, so it would keep every cancelled commit for as long as the store hangs.

use std::any::Any;
use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_channel::oneshot;
use futures_core::future::BoxFuture;
use parking_lot::Mutex;

use kvwatch_core::{CommitError, Entries, Revision};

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

/// Jobs and wakers are user code, so none is called or dropped under the lock.
pub(super) struct Queue<E>(Mutex<State<E>>);

struct State<E> {
    /// The waiting jobs, by the number of their ticket.
    jobs: BTreeMap<u64, Job<E>>,
    next_ticket: u64,
    is_closed: bool,
    task: Option<Waker>,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Self(Mutex::new(State {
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
    pub(super) fn poll_pop(&self, cx: &Context<'_>) -> Poll<Option<Job<E>>> {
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
    pub(super) fn clear(&self) {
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
pub(super) struct ClearOnDrop<E>(pub(super) Arc<Queue<E>>);

impl<E> Drop for ClearOnDrop<E> {
    fn drop(&mut self) {
        self.0.close();
        self.0.clear();
    }
}
