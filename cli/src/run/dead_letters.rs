//! The file of `--dead-letters`. Each line opens it anew, so that the user can move it away at any time.

mod latest;

use std::fs::{File, TryLockError};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{self, Path, PathBuf};
use std::thread;
use std::time::Duration;

use serde::de::IgnoredAny;

use self::latest::Latest;
use super::part::{LINE_START, revision, subject};
use crate::args::Run;
use crate::error::Error;
use crate::follow::Lines;
use crate::terminal::say;

pub(super) struct DeadLetters {
    path: PathBuf,
    lines: Lines<Vec<u8>>,
    /// Only with `--incremental`. Elsewhere, an equal line is another change.
    latest: Option<Latest>,
}

impl DeadLetters {
    /// Creates the file, so that a wrong path fails at the start. Returns `None` without the flag.
    pub(super) fn open(args: &Run) -> Result<Option<Self>, Error> {
        let Some(path) = &args.dead_letters else {
            return Ok(None);
        };
        let is_same =
            |other: &Path| resolve(other).is_some_and(|other| Some(other) == resolve(path));
        if args.follow.position.as_deref().is_some_and(is_same) {
            return Err(
                "--dead-letters and --position name the same file: give each its own".into(),
            );
        }
        open_locked(path).map_err(|error| explain(path, &error))?;
        Ok(Some(Self {
            path: path.clone(),
            lines: Lines::new(Vec::new(), false, &args.follow),
            latest: Latest::new(args.follow.commits).filter(|_| args.incremental),
        }))
    }

    /// Appends the line of a row durably. With `--commits`, a `commit` follows, because the command may need it in a replay.
    pub(super) fn append(&mut self, line: &[u8]) -> Result<(), Error> {
        self.lines.out = line.to_vec();
        self.lines.commit(revision(line).unwrap_or_default())?;
        let text = std::mem::take(&mut self.lines.out);
        self.store(line, &text)
            .map_err(|error| explain(&self.path, &error))?;
        say(format_args!(
            "warning: the command refuses {}, which is set aside in {}",
            subject(line),
            self.path.display()
        ));
        Ok(())
    }

    fn store(&mut self, line: &[u8], text: &[u8]) -> io::Result<()> {
        let file = open_locked(&self.path)?;
        let Some(latest) = &mut self.latest else {
            return write_durably(&file, &self.path, text);
        };
        // A repeat still syncs, because the writer of that line may have been killed first.
        let text = if latest.repeats(line, &file)? {
            b""
        } else {
            text
        };
        write_durably(&file, &self.path, text)?;
        latest.note_appended(text, &file)
    }
}

fn open_locked(path: &Path) -> io::Result<File> {
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        return Err(io::Error::other("it is no regular file"));
    }
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    lock(&file)?;
    require_lines(&file)?;
    #[cfg(unix)]
    make_private(&file)?;
    repair_last_line(&mut file)?;
    Ok(file)
}

fn write_durably(mut file: &File, path: &Path, text: &[u8]) -> io::Result<()> {
    let end = file.seek(SeekFrom::End(0))?;
    if let Err(error) = file.write_all(text).and_then(|()| file.sync_all()) {
        let _repaired_later = file.set_len(end);
        return Err(error);
    }
    if cfg!(unix)
        && let Some(directory) = path.canonicalize()?.parent()
    {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

/// Follows the symbolic links in the path of a file that need not exist.
fn resolve(path: &Path) -> Option<PathBuf> {
    let path = path::absolute(path).ok()?;
    let in_directory = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    path.canonicalize().ok().or_else(in_directory)
}

/// Several jobs may share the file. This waits for a second at most, because it also holds up the signals.
fn lock(file: &File) -> io::Result<()> {
    for _ in 0..100 {
        // Some file systems have no locks.
        if !matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
            return Ok(());
        }
        thread::sleep(Duration::from_millis(10));
    }
    Err(io::Error::other("another process has locked it"))
}

/// Refuses a file that the user has named by mistake, such as the database.
fn require_lines(file: &File) -> io::Result<()> {
    let mut start = Vec::new();
    file.take(64).read_to_end(&mut start)?;
    let text = start.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&start);
    match text.trim_ascii_start().first() {
        None | Some(b'{') => Ok(()),
        Some(_) => Err(io::Error::other(
            "it has other content than JSON lines in UTF-8",
        )),
    }
}

#[cfg(unix)]
fn make_private(file: &File) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;

    let mode = file.metadata()?.permissions().mode();
    if mode & 0o077 != 0 {
        file.set_permissions(PermissionsExt::from_mode(mode & 0o700))?;
    }
    Ok(())
}

/// Removes a line that a kill has torn, because its row comes again. Ends any other line, as an editor may have left it.
fn repair_last_line(file: &mut File) -> io::Result<()> {
    let length = file.metadata()?.len();
    let mut tail = Vec::new();
    while !tail.contains(&b'\n') && (tail.len() as u64) < length {
        let start = file.seek(SeekFrom::Start(
            length.saturating_sub(2 * tail.len() as u64 + 1),
        ))?;
        tail.resize((length - start) as usize, 0);
        file.read_exact(&mut tail)?;
    }
    let last = tail
        .rsplit(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    if !last.is_empty() {
        let is_ours = last.starts_with(LINE_START) || LINE_START.starts_with(last);
        if is_ours && serde_json::from_slice::<IgnoredAny>(last).is_err() {
            file.set_len(length.saturating_sub(last.len() as u64))?;
        } else {
            file.write_all(b"\n")?;
        }
    }
    Ok(())
}

fn explain(path: &Path, error: &io::Error) -> Error {
    Error::Unavailable(format!(
        "cannot write --dead-letters {} ({error}): name a file of its own in a writable directory with free space",
        path.display()
    ))
}
