//! The directory `app.db.lock`, with which some programs lock a database: SQLite's `unix-dotfile`, node-sqlite3-wasm.
//!
//! SQLite's default locks do not see it, so a connection that may write takes such a program's live journal for that
//! of a killed one, and rolls it back. To rule that out, this crate holds the directory itself while it has such a
//! connection. Its directory has no write permission and an `flock`, so that one left by a kill can be taken over.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rusqlite::ffi;

fn path_of(database: &Path) -> PathBuf {
    database.with_added_extension("lock")
}

/// An error as SQLite would report it.
pub(crate) fn failure(code: i32, text: &str) -> rusqlite::Error {
    rusqlite::Error::SqliteFailure(ffi::Error::new(code), Some(text.to_owned()))
}

/// Fails with `SQLITE_BUSY` while another program holds the directory.
pub(crate) fn check(database: &Path) -> rusqlite::Result<()> {
    let path = path_of(database);
    if !fs::metadata(&path).is_ok_and(|it| it.is_dir() && !it.permissions().readonly()) {
        return Ok(());
    }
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
    _flock: File,
}

impl DotLock {
    /// Fails with `SQLITE_BUSY` while anybody holds the directory. `None` if a plain file has its name, which keeps
    /// those programs out as well, and on systems other than Unix.
    pub(super) fn take(database: &Path) -> rusqlite::Result<Option<Self>> {
        check(database)?;
        let path = path_of(database);
        Self::claim(&path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::NotFound => {
                failure(ffi::SQLITE_BUSY, "database is locked")
            }
            _ => failure(
                ffi::SQLITE_CANTOPEN,
                &format!("{}: {error}", path.display()),
            ),
        })
    }

    #[cfg(unix)]
    fn claim(path: &Path) -> io::Result<Option<Self>> {
        use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};

        let is_new = match fs::DirBuilder::new().mode(0o555).create(path) {
            Ok(()) => true,
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            Err(_) if !fs::symlink_metadata(path)?.is_dir() => return Ok(None),
            Err(_) => false,
        };
        let directory = File::open(path)?;
        directory.try_lock()?;
        let found = directory.metadata()?;
        // Its last holder may have removed it since it was opened. Some file systems ignore the mode.
        if found.ino() != fs::metadata(path)?.ino() || !is_new && !found.permissions().readonly() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Some(Self {
            path: path.to_owned(),
            _flock: directory,
        }))
    }

    #[cfg(not(unix))]
    fn claim(_: &Path) -> io::Result<Option<Self>> {
        Ok(None)
    }
}

impl Drop for DotLock {
    fn drop(&mut self) {
        _ = fs::remove_dir(&self.path);
    }
}
