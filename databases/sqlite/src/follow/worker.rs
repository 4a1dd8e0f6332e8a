//! The loop on the driver's thread: it polls the follower, and starts a new one after a restore.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use kvwatch::source::{Freshness, Sink, Update};
use kvwatch::{Backoff, Builder, Publisher, Revision};
use kvwatch_rows::schema::Schema;
use parking_lot::{Condvar, Mutex};

use crate::error::Error;
use crate::file::{self, Followers, Place};
use crate::follow::follower::{Follower, Next};
use crate::follow::hints::Hints;
use crate::follow::reader::TableReader;
use crate::follow::running::{give_up, reset};
use crate::follow::stamps::MAX_DELAY;
use crate::follow::start::{self, Request};

const POLL: Duration = Duration::from_millis(1);
/// The longest pause of an idle driver that gets no hints, unless the program has set an interval.
const MAX_BLIND_PAUSE: Duration = Duration::from_millis(10);
/// An idle driver pauses for this part of the time since the last write.
const IDLE_PART: u32 = 8;
/// The longest pause of an idle driver that gets hints.
const MAX_PAUSE: Duration = Duration::from_millis(100);
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), MAX_PAUSE);
/// How long watchers may take to get what was published before a database that was replaced.
const RESET: Duration = Duration::from_secs(10);
/// The pause before each attempt to open a restored database.
const REOPEN: Duration = Duration::from_millis(250);

/// What the driver's handle and its thread tell each other.
#[derive(Default)]
pub(crate) struct Signals {
    state: Mutex<Signal>,
    changed: Condvar,
    /// The followed file. After a restore, a link may lead to another one.
    pub(crate) path: Mutex<PathBuf>,
    pub(crate) schema: Schema,
    /// See [`Request::named`].
    named: Vec<String>,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Signal {
    pub(crate) is_notified: bool,
    /// Whether a consumer has the source, and so can learn of a new hub.
    pub(crate) outlasts_restores: bool,
    is_hinted: bool,
    is_woken: bool,
    pub(crate) wants_proof: bool,
    has_ended: bool,
}

impl Signals {
    pub(crate) fn new(path: PathBuf, named: Vec<String>) -> Self {
        Self {
            path: Mutex::new(path),
            named,
            ..Self::default()
        }
    }

    pub(crate) fn reader(&self) -> TableReader {
        let path = self.path.lock().clone();
        TableReader::new(path, self.schema.clone(), self.named.clone())
    }

    pub(crate) fn raise(&self, flag: impl FnOnce(&mut Signal) -> &mut bool) {
        *flag(&mut self.state.lock()) = true;
        self.changed.notify_all();
    }

    /// Returns whether the thread has ended in time.
    pub(crate) fn wait_for_end(&self, timeout: Duration) -> bool {
        let mut signal = self.state.lock();
        (self.changed).wait_while_for(&mut signal, |it| !it.has_ended, timeout);
        signal.has_ended
    }

    /// Waits for the next poll: for `pause`, or for `shortest` if there is a hint. Returns the signal, and resets it.
    fn wait(&self, shortest: Duration, pause: Duration) -> Signal {
        let (start, mut signal) = (Instant::now(), self.state.lock());
        while !signal.is_notified && !signal.is_woken && !signal.wants_proof {
            let pause = match signal.is_hinted {
                true => pause.min(shortest),
                false => pause,
            };
            let left = pause.saturating_sub(start.elapsed());
            if left.is_zero() {
                break;
            }
            self.changed.wait_for(&mut signal, left);
        }
        let received = *signal;
        *signal = Signal {
            outlasts_restores: received.outlasts_restores,
            has_ended: received.has_ended,
            ..Signal::default()
        };
        received
    }
}

/// The source wakes the thread when it changes, such as when it is closed.
impl Wake for Signals {
    fn wake(self: Arc<Self>) {
        self.raise(|it| &mut it.is_woken);
    }
}

pub(crate) struct Worker {
    pub(crate) signals: Arc<Signals>,
    /// The path that the program has given.
    pub(crate) path: PathBuf,
    pub(crate) request: Request,
    pub(crate) engine: Builder,
    pub(crate) poll: Option<Duration>,
    pub(crate) repair_delay: Duration,
    pub(crate) stale_after: Option<Duration>,
}

impl Worker {
    pub(crate) fn run(self, sink: Sink, first: (Follower, Followers)) {
        self.follow_each(sink, first);
        self.signals.raise(|it| &mut it.has_ended);
    }

