//! The one source of a command, which opens its store again after a restore or a refusal.
//!
//! The keys or the mode may be others by then, and only a new connection learns them. Status, age and backoff are those
//! of a [`Sink`]. The first attempt fails fast. Later ones are repeated, unless they meet an [`Error::Failed`].

use std::convert::Infallible;
use std::fmt::Display;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvwatch::Backoff;
use kvwatch::source::{Sink, Source, SourceMirror, Status};
use kvwatch_postgres::Safeguards;
use kvwatch_rows::RekeyError;
use tokio::sync::watch;
use tokio::time::sleep;

use super::attempt::{Opener, attempt};
use super::origin::Origin;
use super::start::{Consumer, Position, Start};
use crate::args::Keys;
use crate::args::typos::hide_secrets;
use crate::error::Error;
use crate::terminal::say;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(1));

const LONGEST_REST: Duration = Duration::from_secs(10);

/// Opens the source. Waits while it is locked, and with `--wait-for-source` while it is unavailable or refuses.
pub(crate) async fn open(keys: &Keys, start: Start) -> Result<(Handle, Driver), Error> {
    for warning in keys.syntax_warnings() {
        say(format_args!("warning: {warning}"));
    }
    let opener = Opener {
        keys: keys.clone(),
        start,
        safeguards: Safeguards::default(),
    };
    let origin = retry(&opener, None).await?;
    let (resume_at, positions) = watch::channel(None);
    let driver = Driver {
        opener,
        sink: Sink::from_origin(&origin.source).backoff(BACKOFF),
        origin: watch::Sender::new(Arc::new(origin)),
        positions,
    };
    let handle = Handle {
        source: driver.sink.source(),
        origin: driver.origin.subscribe(),
        resume_at,
    };
    Ok((handle, driver))
}

/// Repeats an attempt while its error may pass. After the start, there is a previous origin, and a sink for the errors.
async fn retry(opener: &Opener, mut later: Option<(&Origin, &mut Sink)>) -> Result<Origin, Error> {
    let previous = later.as_ref().map(|(origin, _)| *origin);
    let waits = match previous {
        None => opener.keys.wait_for_source,
        Some(_) => opener.start.consumer != Consumer::Once,
    };
    let mut said = String::new();
    let mut failures = 0_u32;
    loop {
        let began = Instant::now();
        let error = match attempt(opener, previous).await {
            Err(error @ Error::Locked(_)) => error,
            Err(error @ (Error::Unavailable(_) | Error::Refused(_))) if waits => error,
            opened => return opened,
        };
        let delay = match (&mut later, error) {
            // An attempt may read all rows before it finds that they exceed --max-size.
            (Some((_, sink)), Error::Refused(reason)) => {
                said.clear();
                sink.refused(reason).max(began.elapsed().min(LONGEST_REST))
            }
            (Some((_, sink)), error) => {
                // A refused sink keeps its status, and does not log later failures.
                if matches!(sink.source().status(), Status::Refused { .. }) && !error.is_lock() {
                    say_if_new(&error, &mut said);
                }
                sink.failed(error)
            }
            (None, error) => {
                say_if_new(&error, &mut said);
                failures = failures.saturating_add(1);
                BACKOFF.delay(failures)
            }
        };
        sleep(delay).await;
    }
}

fn say_if_new(error: &Error, said: &mut String) {
    if mem::replace(said, error.to_string()) != *said {
        say(format_args!("waiting, because {}", hide_secrets(error)));
    }
}

/// The source, and what the command knows about its current hub.
#[derive(Clone)]
pub(crate) struct Handle {
    pub(crate) source: Source,
    origin: watch::Receiver<Arc<Origin>>,
    resume_at: watch::Sender<Option<Position>>,
}

impl Handle {
    /// The origin of the current hub. Between two hubs, this is the closed one.
    pub(crate) fn origin(&self) -> Arc<Origin> {
        Arc::clone(&self.origin.borrow())
    }

    /// Waits until the current hub has everything that was committed before this call, or says why it cannot.
    pub(crate) async fn barrier(&self) -> Result<(), &'static str> {
        let mut origins = self.origin.clone();
        loop {
            let origin = Arc::clone(&origins.borrow_and_update());
            if origin.barrier().await? {
                return Ok(());
            }
            if origins.changed().await.is_err() {
                // The server shuts down, and ends the request.
                return std::future::pending().await;
            }
        }
    }

    /// Leaves the current hub, and waits for one that starts at a follower's position, if the store still has it.
    pub(crate) async fn resume(&mut self, after: Option<Position>) {
        self.resume_at.send_replace(after);
        // The driver outlives the work that it runs.
        let _changed = self.origin.changed().await;
    }

    /// Waits until the status shows a refusal that is known by now, so that it applies at once to a new request.
    pub(crate) async fn sync_refusal(&self) {
        loop {
            let status = self.source.status();
            let origin = self.origin();
            let event = origin.next_event();
            let is_served =
                origin.hub.end_reason().is_none() && !matches!(status, Status::Refused { .. });
            if !is_served || origin.refusal().is_none() {
                return;
            }
            // No event tells the driver of a new choice of columns.
            origin.recheck.notify_one();
            tokio::select! {
                _ = self.source.status_after_async(&status) => {}
                () = event => {}
            }
        }
    }
}

