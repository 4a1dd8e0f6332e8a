//! The standard input of the command: a file that is erased after the run.
//!
//! Unlike a pipe, a file never blocks the writer, and stays whole if `run` is killed. With a position, the next start
//! finds it, and the [`Record`] beside it. The command also inherits a lock with the file. A start waits for that lock only where
//! no record can tell whether the command still runs, because a daemon may hold it for ever.

use std::env;
use std::fs::{self, File, TryLockError};
use std::io::{
    self, BufRead, BufReader, ErrorKind, Read as _, Seek as _, SeekFrom, Take, Write as _,
};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process;
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;

use super::marker::Marker;
use super::record::{Fate, Record};
use super::system::Job;
use crate::error::Error;
use crate::os::procfs::{self, Process};
use crate::os::sharing;
use crate::terminal::say;

/// The pause between two checks of the lock.
const POLL: Duration = Duration::from_millis(100);

/// The time that a new background job gets to close the input, and the pause between two checks.
/// A job that misses the limit can end `run`, so the limit leaves time for a busy machine.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);
const CLOSE_POLL: Duration = Duration::from_millis(5);

/// The lines of an input: a range of a file, and then two pieces in memory.
pub(super) struct Content<'a> {
    pub(super) spooled: Option<(&'a File, Range<u64>)>,
    pub(super) memory: [&'a [u8]; 2],
}

impl<'a> Content<'a> {
    pub(super) fn from_memory(lines: &'a [u8]) -> Self {
        Self {
            spooled: None,
            memory: [lines, b""],
        }
    }

    pub(super) fn size(&self) -> u64 {
        let spooled = self
            .spooled
            .as_ref()
            .map_or(0, |(_, range)| range.end - range.start);
        spooled + (self.memory[0].len() + self.memory[1].len()) as u64
    }

    fn open_spooled(&self) -> io::Result<Option<Take<&'a File>>> {
        let Some((mut file, range)) = self.spooled.clone() else {
            return Ok(None);
        };
        file.seek(SeekFrom::Start(range.start))?;
        Ok(Some(file.take(range.end - range.start)))
    }

    pub(super) fn reader(&self) -> io::Result<Box<dyn BufRead + 'a>> {
        let memory = self.memory[0].chain(self.memory[1]);
        Ok(match self.open_spooled()? {
            Some(file) => Box::new(BufReader::with_capacity(64 << 10, file).chain(memory)),
            None => Box::new(memory),
        })
    }

    fn write_to(&self, out: &mut File) -> io::Result<()> {
        if let Some(mut file) = self.open_spooled()? {
            io::copy(&mut file, out)?;
        }
        self.memory
            .iter()
            .try_for_each(|piece| out.write_all(piece))
    }
}

/// A process that still has unread input open after the command has exited.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Holder {
    /// It belongs to the command's processes. A job after `&` often inherits the input without wanting it.
    Background,
    /// It has left them, as the child of `setsid` does.
    Detached,
}

pub(super) struct Input {
    /// Opened apart from the command's file, so it does not share the lock.
    file: File,
    /// A duplicate of the command's file, which shares its offset and its lock.
    reader: Option<File>,
    /// Without a position, the file has no name.
    paths: Option<Paths>,
}

struct Paths {
    input: PathBuf,
    record: PathBuf,
}

impl Paths {
    fn beside(position: &Path) -> Self {
        let with_suffix = |suffix| {
            let mut path = position.as_os_str().to_owned();
            path.push(suffix);
            PathBuf::from(path)
        };
        Self {
            input: with_suffix("-kvwatch-input"),
            record: with_suffix("-kvwatch-group"),
        }
    }
}

