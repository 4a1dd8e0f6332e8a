//! The directory `app.db.lock`, with which some programs lock a database: SQLite's `unix-dotfile`, node-sqlite3-wasm.
//!
//! SQLite's default locks do not see it, so a connection that may write takes such a program's live journal for that
//! of a killed one, and rolls it back. To rule that out, this crate holds the directory itself while it has such a
//! connection. Its directory has no write permission and an `flock`, so that one left by a kill can be taken over.

use std::fs;
use std::path::{Path, PathBuf};
use std::{io, iter};

use kvwatch::LockFile;
use parking_lot::Mutex;
use rusqlite::ffi;

/// The symbolic links through which this process has opened databases, each with its target.
///
/// node-sqlite3-wasm keeps its directory beside the link, but a connection knows only the target.
static LINKS: Mutex<Vec<(PathBuf, PathBuf)>> = Mutex::new(Vec::new());

/// Notes the path under which a database was opened.
pub(crate) fn note_name(given: &Path, database: &Path) {
    if given.is_symlink()
        && let Ok(link) = std::path::absolute(given)
    {
        let mut links = LINKS.lock();
        links.retain(|(known, _)| *known != link);
        links.push((link, database.to_owned()));
    }
}

/// The directories that may lock a database. The first is beside the file itself.
fn paths_of(database: &Path) -> Vec<PathBuf> {
    let links = LINKS.lock();
    let links = links.iter().filter(|(_, target)| target == database);
    let names = iter::once(database).chain(links.map(|(link, _)| link.as_path()));
    names.map(|it| it.with_added_extension("lock")).collect()
}

/// An error as SQLite would report it.
pub(crate) fn failure(code: i32, text: &str) -> rusqlite::Error {
    rusqlite::Error::SqliteFailure(ffi::Error::new(code), Some(text.to_owned()))
}

/// Fails with `SQLITE_BUSY` while another program holds the directory.
pub(crate) fn check(database: &Path) -> rusqlite::Result<()> {
    // Only a writable directory belongs to another program. Ours has no write permission, and a plain file is no such lock.
    // A directory that has this name for another purpose looks the same as a lock, so it makes us wait too.
    let is_held = |path: &PathBuf| {
        fs::metadata(path).is_ok_and(|it| it.is_dir() && !it.permissions().readonly())
    };
    let Some(path) = paths_of(database).into_iter().find(is_held) else {
        return Ok(());
    };
    let remedy = "if that program was killed, remove the directory";
    let text = format!(
        "database is locked by a program that holds the directory {} ({remedy})",
        path.display()
    );
    Err(failure(ffi::SQLITE_BUSY, &text))
}

/// Keeps programs that lock by directory out until it is dropped.
pub(super) struct DotLock {
    path: PathBuf,
    flock: LockFile,
}

impl DotLock {
    /// Fails with `SQLITE_BUSY` while anybody holds a directory. Takes none where a plain file has its name, which
    /// keeps those programs out as well, and on systems other than Unix.
    pub(super) fn take(database: &Path) -> rusqlite::Result<Vec<Self>> {
        check(database)?;
        let mut locks: Vec<Self> = Vec::new();
        for (nth, path) in paths_of(database).iter().enumerate() {
            // Two spellings of one link name the same directory.
            let is_own =
                |lock: &Self| fs::canonicalize(&lock.path).ok() == fs::canonicalize(path).ok();
            if locks.iter().any(is_own) || nth > 0 && !path.parent().is_some_and(Path::exists) {
                continue;
            }
            match Self::claim(path) {
                Ok(lock) => locks.extend(lock),
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::NotFound
                    ) =>
                {
                    return Err(failure(ffi::SQLITE_BUSY, "database is locked"));
                }
                // A link may be in a directory that is not writable.
                Err(_) if nth > 0 => {}
                Err(error) => {
                    return Err(failure(
                        ffi::SQLITE_CANTOPEN,
                        &format!("{}: {error}", path.display()),
                    ));
                }
            }
        }
        Ok(locks)
    }

    #[cfg(unix)]
    fn claim(path: &Path) -> io::Result<Option<Self>> {
        use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};

        let is_new = match fs::DirBuilder::new().mode(0o555).create(path) {
            Ok(()) => true,
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            // An application may use this name for a plain lock file. Nobody can create the directory then, so no lock is needed.
            Err(_) if !fs::symlink_metadata(path)?.is_dir() => return Ok(None),
            // The directory exists. If it is read-only and its `flock` is free, a killed kvwatch has left it, so take it over.
            Err(_) => false,
        };
        let directory = LockFile::from(fs::File::open(path)?);
        directory.try_lock()?;
        let found = directory.metadata()?;
        // Its last holder may have removed it since it was opened. Some file systems ignore the mode.
        if found.ino() != fs::metadata(path)?.ino() || !is_new && !found.permissions().readonly() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Some(Self {
            path: path.to_owned(),
            flock: directory,
        }))
    }

    /// Takes no directory, because recognizing a leftover one relies on Unix modes and `flock`. [`check`] still applies.
    #[cfg(not(unix))]
    fn claim(_: &Path) -> io::Result<Option<Self>> {
        Ok(None)
    }
}

impl Drop for DotLock {
    fn drop(&mut self) {
        if self.flock.is_owned() {
            _ = fs::remove_dir(&self.path);
        }
    }
}
