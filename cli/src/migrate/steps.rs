//! The steps of an interrupted migration.
//!
//! A signal ends a shell script at once, while its current step keeps running. The triggers must not return before that
//! step has ended too.

use rustix::process::{Pid, Signal, kill_process};

use crate::procfs::Process;

struct Step {
    process: Process,
    is_signalled: bool,
}

/// A signalled command and its visible descendants. Empty until the first signal.
#[derive(Default)]
pub(super) struct Steps(Vec<Step>);

impl Steps {
    /// Sends a signal to one process, and remembers its descendants, which lose their parent when it ends.
    pub(super) fn signal(&mut self, id: u32, signal: Signal) {
        self.0.retain(|step| step.process.id != id);
        self.0.extend(Process::find(id).map(|process| Step {
            process,
            is_signalled: true,
        }));
        self.refresh();
        if let Some(pid) = id.try_into().ok().and_then(Pid::from_raw) {
            _ = kill_process(pid, signal);
        }
    }

    /// Sends SIGTERM once to each step whose parent has ended. Returns whether any step still runs.
    ///
    /// A parent that still runs may stop its steps itself, and a second signal could interrupt their rollback.
    pub(super) fn terminate_orphans(&mut self) -> bool {
        if self.0.is_empty() {
            return false;
        }
        self.refresh();
        while let Some(id) = self.next_orphan() {
            self.signal(id, Signal::TERM);
        }
        !self.0.is_empty()
    }

    fn next_orphan(&self) -> Option<u32> {
        let is_orphan = |step: &&Step| !step.is_signalled && !self.has(step.process.parent);
        Some(self.0.iter().find(is_orphan)?.process.id)
    }

    fn has(&self, id: u32) -> bool {
        self.0.iter().any(|step| step.process.id == id)
    }

    /// Forgets the steps that have ended, and adds new descendants.
    fn refresh(&mut self) {
        let mut running = Vec::from_iter(Process::all().filter(|process| !process.has_exited));
        self.0.retain(|Step { process, .. }| {
            running
                .iter()
                .any(|found| found.id == process.id && found.started == process.started)
        });
        running.retain(|process| !self.has(process.id));
        while let Some(child) = running.iter().position(|process| self.has(process.parent)) {
            self.0.push(Step {
                process: running.swap_remove(child),
                is_signalled: false,
            });
        }
    }
}
