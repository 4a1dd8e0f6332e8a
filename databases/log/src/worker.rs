//! The thread that removes old transactions, and looks for those of other processes.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::commits::Core;
use crate::database::LogDatabase;
use crate::retain::Removed;
use crate::retention::Retention;

/// After a failure, which is often a full disk.
const RETRY: Duration = Duration::from_secs(5);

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
        let timeout = match (look_every, until_expiry) {
            (Some(look), Some(expiry)) => Some(look.min(expiry)),
            (look, expiry) => look.or(expiry),
        };
        let Some(is_exceeded) = core.limits.wait(timeout) else {
            return;
        };
        if look_every.is_some()
            && let Err(error) = core.publish_committed()
        {
            if core.is_reset() {
                return;
            }
            tracing::warn!(%error, "commits of other processes could not be published");
            if core.limits.pause(RETRY) {
                return;
            }
        }
        let is_expired = expires.is_some_and(|at| at <= Instant::now());
        if is_exceeded || is_expired {
            let Some(removed) = remove(core) else {
                return;
            };
            expires = removed
                .expires_in
                .and_then(|time| Instant::now().checked_add(time));
        }
    }
}

/// Removes what exceeds the retention, with a pause after each step, in which others can write. Returns `None`
/// if the thread must end.
fn remove<D: LogDatabase>(core: &Core<D>) -> Option<Removed> {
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
        if core.limits.pause(pause) {
            return None;
        }
    }
}
