//! Other processes, as Linux shows them. Without `/proc`, no process is visible.

use std::path::Path;
use std::{fs, process};

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) id: u32,
    pub(crate) parent: u32,
    pub(crate) group: u32,
    pub(crate) session: u32,
    /// Clock ticks since the boot. They tell a process from a later one with the same id.
    pub(crate) started: u64,
    /// Whether it is a zombie. In a container without an init process, it stays one for ever.
    pub(crate) has_exited: bool,
    pub(crate) is_suspended: bool,
}

impl Process {
    pub(crate) fn find(id: u32) -> Option<Self> {
        is_mounted().then(|| Self::read(id))?
    }

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir("/proc").ok().filter(|_| is_mounted());
        let entries = entries.into_iter().flatten();
        entries.filter_map(|entry| Self::read(entry.ok()?.file_name().to_str()?.parse().ok()?))
    }

    /// Whether the process has started with this `NAME=value`. Always false for processes of other users.
    pub(crate) fn has_variable(&self, assignment: &str) -> bool {
        let all = fs::read(format!("/proc/{}/environ", self.id)).unwrap_or_default();
        all.split(|byte| *byte == 0)
            .any(|found| found == assignment.as_bytes())
    }

    fn read(id: u32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{id}/stat")).ok()?;
        Self::parse(id, &String::from_utf8_lossy(&stat))
    }

    fn parse(id: u32, stat: &str) -> Option<Self> {
        // The second field is the name in parentheses, which may contain any character.
        let fields = Vec::from_iter(stat.rsplit_once(") ")?.1.split(' '));
        // The numbers are those of proc_pid_stat(5).
        let field = |number: usize| fields.get(number - 3).copied();
        let threads: u32 = field(20)?.parse().ok()?;
        Some(Self {
            id,
            parent: field(4)?.parse().ok()?,
            group: field(5)?.parse().ok()?,
            session: field(6)?.parse().ok()?,
            started: field(22)?.parse().ok()?,
            // The state is that of the main thread, which others may outlive.
            has_exited: matches!(field(3)?, "Z" | "X") && threads <= 1,
            is_suspended: field(3)? == "T",
        })
    }
}

/// The processes that may descend from this one, and have the file open. Misses the processes of other users.
#[cfg(unix)]
pub(crate) fn holders(file: &fs::File) -> Vec<Process> {
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::MetadataExt as _;

    let (Some(own), Ok(wanted)) = (Process::find(process::id()), file.metadata()) else {
        return Vec::new();
    };
    let Ok(name) = fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())) else {
        return Vec::new();
    };
    let has_file = |other: &Process| {
        let entries = fs::read_dir(format!("/proc/{}/fd", other.id));
        entries
            .into_iter()
            .flat_map(Iterator::flatten)
            // The name comes first, because the metadata of a file on an unreachable mount would block.
            .filter(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == name))
            .filter_map(|entry| fs::metadata(entry.path()).ok())
            .any(|found| found.dev() == wanted.dev() && found.ino() == wanted.ino())
    };
    Process::all()
        .filter(|other| other.id != own.id && other.started >= own.started)
        .filter(has_file)
        .collect()
}

#[cfg(not(unix))]
pub(crate) fn holders(_: &fs::File) -> Vec<Process> {
    Vec::new()
}

/// Names the boot and the PID namespace. Process ids have no meaning outside them.
pub(crate) fn id_space() -> String {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    format!("{} {}", boot.trim(), namespace.display())
}

/// Whether `/proc` shows the PID namespace of this process.
fn is_mounted() -> bool {
    fs::read_link("/proc/self").is_ok_and(|own| own == Path::new(&process::id().to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_fields_after_any_name() {
        for (threads, has_exited) in [(1, true), (2, false)] {
            let stat =
                format!("9 (a) T (b) Z 1 7 5 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 1234 0\n");
            let expected = Process {
                id: 9,
                parent: 1,
                group: 7,
                session: 5,
                started: 1234,
                has_exited,
                is_suspended: false,
            };
            assert_eq!(Process::parse(9, &stat), Some(expected));
        }
    }
}
