//! Reads of the store's own log, shared by the watchers that need them at about the same time.
//!
//! A watcher gets its next [`step`] from the [`cache`], from its own read, or from a job in the background. After a restart,
//! every client of a server resumes at once, each with its own keys. They then cost about one pass over the log.

pub(crate) mod cache;
pub(crate) mod step;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker, ready};
use std::time::{Duration, Instant};
use std::{fmt, mem, thread};

use self::cache::{StepCache, Ticket};
use self::step::{Answer, Keys, ReplayStep, Wanted};
use crate::change::Revision;
use crate::engine::Engine;
use crate::error::ReplayError;
use crate::lagged::Lagged;
use crate::selector::Selector;
use crate::sync::catch_panic;
use crate::sync::trace::emit;
use crate::sync::wait::Wakes;
use crate::sync::{self, Mutex};

/// A polling task. If it must never block, it has a function that runs a job on another thread.
#[derive(Clone, Copy)]
pub(crate) struct PollingTask<'a> {
    pub(crate) waker: &'a Waker,
    pub(crate) spawn: Option<fn(ReplayJob)>,
}

/// Runs the job of tasks that wait for an unavailable log. They have no timer, and must not sleep.
fn spawn_thread(job: ReplayJob) {
    let thread = thread::Builder::new().name("kvwatch-replay".into());
    // If this fails, it drops the job, and the tasks try again.
    drop(thread.spawn(|| drop(job.run())));
}

/// One watcher's way to its next step: a recent one, its own read, or a read in the background.
#[derive(Debug)]
pub(crate) struct LogReader {
    reads: Arc<StepCache>,
    selector: Arc<Selector>,
    selector_hash: u64,
    /// The read that this watcher waits for.
    ticket: Option<Arc<Ticket>>,
    outage: Option<Outage>,
    /// Whether a poll leaves the next read to a thread that can pause before it.
    retries_in_background: bool,
}

impl LogReader {
    pub(crate) fn join(shared: &Mutex<Weak<StepCache>>, selector: &Selector) -> Self {
        let mut shared = shared.lock();
        let reads: Arc<StepCache> = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&reads);
        drop(shared);
        let selector_hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(selector);
        reads.planner.lock().note(selector_hash, sync::now());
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
        task: Option<PollingTask<'_>>,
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
        task: Option<PollingTask<'_>>,
    ) -> Poll<Answer> {
        self.ticket
            .take_if(|ticket| ticket.from != wanted.missing.first);
        if self.ticket.is_none() {
            if let Some(step) = self.reads.gather(wanted.clone()) {
                return Poll::Ready(Answer::Step(step));
            }
            let now = sync::now();
            self.reads.planner.lock().note(self.selector_hash, now);
        }
        let in_outage = self.retries_in_background.then_some(spawn_thread as fn(_));
        let background = task.and_then(|task| Some((task.waker, task.spawn.or(in_outage)?)));
        let Some((waker, spawn)) = background else {
            return Poll::Ready(read(&self.reads, engine, &wanted));
        };
        let tickets = &self.reads.tickets;
        let ticket = self.ticket.get_or_insert_with(|| tickets.queue(wanted));
        // Races with `Tickets::next`. The ticket is queued before the claim, so a job that ends now is replaced.
        let answer = ticket.poll(waker);
        if answer.is_ready() {
            self.ticket = None;
        } else if tickets.claim_job() {
            spawn(ReplayJob::new(engine, &self.reads));
        }
        answer
    }
}