impl Input {
    /// Writes the lines to a file that only this user can read. Also returns the file for the command.
    pub(super) fn create(
        position: Option<&Path>,
        lines: &Content<'_>,
    ) -> Result<(Self, File), String> {
        let size = lines.size();
        let failed = |place: &Path, error| {
            format!(
                "cannot write the command's input to {} ({} bytes: {error})",
                place.display(),
                size
            )
        };
        let paths = position.map(Paths::beside);
        let (file, stdin) = match &paths {
            Some(paths) => {
                write_named(&paths.input, lines).map_err(|error| failed(&paths.input, error))?
            }
            None => write_unnamed(lines)
                .or_else(|error| write_to_memory(lines).map_err(|_| error))
                .map_err(|error| {
                    failed(&env::temp_dir(), error) + ": set TMPDIR to a writable directory"
                })?,
        };
        if cfg!(unix) {
            // Some file systems have no locks.
            let _unsupported = stdin.try_lock_shared();
        }
        let reader = stdin.try_clone().ok();
        Ok((
            Self {
                file,
                reader,
                paths,
            },
            stdin,
        ))
    }

    /// Records a command that is about to start. Returns the record and its file, unless no later start would find them.
    pub(super) fn record(&self, marker: &Marker) -> Result<Option<(Record, File)>, String> {
        let Some(Paths { record: path, .. }) = &self.paths else {
            return Ok(None);
        };
        let write = || -> io::Result<_> {
            let _missing = fs::remove_file(path);
            let record = Record::new(marker.clone(), &self.file)?;
            let (mut file, _) = create_private(path)?.keep()?;
            record.append_to(&mut file)?;
            Ok(Some((record, file)))
        };
        write().map_err(|error| format!("cannot write {} ({error})", path.display()))
    }