    /// Hands the follower's newest proof to the sink.
    pub(crate) fn prove(&self, sink: &mut Sink, follower: &mut Follower) {
        if let Some(proof) = follower.take_proof() {
            // With a rollback journal, one poll notices a write, and a later one reads it.
            let pauses = self.poll.unwrap_or(MAX_PAUSE).saturating_mul(2);
            let proof = proof.with_cycle(pauses.saturating_add(MAX_DELAY));
            sink.fresh(proof.with_stale_after(self.stale_after));
        }
    }

    fn follow_each(&self, mut sink: Sink, first: (Follower, Followers)) {
        let mut next = first;
        loop {
            let (mut follower, followers) = next;
            let ended = self.follow(&mut sink, &mut follower);
            follower.close();
            // Others may begin a new epoch from now on.
            drop(followers);
            match ended {
                Ok(()) => return,
                Err(error @ Error::Replaced { .. }) => reset(&mut sink, error),
                Err(error) => return sink.end(error),
            }
            if !self.signals.state.lock().outlasts_restores {
                let hub = sink.source().hub();
                give_up(sink);
                _ = hub.wait_for(Revision::MAX, RESET);
                return;
            }
            let Some((follower, followers, publisher)) = self.reopen(&mut sink) else {
                return;
            };
            sink = sink.reader(self.signals.reader());
            _ = sink.apply(Update::Start(publisher.into()));
            next = (follower, followers);
        }
    }

    /// Polls until the source is closed, or fails for good.
    fn follow(&self, sink: &mut Sink, follower: &mut Follower) -> Result<(), Error> {
        let signals = Arc::clone(&self.signals);
        let hints = Hints::start(&self.signals.path.lock(), move || {
            signals.raise(|it| &mut it.is_hinted);
        });
        let bound = Freshness::now().with_stale_after(self.stale_after);
        follower.check_within(bound.stale_after());
        let shortest = self.poll.unwrap_or(POLL);
        let longest = match hints {
            Some(_) => MAX_PAUSE,
            None => self.poll.unwrap_or(MAX_BLIND_PAUSE),
        };
        let (mut closed, waker) = (pin!(sink.closed()), Waker::from(Arc::clone(&self.signals)));
        let (mut pause, mut written) = (Duration::ZERO, Instant::now());
        let mut is_closed = || {
            closed
                .as_mut()
                .poll(&mut Context::from_waker(&waker))
                .is_ready()
        };
        while !is_closed() {
            let signal = self.signals.wait(shortest, pause);
            if signal.is_woken && is_closed() {
                break;
            }
            if signal.wants_proof {
                follower.check_soon();
            }
            let next = match follower.step(sink, signal.is_notified) {
                Ok(next) => next,
                Err(error) if error.is_retryable() => {
                    pause = sink.failed(error).max(shortest);
                    continue;
                }
                Err(error) => return Err(error),
            };
            self.prove(sink, follower);
            if next != Next::More {
                follower.report(sink);
            }
            if signal.is_hinted || next != Next::Idle {
                written = Instant::now();
            }
            pause = match next {
                Next::More => Duration::ZERO,
                _ => (written.elapsed() / IDLE_PART).min(longest).max(shortest),
            };
        }
        Ok(())
    }

    /// Opens the restored database. Returns `None` if the source is closed first.
    fn reopen(&self, sink: &mut Sink) -> Option<(Follower, Followers, Publisher)> {
        while !sink.wait(REOPEN) {
            // A copy begins with an empty file, which a start would take for a new database.
            let is_empty = self.path.metadata().is_ok_and(|it| it.len() == 0);
            // Until the old hub has ended, its mirrors would take the new state for their own.
            if is_empty || sink.source().hub().end_reason().is_none() {
                continue;
            }
            let started = file::connect(&self.path).and_then(|connection| {
                let place = Place::of(&connection, &self.path);
                *self.signals.path.lock() = place.path().to_owned();
                let engine = self.engine.same_limits();
                start::start(connection, place, &self.request, engine, self.repair_delay)
            });
            match started {
                Ok(started) => return Some(started),
                Err(error) => _ = sink.failed(error),
            }
        }
        None
    }
}
