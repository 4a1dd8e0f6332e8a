//! The file of `--position`: one JSON object, which is replaced at once.

use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvwatch::{Bookmark, LockFile, Selector, SelectorPart};
use kvwatch_http::text_file;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::midway::Midway;
use crate::error::Error;
use crate::os::sharing;
use crate::source::Position;

/// A longer file is no position.
const MAX_BYTES: u64 = 4 << 20;

const IN_USE: &str =
    "another `kvwatch tail` or `kvwatch run` uses this file: stop it, or name a new file";

/// The command never leaves an empty file, so something else has erased the position.
const EMPTY: &str = "the file is empty: restore it, or delete it to start at the present";

const FOREIGN: &str = "this is no position of kvwatch, or a damaged one: restore it, or name a new file to start at the present";

/// The versions of files with an [`Extra`]. A file without one has version 1.
const STAMPED: u64 = 2;
const MIDWAY: u64 = 3;

/// What one mode of `run` keeps beside the position. Every other writer removes it.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Extra {
    /// Ties a ledger to the file.
    Stamp(String),
    Midway(Midway),
}

/// How far the output has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Everything up to here is in the output.
    pub(crate) position: Position,
    pub(crate) unfinished: Option<Unfinished>,
}

/// Lines that the output may have in part. They are recorded before they are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unfinished {
    /// Changes up to this bookmark. The next run repeats them, unless a restore has undone them.
    Changes(Bookmark),
    /// A reset or a state, which no changes can complete.
    State,
}

/// The content of the file. Version 1 has no `version`, `stamp` or `midway`.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    bookmark: String,
    /// A bookmark is valid only for the keys that it came with.
    keys: Vec<Keys>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cursor: Option<String>,
    /// See [`Unfinished::Changes`].
    #[serde(skip_serializing_if = "Option::is_none")]
    begun: Option<String>,
    /// See [`Unfinished::State`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    torn: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    stamp: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    midway: Option<Midway>,
}

/// The field that all later versions share.
#[derive(Deserialize)]
struct Versioned {
    version: u64,
}

/// A part of a selector, with escapes for bytes that are not ASCII. It is only compared as text.
type Keys = String;

pub(super) struct PositionFile {
    path: PathBuf,
    stored: Option<(Progress, Vec<Keys>)>,
    extra: Option<Extra>,
    /// The file at `path`, locked. Two commands would each skip the lines of the other.
    held: Option<LockFile>,
    /// Takes the place of that lock on Windows.
    #[cfg(windows)]
    _claim: File,
}

