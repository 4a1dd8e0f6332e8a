//! The thread that removes old transactions, and looks for those of other processes.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::commits::Core;
use crate::database::LogDatabase;
use crate::error::CommitError;
use crate::retain::{RETRY, Removed};
use crate::retention::Retention;

/// The pauses between the attempts to read the commits of other processes.
const POLL_RETRIES_MS: [u64; 4] = [50, 200, 750, 2_000];

/// Starts the thread, if there is work for it.
pub(crate) fn start<D: LogDatabase>(
    core: &Arc<Core<D>>,
    look_every: Option<Duration>,
) -> io::Result<Option<JoinHandle<()>>> {
    if core.limits.retention == Retention::unlimited() && look_every.is_none() {
        return Ok(None);
    }
    let core = Arc::clone(core);
    let thread = thread::Builder::new().name("kvwatch-log".to_owned());
    thread.spawn(move || run(&core, look_every)).map(Some)
}

fn run<D: LogDatabase>(core: &Core<D>, look_every: Option<Duration>) {
    let mut expires: Option<Instant> = None;
    loop {
        let until_expiry = expires.map(|at| at.saturating_duration_since(Instant::now()));
        let timeout = [look_every, until_expiry].into_iter().flatten().min();
        let Some(is_exceeded) = core.limits.wait(timeout) else {
            return;
        };
        if look_every.is_some() && !poll(core) {
            return;
        }
        let is_expired = expires.is_some_and(|at| at <= Instant::now());
        if is_exceeded || is_expired {
            let Some(removed) = remove(core, look_every) else {
                return;
            };
            expires = removed
                .expires_in
                .and_then(|time| Instant::now().checked_add(time));
        }
    }
}

/// Publishes the commits of other processes. Returns `false` if the thread must end.
///
/// If the log stays unreadable, this ends the watchers. They could not tell that from a quiet database.
fn poll<D: LogDatabase>(core: &Core<D>) -> bool {
    let mut pauses = POLL_RETRIES_MS.map(Duration::from_millis).into_iter();
    loop {
        let error = match core.publish_committed() {
            Ok(_) => return true,
            Err(_) if core.is_reset() => return false,
            // The engine was shut down. Commits and their retention continue.
            Err(CommitError::Unpublished { .. }) => return !core.limits.pause(RETRY),
            Err(error) => error,
        };
        let Some(pause) = pauses.next() else {
            tracing::error!(%error, "the change log stays unreadable: open the database again");
            core.reset();
            return false;
        };
        tracing::warn!(%error, "commits of other processes could not be published");
        if core.limits.pause(pause) {
            return false;
        }
    }
}

/// Removes what exceeds the retention, with a pause after each step, in which others can write. Returns `None`
/// if the thread must end.
fn remove<D: LogDatabase>(core: &Core<D>, look_every: Option<Duration>) -> Option<Removed> {
    loop {
        let start = Instant::now();
        let pause = match core.remove_step() {
            Ok(removed) if !removed.is_unfinished => {
                core.limits.set(&removed);
                return Some(removed);
            }
            Ok(_) => start.elapsed(),
            Err(error) => {
                tracing::warn!(%error, "old transactions could not be removed from the change log");
                RETRY
            }
        };
        if !poll_for(core, pause, look_every) {
            return None;
        }
    }
}

/// Waits for this time, and keeps polling a shared database. Returns `false` if the thread must end.
fn poll_for<D: LogDatabase>(core: &Core<D>, time: Duration, look_every: Option<Duration>) -> bool {
    let Some(look_every) = look_every else {
        return !core.limits.pause(time);
    };
    let start = Instant::now();
    loop {
        let left = time.saturating_sub(start.elapsed());
        if core.limits.pause(left.min(look_every)) || !poll(core) {
            return false;
        }
        if left <= look_every {
            return true;
        }
    }
}
