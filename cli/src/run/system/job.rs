//! The processes of one run: the command, and all that it starts except for daemons.
//!
//! They start in one process group. Some form further groups, as `timeout` does, and the [`Marker`] finds those.
//!
//! A session would also keep the terminal's signals away, but the command would lose `/dev/tty` for its output, and
//! `sudo` its cached login. In the foreground, the command would get Ctrl-C instead of `run`.

use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{self, Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal as Raw, kill_process_group, test_kill_process_group};

use super::leader::Leader;
use super::signals::{Signal, reap};
use crate::os::procfs::Process;
use crate::run::marker::Marker;

/// The time between two searches for a suspended member. Only its own parent gets a signal.
const SEARCH_EVERY: Duration = Duration::from_millis(500);

pub(crate) struct Job {
    /// The system may reuse the id of an empty group, so each poll forgets those.
    groups: Vec<Pid>,
    marker: Marker,
    /// `None` if an earlier `run` has started the command.
    child: Option<Pid>,
    leader: Leader,
    /// A member that was alive at the last check. It saves a search through all processes.
    witness: Option<u32>,
    /// `None` without a terminal, and after a search has found a suspended member.
    last_search: Option<Instant>,
}

impl Job {
    /// In its own group, the command gets each signal once, and so do its children.
    pub(crate) fn spawn(command: &mut Command, marker: Marker) -> io::Result<Self> {
        let child = Pid::from_child(&command.process_group(0).spawn()?);
        Ok(Self {
            groups: vec![child],
            marker,
            child: Some(child),
            leader: Leader::Running,
            witness: None,
            last_search: File::open("/dev/tty").is_ok().then(Instant::now),
        })
    }

    /// Returns the job of an earlier `run` if it is alive. It has the marked groups, and this one.
    pub(crate) fn find(marker: Marker, group: Option<u32>) -> Option<Self> {
        let groups = Vec::from_iter(group.and_then(other_group));
        let mut job = Self {
            groups,
            marker,
            child: None,
            leader: Leader::Ended(None),
            witness: None,
            last_search: None,
        };
        job.is_alive().then_some(job)
    }

    /// The ids of the known groups. Right after the start, the only one is the command's own id.
    pub(crate) fn groups(&self) -> impl Iterator<Item = u32> {
        self.groups
            .iter()
            .map(|id| id.as_raw_nonzero().get().unsigned_abs())
    }

    /// Also reaps all other children.
    pub(crate) fn poll_leader(&mut self) -> Leader {
        for (_, status) in reap().filter(|(child, _)| Some(*child) == self.child) {
            self.leader = match status.stopping_signal().map(Raw::from_named_raw) {
                Some(Some(Raw::TTIN | Raw::TTOU)) => Leader::NeedsTerminal,
                Some(_) => Leader::Running,
                None => Leader::Ended(Some(ExitStatus::from_raw(status.as_raw()))),
            };
        }
        self.forget_empty_groups();
        self.leader
    }

    /// Returns a suspended member, at most once. A leader such as `timeout` keeps running beside it.
    pub(crate) fn poll_suspended_member(&mut self) -> Option<u32> {
        self.last_search
            .take_if(|last| last.elapsed() >= SEARCH_EVERY)?;
        self.add_marked_groups();
        let found = self.members().find(|member| member.is_suspended);
        self.last_search = found.is_none().then(Instant::now);
        Some(found?.id)
    }

    /// Whether a member has not yet exited.
    pub(crate) fn is_alive(&mut self) -> bool {
        // In this order, a process that changes its group meanwhile is found in one of the two.
        if self.has_live_member() {
            return true;
        }
        self.add_marked_groups();
        self.has_live_member()
    }

    fn has_live_member(&mut self) -> bool {
        self.forget_empty_groups();
        if self.groups.is_empty() {
            return false;
        }
        let witness = self.witness.and_then(Process::find);
        if witness.is_some_and(|witness| self.contains(&witness) && !witness.has_exited) {
            return true;
        }
        let members = Vec::from_iter(self.members());
        self.witness = members
            .iter()
            .find(|member| !member.has_exited)
            .map(|member| member.id);
        // Invisible members count as alive. A second search finds the child of a member that exited during the first.
        self.witness.is_some() || members.is_empty() || self.members().ne(members)
    }

    pub(crate) fn forward(&mut self, signal: Signal) {
        if signal.0 != Raw::CHILD {
            self.send(signal.0);
        }
        if signal.stops() {
            // A suspended process handles no signal.
            self.send(Raw::CONT);
        }
    }

    pub(crate) fn terminate(&mut self) {
        self.forward(Signal(Raw::TERM));
    }

    pub(crate) fn kill(&mut self) {
        self.send(Raw::KILL);
    }

    fn send(&mut self, signal: Raw) {
        self.add_marked_groups();
        for group in &self.groups {
            let _gone_or_denied = kill_process_group(*group, signal);
        }
    }

    fn add_marked_groups(&mut self) {
        for group in self.marker.groups().filter_map(other_group) {
            if !self.groups.contains(&group) {
                self.groups.push(group);
            }
        }
    }

    fn forget_empty_groups(&mut self) {
        self.groups
            .retain(|group| test_kill_process_group(*group) != Err(Errno::SRCH));
    }

    fn contains(&self, process: &Process) -> bool {
        self.groups().any(|group| group == process.group)
    }

    fn members(&self) -> impl Iterator<Item = Process> {
        Process::all().filter(|process| self.contains(process))
    }
}

/// Refuses the group of `run` itself, and group 1, which means all processes to `kill`.
fn other_group(id: u32) -> Option<Pid> {
    let own = Process::find(process::id()).map(|own| own.group);
    Pid::from_raw(id.try_into().ok()?).filter(|group| !group.is_init() && Some(id) != own)
}