impl PositionFile {
    /// Reads the file. One that is missing has no position yet.
    pub(super) fn open(path: PathBuf) -> Result<Self, Error> {
        let failed = |reason: &str| Error::from(format!("--position {}: {reason}", path.display()));
        // The file is replaced, which must happen neither to a link nor to a device.
        let target = path.canonicalize().unwrap_or_else(|_| path.clone());
        if target
            .symlink_metadata()
            .is_ok_and(|found| !found.is_file())
        {
            return Err(failed("this is no regular file: name a new file"));
        }
        if let Err(error) = NamedTempFile::new_in(directory(&target)) {
            let reason = format!(
                "cannot create a file ({}): choose a writable directory",
                error.kind()
            );
            return Err(failed(&reason));
        }
        #[cfg(windows)]
        let claim = claim(&target).map_err(|error| failed(&error.to_string()))?;
        let found = sharing::retry(&target, || read(&target));
        let (held, bytes) = found.map_err(|error| failed(&error.to_string()))?;
        let foreign = || failed(FOREIGN);
        let text = text_file::decode(&bytes).ok_or_else(foreign)?;
        let bytes = text.as_bytes();
        if let Ok(Versioned { version }) = serde_json::from_slice(bytes)
            && version > MIDWAY
        {
            return Err(failed(&format!(
                "the file has format {version}, which needs a later release of kvwatch: upgrade, or name a new file"
            )));
        }
        let (stored, extra) = match bytes.trim_ascii() {
            // A missing file means a first start. An empty file has lost its position, and starting at the present
            // would silently skip changes.
            [] if !target.exists() => (None, None),
            [] => return Err(failed(EMPTY)),
            bytes => {
                let (progress, keys, extra) = parse(bytes).ok_or_else(foreign)?;
                (Some((progress, keys)), extra)
            }
        };
        Ok(Self {
            path: target,
            stored,
            extra,
            held,
            #[cfg(windows)]
            _claim: claim,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the file has exactly this content.
    pub(super) fn has(
        &self,
        progress: &Progress,
        selector: &Selector,
        extra: Option<&Extra>,
    ) -> bool {
        self.extra() == extra && self.progress() == Some(progress) && !self.has_other_keys(selector)
    }

    pub(super) fn extra(&self) -> Option<&Extra> {
        self.extra.as_ref()
    }

    /// Makes a reset due for this start. The file does not change, and still has the cause if this start is killed.
    pub(super) fn require_state(&mut self) {
        if let Some((progress, _)) = &mut self.stored {
            progress.unfinished = Some(Unfinished::State);
        }
    }

    pub(super) fn progress(&self) -> Option<&Progress> {
        self.stored.as_ref().map(|(progress, _)| progress)
    }

    /// Whether the stored position belongs to other keys than these.
    pub(super) fn has_other_keys(&self, selector: &Selector) -> bool {
        let stored = self.stored.as_ref();
        stored.is_some_and(|(_, known)| *known != describe(selector))
    }

    pub(super) fn check_keys(&self, selector: &Selector) -> Result<(), Error> {
        match &self.stored {
            Some((_, known)) if !describe(selector).iter().all(|part| covers(known, part)) => {
                Err(format!(
                    "--position {} belongs to other keys ({}): name a new file to start at the present. To get its \
                     unread changes first, use --table or --prefix for those of its keys that still exist",
                    self.path.display(),
                    known.join(", ")
                )
                .into())
            }
            _ => Ok(()),
        }
    }

    /// Replaces the file. A crash leaves the old position or the new one. A full disk gives [`Error::Unavailable`].
    pub(super) fn store(
        &mut self,
        progress: Progress,
        selector: &Selector,
        extra: Option<Extra>,
    ) -> Result<(), Error> {
        let Progress {
            ref position,
            unfinished,
        } = progress;
        let (version, stamp, midway) = match extra.clone() {
            None => (None, None, None),
            Some(Extra::Stamp(stamp)) => (Some(STAMPED), Some(stamp), None),
            Some(Extra::Midway(midway)) => (Some(MIDWAY), None, Some(midway)),
        };
        let stored = Stored {
            version,
            stamp,
            midway,
            begun: match unfinished {
                Some(Unfinished::Changes(last)) => Some(last.to_string()),
                _ => None,
            },
            torn: unfinished == Some(Unfinished::State),
            bookmark: position.bookmark.to_string(),
            keys: describe(selector),
            cursor: position.proof.as_ref().map(|it| BASE64_STANDARD.encode(it)),
        };
        let replace = || -> io::Result<LockFile> {
            let mut file = NamedTempFile::new_in(directory(&self.path))?;
            file.as_file_mut()
                .write_all((serde_json::to_string(&stored)? + "\n").as_bytes())?;
            file.as_file().sync_all()?;
            let held = lock(file.as_file())?;
            let persisted = match self.held {
                // The file was missing at the start, so there was nothing to lock. Another command may have created it
                // since, and must not be overwritten.
                None if cfg!(unix) => file.persist_noclobber(&self.path),
                _ => file.persist(&self.path),
            };
            persisted.map_err(|failed| match failed.error.kind() {
                ErrorKind::AlreadyExists => io::Error::other(IN_USE),
                _ => failed.error,
            })?;
            Ok(held)
        };
        let file = sharing::retry(&self.path, replace).map_err(|error| self.explain(&error))?;
        self.held = cfg!(unix).then_some(file);
        // A power failure can undo the rename until the directory is synced. Losing the first position would skip
        // lines, and losing an `unfinished` mark could hide a due reset. Any other loss only repeats lines.
        if cfg!(unix) && (self.stored.is_none() || unfinished.is_some()) {
            File::open(directory(&self.path))
                .and_then(|directory| directory.sync_all())
                .map_err(|error| self.explain(&error))?;
        }
        self.stored = Some((progress, stored.keys));
        self.extra = extra;
        Ok(())
    }

    fn explain(&self, error: &io::Error) -> Error {
        let cause = format!("--position {}: {error}", self.path.display());
        match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
                Error::Unavailable(format!("{cause}: free some space on its disk"))
            }
            _ => Error::Failed(cause),
        }
    }
}

fn directory(path: &Path) -> &Path {
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Keeps other commands away from a position, through a file beside it.
#[cfg(windows)]
fn claim(position: &Path) -> io::Result<File> {
    let mut path = position.as_os_str().to_owned();
    path.push("-kvwatch-lock");
    sharing::claim(path.as_ref())?.ok_or_else(|| io::Error::other(IN_USE))
}

/// Only Unix replaces a file that is open, so only there does a command hold its file.
fn lock(file: &File) -> io::Result<LockFile> {
    let file = LockFile::from(file.try_clone()?);
    match cfg!(unix).then(|| file.try_lock()) {
        Some(Err(TryLockError::WouldBlock)) => Err(io::Error::other(IN_USE)),
        // Some file systems have no locks.
        _ => Ok(file),
    }
}

/// Locks the file if it exists, and reads it.
fn read(path: &Path) -> io::Result<(Option<LockFile>, Vec<u8>)> {
    let mut bytes = Vec::new();
    let file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok((None, bytes)),
        opened => opened?,
    };
    let held = lock(&file)?;
    // Another command has replaced the file between `open` and `lock`, and holds the lock on the new file.
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::nlink(&file.metadata()?) == 0 {
        return Err(io::Error::other(IN_USE));
    }
    (&file).take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok((cfg!(unix).then_some(held), bytes))
}

fn parse(bytes: &[u8]) -> Option<(Progress, Vec<Keys>, Option<Extra>)> {
    let stored: Stored = serde_json::from_slice(bytes).ok()?;
    let extra = match (stored.version, stored.stamp, stored.midway) {
        (None, None, None) => None,
        (Some(STAMPED), Some(stamp), None) => Some(Extra::Stamp(stamp)),
        (Some(MIDWAY), None, Some(midway)) => Some(Extra::Midway(midway)),
        _ => return None,
    };
    let proof = stored
        .cursor
        .as_ref()
        .map(|text| BASE64_STANDARD.decode(text));
    let proof = proof.transpose().ok()?.map(Into::into);
    let bookmark = stored.bookmark.parse().ok()?;
    let unfinished = match &stored.begun {
        Some(last) => Some(Unfinished::Changes(last.parse().ok()?)),
        None => stored.torn.then_some(Unfinished::State),
    };
    let position = Position { bookmark, proof };
    let progress = Progress {
        position,
        unfinished,
    };
    Some((progress, stored.keys, extra))
}

/// Whether one of the known parts has all keys of `part`. The escapes keep a prefix a prefix.
fn covers(known: &[Keys], part: &str) -> bool {
    let start = part.strip_prefix("prefix ").or(part.strip_prefix("key "));
    known
        .iter()
        .any(|it| match (it.strip_prefix("prefix "), start) {
            (Some(prefix), Some(start)) => start.starts_with(prefix),
            _ => it == part || it == "all",
        })
}

fn describe(selector: &Selector) -> Vec<Keys> {
    let describe = |part| match part {
        SelectorPart::Exact(key) => format!("key {}", key.escape_ascii()),
        SelectorPart::Prefix(prefix) => format!("prefix {}", prefix.escape_ascii()),
        SelectorPart::Range(start, end) => {
            format!("from {} to {}", start.escape_ascii(), end.escape_ascii())
        }
        SelectorPart::FromKey(start) => format!("from {}", start.escape_ascii()),
        _ => "all".to_owned(),
    };
    selector.parts().map(describe).collect()
}
