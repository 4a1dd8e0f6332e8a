//! Reads for tasks that must not block, such as those of a server.
//!
//! A task queues a ticket and sleeps. One job per engine serves the tickets in order, and gives each step to every
//! ticket that it answers. A crowd therefore moves through the log together, however long the log is.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::read::{RETRY_PAUSE, read};
use super::shared::LogReads;
use super::step::Answer;
use super::tickets::Ticket;
use crate::engine::Engine;
use crate::sync;
use crate::sync::unwind::catch_panic;
use crate::sync::wait::Wakes;

/// The reads of the store's log that tasks wait for. It is no part of the public API.
pub struct ReplayJob {
    engine: Arc<Engine>,
    /// `None` once the job has run.
    reads: Option<Arc<LogReads>>,
}

impl ReplayJob {
    pub(super) fn new(engine: &Arc<Engine>, reads: &Arc<LogReads>) -> Self {
        Self {
            engine: Arc::clone(engine),
            reads: Some(Arc::clone(reads)),
        }
    }

    /// Blocks until no task waits for a read. The first job of a crowd returns its steps: while the caller holds
    /// them, they serve watchers that arrive after the others have caught up.
    #[must_use]
    pub fn run(mut self) -> Option<impl Send + 'static> {
        let reads = self.reads.take()?;
        while let Some(ticket) = reads.tickets.next() {
            if let Some(ticket) = ticket.upgrade() {
                serve(&reads, &self.engine, &ticket);
            }
        }
        (!reads.lingers.swap(true, Relaxed)).then_some(reads)
    }
}

fn serve(reads: &LogReads, engine: &Engine, ticket: &Ticket) {
    let (mut answer, mut wakes) = (Answer::failed(&ticket.wanted), Wakes::default());
    match reads.find(&ticket.wanted) {
        Some(step) => answer = Answer::Step(step),
        None => _ = catch_panic(|| answer = read(reads, engine, &ticket.wanted)),
    }
    match &answer {
        Answer::Step(step) => reads.tickets.hand_out(step, &mut wakes),
        Answer::Unavailable if engine.ended().is_none() => sync::park_timeout(RETRY_PAUSE),
        _ => {}
    }
    ticket.answer(answer, &mut wakes);
}

impl Drop for ReplayJob {
    /// A runtime that shuts down drops its jobs. The tasks of another runtime may still wait.
    fn drop(&mut self) {
        if let Some(reads) = &self.reads {
            reads.tickets.abandon_job();
        }
    }
}

impl fmt::Debug for ReplayJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplayJob").finish_non_exhaustive()
    }
}
