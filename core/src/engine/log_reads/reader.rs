//! One watcher's way to its next step: a recent one, its own read, or a read in the background.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker, ready};
use std::thread;

use super::job::ReplayJob;
use super::outage::Outage;
use super::read::read;
use super::shared::LogReads;
use super::step::{Answer, Wanted};
use super::tickets::Ticket;
use crate::engine::Engine;
use crate::lagged::Lagged;
use crate::selector::Selector;
use crate::sync::{self, Mutex};

/// A polling task. If it must never block, it has a function that runs a job on another thread.
#[derive(Clone, Copy)]
pub(crate) struct Task<'a> {
    pub(crate) waker: &'a Waker,
    pub(crate) spawn: Option<fn(ReplayJob)>,
}

/// Runs the job of tasks that wait for an unavailable log. They have no timer, and must not sleep.
fn spawn_thread(job: ReplayJob) {
    let thread = thread::Builder::new().name("kvwatch-replay".into());
    // If this fails, it drops the job, and the tasks try again.
    drop(thread.spawn(|| drop(job.run())));
}

#[derive(Debug)]
pub(crate) struct LogReader {
    reads: Arc<LogReads>,
    selector: Arc<Selector>,
    selector_hash: u64,
    /// The read that this watcher waits for.
    ticket: Option<Arc<Ticket>>,
    outage: Option<Outage>,
    /// Whether a poll leaves the next read to a thread that can pause before it.
    retries_in_background: bool,
}

impl LogReader {
    pub(crate) fn join(shared: &Mutex<Weak<LogReads>>, selector: &Selector) -> Self {
        let mut shared = shared.lock();
        let reads: Arc<LogReads> = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&reads);
        drop(shared);
        let selector_hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(selector);
        reads.crowd.lock().note(selector_hash, sync::now());
        Self {
            reads,
            selector: Arc::new(selector.clone()),
            selector_hash,
            ticket: None,
            outage: None,
            retries_in_background: false,
        }
    }

    /// Lets the next poll find out by itself whether an outage is over.
    pub(crate) fn retry_inline(&mut self) {
        self.retries_in_background = false;
    }

    /// Gets the step that starts the `missing` revisions.
    pub(crate) fn poll_step(
        &mut self,
        engine: &Arc<Engine>,
        missing: Lagged,
        prev_values: bool,
        task: Option<Task<'_>>,
    ) -> Poll<Answer> {
        let wanted = Wanted {
            selector: Arc::clone(&self.selector),
            prev_values,
            missing,
        };
        let answer = ready!(self.poll_read(engine, wanted, task));
        self.retries_in_background = false;
        if !matches!(answer, Answer::Unavailable) {
            self.end_wait();
            return Poll::Ready(answer);
        }
        let now = sync::now();
        let outage = self.outage.get_or_insert_with(|| Outage::new(now));
        if outage.count(now, engine.pipeline().ended().is_some()) {
            self.end_wait();
            return Poll::Ready(Answer::failed(missing));
        }
        // A pending ticket stays, because a new one after each failure would pile up in the queue.
        self.retries_in_background = true;
        Poll::Ready(answer)
    }

    /// Ends the wait for a step. If an inline read has overtaken a ticket, its task must ask for the next step.
    fn end_wait(&mut self) {
        self.outage = None;
        if let Some(ticket) = self.ticket.take() {
            ticket.wake();
        }
    }

    fn poll_read(
        &mut self,
        engine: &Arc<Engine>,
        wanted: Wanted,
        task: Option<Task<'_>>,
    ) -> Poll<Answer> {
        self.ticket.take_if(|it| it.from != wanted.missing.first);
        if self.ticket.is_none() {
            if let Some(step) = self.reads.gather(wanted.clone()) {
                return Poll::Ready(Answer::Step(step));
            }
            let (hash, now) = (self.selector_hash, sync::now());
            self.reads.crowd.lock().note(hash, now);
        }
        let in_outage = self.retries_in_background.then_some(spawn_thread as fn(_));
        let background = task.and_then(|task| Some((task.waker, task.spawn.or(in_outage)?)));
        let Some((waker, spawn)) = background else {
            return Poll::Ready(read(&self.reads, engine, &wanted));
        };
        let tickets = &self.reads.tickets;
        let ticket = self.ticket.get_or_insert_with(|| tickets.queue(wanted));
        let answer = ticket.poll(waker);
        if answer.is_ready() {
            self.ticket = None;
        } else if tickets.claim_job() {
            spawn(ReplayJob::new(engine, &self.reads));
        }
        answer
    }
}
