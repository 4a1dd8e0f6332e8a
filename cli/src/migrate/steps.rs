//! The steps of a failed or interrupted migration.
//!
//! A signal ends a shell script at once, while its current step keeps running. The triggers must not return before that
//! step has ended too. On Linux, this process adopts such orphans, so none can get out of sight.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{self, Child, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait, waitpid};
use tokio::time::timeout;

use super::watchdog::Watchdog;
use crate::os::procfs::Process;
use crate::terminal::say;

/// The steps may have received the signal too, and a second one could interrupt their rollback.
const GRACE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(50);

pub(super) struct Steps {
    /// The children from before the command, such as the watchdog.
    others: Vec<u32>,
}

impl Steps {
    /// Adopts orphans from now on. Call it before the command starts.
    pub(super) fn adopt() -> Self {
        #[cfg(target_os = "linux")]
        let _unsupported = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
        Self { others: children() }
    }

    /// Waits until all steps have ended. After a grace period, each gets one SIGTERM, and every later signal.
    pub(super) async fn end(
        &self,
        mut watchdog: Option<Watchdog>,
        mut next_signal: impl AsyncFnMut() -> Signal,
    ) {
        let start = Instant::now();
        let mut terminated = Vec::new();
        let mut signal = None;
        loop {
            // A step stays in this list until it is reaped, and by then its own children have joined the list.
            let mut steps = children();
            steps.retain(|id| !self.others.contains(id));
            if steps.is_empty() {
                return;
            }
            watchdog = watchdog.and_then(|watchdog| watchdog.watch(&steps).ok());
            for pid in steps
                .iter()
                .filter_map(|id| Pid::from_raw(id.cast_signed()))
            {
                let is_running = matches!(waitpid(Some(pid), WaitOptions::NOHANG), Ok(None));
                if !is_running || start.elapsed() < GRACE {
                    continue;
                }
                if !terminated.contains(&pid) {
                    say(format_args!(
                        "stopping the migration's remaining process {}",
                        pid.as_raw_nonzero()
                    ));
                    terminated.push(pid);
                    send(pid, Signal::TERM);
                } else if let Some(signal) = signal {
                    send(pid, signal);
                }
            }
            signal = timeout(POLL, next_signal()).await.ok();
        }
    }
}

/// Sends a signal and resumes the step, because a suspended process handles none.
pub(super) fn send(step: Pid, signal: Signal) {
    _ = kill_process(step, signal);
    _ = kill_process(step, Signal::CONT);
}

/// Like [`Child::try_wait`], but also reaps adopted processes. To a script, a zombie would look alive.
pub(super) fn try_wait(command: &Child) -> io::Result<Option<ExitStatus>> {
    while let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
        if pid == Pid::from_child(command) {
            return Ok(Some(ExitStatus::from_raw(status.as_raw())));
        }
    }
    Ok(None)
}

/// The children of this process, except for running daemons, which have another session.
fn children() -> Vec<u32> {
    let Some(own) = Process::find(process::id()) else {
        return Vec::new();
    };
    Process::all()
        .filter(|other| {
            other.parent == own.id && (other.session == own.session || other.has_exited)
        })
        .map(|child| child.id)
        .collect()
}
