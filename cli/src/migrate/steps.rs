//! The steps of an interrupted migration.
//!
//! A signal ends a shell script at once, while its current step keeps running. The triggers must not return before that
//! step has ended too.

use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;

use super::watchdog::Watchdog;
use crate::migrating;
use crate::procfs::Process;
use crate::terminal::say;

/// The steps may have received the signal too, and a second one could interrupt their rollback.
const GRACE: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(50);

/// The processes that a command has started, even after they have lost their parent.
pub(super) struct Steps {
    command: Process,
    assignment: String,
}

impl Steps {
    /// The steps of the command that migrates `file`. `None` if processes are not visible.
    pub(super) fn new(command: &Child, file: &Path) -> Option<Self> {
        Some(Self {
            command: Process::find(command.id())?,
            assignment: format!("{}={}", migrating::VARIABLE, file.display()),
        })
    }

    /// Daemons have another session, and the background jobs of earlier migrations are older.
    fn running(&self) -> Vec<u32> {
        let steps = Process::all().filter(|process| {
            process.session == self.command.session
                && process.started >= self.command.started
                && process.has_variable(&self.assignment)
        });
        steps.map(|step| step.id).collect()
    }

    /// Waits until all steps have ended. After a grace period, they get SIGTERM and each later signal.
    pub(super) async fn end(
        &self,
        mut watchdog: Option<Watchdog>,
        mut next_signal: impl AsyncFnMut() -> Signal,
    ) {
        let start = Instant::now();
        let mut is_grace_over = false;
        let mut signal = None;
        loop {
            let steps = self.running();
            if steps.is_empty() {
                return;
            }
            watchdog = watchdog.and_then(|watchdog| watchdog.watch(&steps).ok());
            if !is_grace_over && start.elapsed() >= GRACE {
                say(format_args!(
                    "stopping the migration's remaining processes {steps:?}"
                ));
                is_grace_over = true;
                signal = Some(Signal::TERM);
            }
            if is_grace_over && let Some(signal) = signal {
                for pid in steps
                    .iter()
                    .filter_map(|id| Pid::from_raw(id.cast_signed()))
                {
                    _ = kill_process(pid, signal);
                }
            }
            signal = timeout(POLL, next_signal()).await.ok();
        }
    }
}
