//! A random value in the environment of one run, which all its processes inherit.

use std::hash::{BuildHasher as _, RandomState};
use std::process::{self, Command};

use serde::{Deserialize, Serialize};

use crate::os::procfs::Process;

const VARIABLE: &str = "KVWATCH_RUN";

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Marker {
    value: String,
    session: Option<u32>,
}

impl Marker {
    pub(super) fn add_to(command: &mut Command) -> Self {
        let value = format!("{:016x}", RandomState::new().hash_one(()));
        command.env(VARIABLE, &value);
        let session = Process::find(process::id()).map(|own| own.session);
        Self { value, session }
    }

    /// The groups of the run's visible processes, with repeats. Daemons have the value too, but another session.
    #[cfg_attr(windows, expect(dead_code, reason = "it has no process groups"))]
    pub(super) fn groups(&self) -> impl Iterator<Item = u32> {
        let assignment = format!("{VARIABLE}={}", self.value);
        Process::all()
            .filter(move |other| {
                Some(other.session) == self.session && other.has_variable(&assignment)
            })
            .map(|member| member.group)
    }
}
