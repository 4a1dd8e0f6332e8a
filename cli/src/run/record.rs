//! The identity of a command's process group, by which the next `run` finds it after a kill.
//!
//! An id alone proves nothing, because the system reuses it. A group is the command's if its leader has the recorded
//! start time, or if a member has the run's random marker in its environment. The marker is on disk before the command
//! starts, so a kill at any moment leaves enough to find it.
//!
//! The file has one line of JSON from before the start, and one from after it. The last whole line counts. It needs no
//! sync, because no process outlives the system.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::marker::Marker;
use super::system::Job;
use crate::os::procfs::{self, Process};

#[derive(Deserialize, Serialize)]
pub(super) struct Record {
    /// Ties the record to its input, because a record stays if the user deletes the input. Older releases ignore a record
    /// without this field, and could then start a second command beside one that still runs.
    input_modified: SystemTime,
    id_space: String,
    marker: Marker,
    group: Option<u32>,
    leader_started: Option<u64>,
}

/// The state of a recorded group.
pub(super) enum Fate {
    Running(Job),
    Gone,
    /// There is no proof either way.
    Unknown,
}

impl Record {
    /// Describes a command that is about to start.
    pub(super) fn new(marker: Marker, input: &File) -> io::Result<Self> {
        Ok(Self {
            input_modified: input.metadata()?.modified()?,
            id_space: procfs::id_space(),
            marker,
            group: None,
            leader_started: None,
        })
    }

    pub(super) fn set_group(&mut self, job: &Job) {
        self.group = job.groups().next();
        self.leader_started = self
            .group
            .and_then(Process::find)
            .map(|leader| leader.started);
    }

    pub(super) fn append_to(&self, file: &mut File) -> io::Result<()> {
        file.write_all((serde_json::to_string(self)? + "\n").as_bytes())
    }

    /// Reads the record of this input, if its ids have a meaning here.
    pub(super) fn read(path: &Path, input: &File) -> Option<Self> {
        // In a shared directory, another user must not choose whom this process signals.
        #[cfg(unix)]
        if std::os::unix::fs::MetadataExt::uid(&path.symlink_metadata().ok()?)
            != rustix::process::geteuid().as_raw()
        {
            return None;
        }
        let text = fs::read_to_string(path).ok()?;
        let record: Self = text
            .lines()
            .rev()
            .find_map(|line| serde_json::from_str(line).ok())?;
        let modified = input.metadata().ok()?.modified().ok()?;
        (record.input_modified == modified && record.id_space == procfs::id_space())
            .then_some(record)
    }

    pub(super) fn fate(&self) -> Fate {
        let leader = self.group.and_then(Process::find).zip(self.leader_started);
        let is_same_leader = leader.map(|(leader, started)| leader.started == started);
        let proven = self.group.filter(|_| is_same_leader == Some(true));
        if let Some(job) = Job::find(self.marker.clone(), proven) {
            return Fate::Running(job);
        }
        // The system gives an id to a new process only when no group has it.
        if is_same_leader.is_some() {
            return Fate::Gone;
        }
        let is_traceable = cfg!(unix) && self.group.is_some();
        if is_traceable && Job::find(self.marker.clone(), self.group).is_none() {
            Fate::Gone
        } else {
            Fate::Unknown
        }
    }
}
