//! One watcher's way to its next step: a recent one, its own read, or a read in the background.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};

use super::job::ReplayJob;
use super::read::read;
use super::shared::LogReads;
use super::step::{Answer, Wanted};
use super::tickets::Ticket;
use crate::engine::Engine;
use crate::lagged::Lagged;
use crate::selector::Selector;
use crate::sync::{self, Mutex};

/// A task that must not block, and the function that runs a job on another thread.
#[derive(Clone, Copy)]
pub(crate) struct Background<'a> {
    pub(crate) waker: &'a Waker,
    pub(crate) spawn: fn(ReplayJob),
}

#[derive(Debug)]
pub(crate) struct LogReader {
    reads: Arc<LogReads>,
    selector: Arc<Selector>,
    selector_hash: u64,
    /// The read that this watcher waits for.
    ticket: Option<Arc<Ticket>>,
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
        }
    }

    /// Gets the step that starts the `missing` revisions. Without `background`, this thread reads it.
    pub(crate) fn poll_step(
        &mut self,
        engine: &Arc<Engine>,
        missing: Lagged,
        prev_values: bool,
        background: Option<Background<'_>>,
    ) -> Poll<Answer> {
        let wanted = Wanted {
            selector: Arc::clone(&self.selector),
            prev_values,
            missing,
        };
        self.ticket
            .take_if(|ticket| !ticket.starts_at(missing.first));
        if self.ticket.is_none() {
            if let Some(step) = self.reads.find(&wanted) {
                return Poll::Ready(Answer::Step(step));
            }
            let (hash, now) = (self.selector_hash, sync::now());
            self.reads.crowd.lock().note(hash, now);
        }
        let Some(background) = background else {
            self.ticket = None;
            return Poll::Ready(read(&self.reads, engine, &wanted));
        };
        let tickets = &self.reads.tickets;
        let ticket = self.ticket.get_or_insert_with(|| tickets.queue(wanted));
        let answer = ticket.poll(background.waker);
        if answer.is_ready() {
            self.ticket = None;
        } else if tickets.claim_job() {
            (background.spawn)(ReplayJob::new(engine, &self.reads));
        }
        answer
    }
}
