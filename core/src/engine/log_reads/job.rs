//! Reads for tasks that must not block, such as those of a server.
//!
//! A task queues a ticket and sleeps. One job per engine serves the tickets, and gives each step to every ticket
//! that it answers. It serves the rearmost ticket first, which then picks up the others on its way. A crowd thus
//! moves through the log together, wherever its watchers start.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{fmt, thread};

use super::outage::RETRY_PAUSE;
use super::read::read;
use super::shared::LogReads;
use super::step::Answer;
use super::tickets::Ticket;
use crate::change::Revision;
use crate::engine::Engine;
use crate::sync::unwind::catch_panic;
use crate::sync::wait::Wakes;

/// Every so many turns, the oldest ticket is served instead of the rearmost, so that none starves.
const FAIR_TURN: u32 = 8;

/// How often, and how long each time, the job waits for the watchers of its last step to ask for the next one.
/// If it served others meanwhile, those would stay ahead for ever.
const GRACE: (u32, Duration) = (10, Duration::from_micros(100));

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
        let mut rear = None;
        for turn in (1..=FAIR_TURN).cycle() {
            // The log may be unavailable only for the rearmost.
            let is_fair = turn == FAIR_TURN || reads.is_unavailable.load(Relaxed);
            if !is_fair && let Some(next) = rear.take() {
                let waits = (0..GRACE.0).take_while(|_| reads.tickets.all_start_after(next));
                waits.for_each(|_| thread::sleep(GRACE.1));
            }
            let Some(ticket) = reads.tickets.next(is_fair) else {
                break;
            };
            let next = ticket
                .upgrade()
                .and_then(|it| serve(&reads, &self.engine, &it));
            rear = if is_fair { rear } else { next };
        }
        (!reads.lingers.swap(true, Relaxed)).then_some(reads)
    }
}

/// Reads a ticket's step. Returns the start of the step that its watcher needs next, if it needs one.
fn serve(reads: &LogReads, engine: &Engine, ticket: &Arc<Ticket>) -> Option<Revision> {
    let (wanted, mut wakes) = (ticket.wanted(), Wakes::default());
    let mut answer = Answer::failed(wanted.missing);
    match reads.find(&wanted) {
        Some(step) => answer = Answer::Step(step),
        None => _ = catch_panic(|| answer = read(reads, engine, &wanted)),
    }
    match answer {
        Answer::Step(step) => {
            let tickets = &reads.tickets;
            tickets.hand_out(&step, Arc::downgrade(ticket), &mut wakes);
            return Some(step.upto() + 1).filter(|next| *next <= wanted.missing.last);
        }
        Answer::Unavailable => thread::sleep(RETRY_PAUSE),
        Answer::Lost(_) => {}
    }
    ticket.fail(answer, &mut wakes);
    None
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