    /// Finds the input of a command that an earlier `run` has started.
    pub(super) fn left_beside(position: &Path) -> Result<Option<Self>, Error> {
        let paths = Paths::beside(position);
        match open_left(&paths.input) {
            Ok(file) => Ok(Some(Self {
                file,
                reader: None,
                paths: Some(paths),
            })),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!(
                "{}: {error}: delete the file if the last command has ended",
                paths.input.display()
            )
            .into()),
        }
    }

    /// Returns the job of the earlier command if it provably still runs. Otherwise waits until that command has ended.
    pub(super) async fn find_job_or_wait(&self) -> Option<Job> {
        let paths = self.paths.as_ref()?;
        let record = Record::read(&paths.record, &self.file);
        let mut has_warned = false;
        loop {
            match record.as_ref().map_or(Fate::Unknown, Record::fate) {
                Fate::Running(job) => return Some(job),
                Fate::Unknown if self.is_in_use() => {}
                // Where locks work, nobody has the file. Elsewhere, the command may still be reading it.
                Fate::Unknown if !self.is_deleted() => return None,
                Fate::Unknown | Fate::Gone => {
                    self.truncate();
                    return None;
                }
            }
            if !has_warned {
                has_warned = true;
                say(format_args!(
                    "waiting, because processes of an earlier command still run: if they hang, end them, or delete {}",
                    paths.input.display()
                ));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    pub(super) fn path(&self) -> Option<&Path> {
        Some(&self.paths.as_ref()?.input)
    }

    /// Whether the user has deleted the file, to end the wait for processes that should stay.
    pub(super) fn is_deleted(&self) -> bool {
        self.paths
            .as_ref()
            .is_some_and(|paths| !paths.input.exists())
    }

    /// Finds a process that could still read lines that the command has left unread. Call it once, after the exit.
    pub(super) async fn find_holder(&mut self, job: &mut Job) -> Option<Holder> {
        let mut reader = self.reader.take()?;
        let length = self.file.metadata().map_or(0, |found| found.len());
        // After `server &`, the shell may exit before its child has replaced the input with /dev/null.
        let deadline = Instant::now() + CLOSE_WITHIN;
        // `reader` shows the offset, but hides the lock. So this first wait is only for visible processes.
        loop {
            if reader
                .stream_position()
                .is_ok_and(|offset| offset >= length)
            {
                return None;
            }
            if Instant::now() >= deadline || procfs::holders(&self.file).is_empty() {
                break;
            }
            tokio::time::sleep(CLOSE_POLL).await;
        }
        // From here on, only the command's processes hold the lock.
        drop(reader);
        // The lock misses a file in memory, and a job that has opened /dev/stdin.
        while self.is_in_use() || !procfs::holders(&self.file).is_empty() {
            if Instant::now() >= deadline {
                return self.classify_holder(job);
            }
            tokio::time::sleep(CLOSE_POLL).await;
        }
        None
    }

    fn classify_holder(&self, job: &mut Job) -> Option<Holder> {
        // This check comes first, so that a background job that exits now does not look detached.
        let has_members = job.is_alive();
        let holders = procfs::holders(&self.file);
        if holders.is_empty() && !self.is_in_use() {
            return None;
        }
        let session = Process::find(process::id()).map(|own| own.session);
        if has_members && holders.iter().all(|holder| Some(holder.session) == session) {
            Some(Holder::Background)
        } else {
            Some(Holder::Detached)
        }
    }

    fn is_in_use(&self) -> bool {
        let is_erased = self.file.metadata().is_ok_and(|found| found.len() == 0);
        !is_erased
            && !self.is_deleted()
            && matches!(self.file.try_lock(), Err(TryLockError::WouldBlock))
    }

    /// Removes the lines, also for the processes that still have the file open.
    pub(super) fn erase(self) {
        self.truncate();
        self.remove();
    }

    fn truncate(&self) {
        if let Err(error) = self.file.set_len(0) {
            say(format_args!(
                "warning: cannot erase the command's input: {error}"
            ));
        }
    }

    /// Removes only the names of the files.
    pub(super) fn remove(self) {
        if let Some(paths) = self.paths {
            // If a file stays, the next attempt reports it.
            let _stays = [paths.record, paths.input]
                .map(|path| sharing::retry(&path, || fs::remove_file(&path)));
        }
    }
}

/// Creates a file that only this user can read.
pub(super) fn create_private(path: &Path) -> io::Result<NamedTempFile> {
    let (parent, name) = path
        .parent()
        .zip(path.file_name())
        .ok_or(ErrorKind::InvalidInput)?;
    tempfile::Builder::new()
        .prefix(name)
        .rand_bytes(0)
        .tempfile_in(parent)
}

/// Follows no symbolic link, because the file will be erased.
fn open_left(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::custom_flags(
        &mut options,
        rustix::fs::OFlags::NOFOLLOW.bits().cast_signed(),
    );
    options.write(true).open(path)
}

fn write_named(path: &Path, lines: &Content<'_>) -> io::Result<(File, File)> {
    let mut file = create_private(path)?;
    let stdin = File::open(file.path())?;
    lines.write_to(file.as_file_mut())?;
    Ok((file.keep()?.0, stdin))
}

fn write_unnamed(lines: &Content<'_>) -> io::Result<(File, File)> {
    let named = NamedTempFile::new()?;
    let stdin = File::open(named.path())?;
    // The file loses its name before it has data, so that a kill leaves none behind.
    let mut file = named.into_file();
    lines.write_to(&mut file)?;
    Ok((file, stdin))
}

/// Needs no directory, which a read-only container may lack.
#[cfg(target_os = "linux")]
fn write_to_memory(lines: &Content<'_>) -> io::Result<(File, File)> {
    use rustix::fs::{MemfdFlags, memfd_create};

    if lines.spooled.is_some() {
        return Err(ErrorKind::Unsupported.into());
    }
    let mut file = File::from(memfd_create("kvwatch-input", MemfdFlags::CLOEXEC)?);
    lines.write_to(&mut file)?;
    // The command shares the offset.
    file.rewind()?;
    Ok((file.try_clone()?, file))
}

#[cfg(not(target_os = "linux"))]
fn write_to_memory(_: &Content<'_>) -> io::Result<(File, File)> {
    Err(ErrorKind::Unsupported.into())
}
