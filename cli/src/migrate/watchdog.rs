//! The process that kills a migration when `migrate` itself is killed.
//!
//! The lock ends with `migrate`, and followers then install the triggers. A migration that kept running could fail because
//! of them, or overlap with the next one.
//!
//! The watchdog is this program under another name. It reads the migration's process ids from a pipe, which closes when
//! `migrate` dies. Linux's parent-death signal would reach a shell, but not the shell's children.

use std::env;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::os::procfs::Process;

const NAME: &str = "kvwatch-watchdog";

/// A running watchdog. Dropping it ends the watchdog, and spares the migration.
pub(super) struct Watchdog(Child);

impl Watchdog {
    pub(super) fn spawn() -> io::Result<Self> {
        Command::new(env::current_exe()?)
            .arg0(NAME)
            // The terminal's signals must not reach it.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(Self)
    }

    /// Replaces the processes to kill.
    pub(super) fn watch(mut self, ids: &[u32]) -> io::Result<Self> {
        let pipe = self.0.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let line = Vec::from_iter(ids.iter().map(u32::to_string)).join(" ") + "\n";
        pipe.write_all(line.as_bytes())?;
        Ok(self)
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // The kill comes first, because the wait closes the pipe. A reaped watchdog no longer owns its id.
        if let Ok(None) = self.0.try_wait() {
            _ = self.0.kill();
        }
        _ = self.0.wait();
    }
}

/// Whether this process was started as a watchdog.
pub(crate) fn is_requested() -> bool {
    env::args_os().eq([NAME])
}

/// Waits for the death of `migrate`, and kills its migration.
pub(crate) fn run() -> ExitCode {
    let last = io::stdin().lines().map_while(Result::ok).last();
    for id in last.unwrap_or_default().split(' ').flat_map(str::parse) {
        kill_tree(id);
    }
    ExitCode::SUCCESS
}

/// Kills a process and its visible descendants. A daemon has another parent, and stays.
fn kill_tree(id: u32) {
    let Some(pid) = id.try_into().ok().and_then(Pid::from_raw) else {
        return;
    };
    // A suspended script cannot start its next step.
    _ = kill_process(pid, Signal::STOP);
    for child in Process::all().filter(|process| process.parent == id) {
        kill_tree(child.id);
    }
    _ = kill_process(pid, Signal::KILL);
}