/// Keeps the source open while it [runs](Self::run). Dropping it closes the store.
pub(crate) struct Driver {
    opener: Opener,
    sink: Sink,
    origin: watch::Sender<Arc<Origin>>,
    positions: watch::Receiver<Option<Position>>,
}

impl Driver {
    /// Runs the consumer's `work` to its end, unless the source fails for good. Opening a store may block the thread.
    pub(crate) async fn run<T>(mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        let source = self.sink.source();
        let origin = self.origin.subscribe();
        let is_served = self.opener.start.consumer == Consumer::Mirror;
        let mirror = || origin.borrow().mirror().filter(|_| is_served);
        tokio::select! {
            biased;
            Err(error) = self.follow() => Err(error),
            never = report_status(&source, mirror) => match never {},
            done = work => Ok(done),
        }
    }

    async fn follow(&mut self) -> Result<Infallible, Error> {
        loop {
            let origin = Arc::clone(&self.origin.borrow());
            let delay = self.forward(&origin).await;
            let has_failed_read = origin.read_error().is_some();
            origin.close();
            if self.opener.start.consumer != Consumer::Mirror {
                // The follower first receives the rest of the old hub.
                let _changed = self.positions.changed().await;
                self.opener.start.after = self.positions.borrow().clone();
                // A refused state is final only on a new connection, so the next attempt must read it.
                self.opener.start.wants_state = has_failed_read && origin.kind.is_remote;
            }
            sleep(delay?).await;
            self.sink.source().hub().ended().await;
            let next = Arc::new(retry(&self.opener, Some((&origin, &mut self.sink))).await?);
            // Whoever finds the new hub must find its keys and its mirror.
            self.origin.send_replace(Arc::clone(&next));
            self.sink.adopt(&next.source);
        }
    }

    /// Shows an origin for as long as it is of use. Returns the delay before the next attempt.
    async fn forward(&mut self, origin: &Origin) -> Result<Duration, Error> {
        // A database heals by itself, and its follower gets a lag at the place in the output where permissions change.
        let heals = self.opener.start.consumer != Consumer::Mirror
            && !origin.kind.is_remote
            && origin.base.is_none();
        let mut positions = self.positions.clone();
        tokio::select! {
            biased;
            reason = refusal(origin), if !heals => return Ok(self.sink.refused(reopens(reason))),
            () = self.sink.forward() => {}
            _ = origin.hub.ended() => {}
            Ok(()) = positions.changed() => {}
        }
        match origin.source.status() {
            Status::Ended {
                error: Some(error), ..
            } => match error.downcast::<RekeyError>() {
                Some(error) if origin.grants.is_none() => Err(error.to_string().into()),
                _ => Ok(self.sink.refused(reopens(error))),
            },
            // The follower asks for more of its backlog, which is no failure.
            _ if origin.hub.end_reason().is_none() => Ok(Duration::ZERO),
            _ if origin.kind.is_remote => Ok(self.sink.failed(reopens(
                "the server has restarted, or its store was restored",
            ))),
            _ => Ok(self
                .sink
                .failed(reopens("the store was restored or replaced"))),
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.origin.borrow().close();
    }
}

fn reopens(cause: impl Display) -> String {
    format!("{cause} (opening it again)")
}

/// Waits until the store refuses an origin.
async fn refusal(origin: &Origin) -> String {
    loop {
        let event = origin.next_event();
        if let Some(reason) = origin.refusal() {
            return reason;
        }
        tokio::select! {
            () = event => {}
            () = origin.recheck.notified() => {}
        }
    }
}

/// Says when the source falls behind, and when it is back. Followers and mirrors log only their failures.
///
/// As for `/readyz`, a served origin is live only once its `mirror` is.
async fn report_status(source: &Source, mirror: impl Fn() -> Option<SourceMirror>) -> Infallible {
    let mut known = Status::Live;
    let mut has_loaded = false;
    loop {
        let own = source.status();
        let proof = source.freshness();
        let mirror = mirror();
        has_loaded |= mirror
            .as_ref()
            .is_some_and(|mirror| mirror.status().is_live());
        let (status, freshness) = match mirror {
            // The first read of the rows is no outage.
            Some(mirror) if own.is_live() && !has_loaded && !mirror.status().is_behind() => {
                (known.clone(), proof)
            }
            Some(mirror) if own.is_live() => (mirror.status(), mirror.freshness()),
            _ => (own.clone(), proof),
        };
        if status.is_behind() && !known.is_behind() {
            let ages = freshness.map_or_else(String::new, |fresh| {
                let age = fresh.age();
                let bound = fresh.stale_after();
                format!(" (age {age:.1?}, bound {bound:.1?})")
            });
            say(format_args!("the source is {status}{ages}"));
        } else if status.is_live() && !known.is_live() {
            say("the source is live again");
        }
        known = status;
        // A mirror falls behind a live source only while that gives proofs.
        tokio::select! {
            _ = source.status_after_async(&own) => {}
            _ = source.freshness_after_async(proof) => {}
        }
    }
}