/// Reads the wanted step from the source, and keeps it for others.
fn read(reads: &StepCache, engine: &Engine, wanted: &Wanted) -> Answer {
    let Lagged { first, last, .. } = wanted.missing;
    // Overlapping steps would hold a large transaction twice.
    let to = reads.recent.lock().end_of_gap(wanted);
    let own = Keys::Own(Arc::clone(&wanted.selector));
    let is_shared = reads.planner.lock().shares(sync::now());
    let mut keys = if is_shared { Keys::All } else { own.clone() };
    let mut attempt = 0;
    loop {
        let read = engine.call_replay(|source| {
            engine.pipeline().counters.replay_reads.add(1);
            ReplayStep::read(source, &engine.pipeline().config, wanted, &keys, to)
        });
        let Some(read) = read else {
            return Answer::Lost(wanted.missing);
        };
        let is_unavailable = matches!(read, Err(ReplayError::Unavailable(_)));
        let was_unavailable = reads.is_unavailable.swap(is_unavailable, Relaxed);
        match read {
            Ok(step) => return Answer::Step(reads.keep(wanted, step, to)),
            Err(ReplayError::Unavailable(error)) => {
                engine.pipeline().counters.replay_failures.add(1);
                if !was_unavailable {
                    emit!(warn, %error, "replay source is unavailable; watchers wait");
                }
                return Answer::Unavailable;
            }
            // The error may concern only keys that this watcher does not want.
            Err(_) if matches!(keys, Keys::All) => keys = own.clone(),
            Err(ReplayError::Compacted { oldest }) => {
                return Answer::Lost(Lagged {
                    last: (oldest - 1).min(last),
                    ..wanted.missing
                });
            }
            Err(ReplayError::Failed(error)) => {
                attempt += 1;
                engine.pipeline().counters.replay_failures.add(1);
                emit!(error, %error, first, last, attempt, "replay source failed");
                if attempt == ATTEMPTS {
                    return Answer::failed(wanted.missing);
                }
            }
        }
    }
}

/// Every so many turns, the oldest ticket is served instead of the rearmost, so that none starves.
const FAIR_TURN: u32 = 8;

/// How often, and how long each time, the job waits for the watchers of its last step to ask for the next one.
/// If it served others meanwhile, those would stay ahead for ever.
const GRACE: (u32, Duration) = (10, Duration::from_micros(100));

/// The reads of the store's log that tasks wait for. It is no part of the public API.
///
/// Reads for tasks that must not block, such as those of a server.
///
/// A task queues a ticket and sleeps. One job per engine serves the tickets, and gives each step to every ticket
/// that it answers. It serves the rearmost ticket first, which then picks up the others on its way. A crowd thus
/// moves through the log together, wherever its watchers start.
pub struct ReplayJob {
    engine: Arc<Engine>,
    /// `None` once the job has run.
    reads: Option<Arc<StepCache>>,
}

impl ReplayJob {
    fn new(engine: &Arc<Engine>, reads: &Arc<StepCache>) -> Self {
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
                .and_then(|ticket| serve(&reads, &self.engine, &ticket));
            rear = if is_fair { rear } else { next };
        }
        (!reads.is_kept_by_a_job.swap(true, Relaxed)).then_some(reads)
    }
}

/// Reads a ticket's step. Returns the start of the step that its watcher needs next, if it needs one.
fn serve(reads: &StepCache, engine: &Engine, ticket: &Arc<Ticket>) -> Option<Revision> {
    let wanted = ticket.wanted();
    let mut wakes = Wakes::default();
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

/// The time between two reads of an unavailable log.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// After this long, a lag serves a watcher better than silence.
const MAX_OUTAGE: Duration = Duration::from_secs(60);
/// The same after the engine's end, when a program waits for its watchers to finish.
const MAX_OUTAGE_AFTER_END: Duration = Duration::from_secs(1);

/// The number of failed reads in a row that can become a lag.
const ATTEMPTS: u32 = 3;

/// How long one watcher waits for an unavailable log.
#[derive(Debug)]
struct Outage {
    since: Instant,
    last_failure: Instant,
    attempts: u32,
}

impl Outage {
    fn new(since: Instant) -> Self {
        Self {
            since,
            last_failure: since,
            attempts: 0,
        }
    }

    /// Counts a read that found the log unavailable. Returns whether the watcher must give up.
    fn count(&mut self, now: Instant, has_ended: bool) -> bool {
        self.attempts = self.attempts.saturating_add(1);
        let limit = if has_ended {
            MAX_OUTAGE_AFTER_END
        } else {
            MAX_OUTAGE
        };
        // A result from the background may have waited long for its watcher. Its read began after the last failure.
        let began = mem::replace(&mut self.last_failure, now);
        self.attempts >= ATTEMPTS && began.duration_since(self.since) >= limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reliable_old_failure_ends_no_wait() {
        let start = Instant::now();
        let mut outage = Outage::new(start);
        for _ in 0..ATTEMPTS {
            assert!(!outage.count(start, false));
        }
        assert!(!outage.count(start + MAX_OUTAGE, false));
        assert!(outage.count(start + MAX_OUTAGE, false));
    }
}
