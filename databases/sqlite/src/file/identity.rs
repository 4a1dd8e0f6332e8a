//! What the file system tells about a database: whether it was replaced, or written.
//!
//! On Unix, all of it comes from `stat`: closing a descriptor of the file would drop the POSIX locks of the whole process.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rusqlite::{Connection, ffi};

use crate::error::Error;
use crate::file::dot_lock;
use crate::file::paths::{beside, location};

/// What tells a file from another one that took its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity(u64, u64);

impl Identity {
    /// `None` if the file is gone, or if the system does not tell.
    #[cfg(unix)]
    pub(crate) fn of(path: &Path) -> Option<Self> {
        use std::os::unix::fs::MetadataExt as _;

        let file = fs::metadata(path).ok()?;
        Some(Self(file.dev(), file.ino()))
    }

    /// `None`: there, an open database cannot be replaced.
    #[cfg(not(unix))]
    pub(crate) fn of(_: &Path) -> Option<Self> {
        None
    }
}

/// Where a database is, and which file was there when it was opened.
#[derive(Debug)]
pub(crate) struct Place {
    /// The [`location`], and the path that the program gave: a link in it may be changed.
    paths: [PathBuf; 2],
    files: [Option<Identity>; 2],
}

impl Place {
    pub(crate) fn of(connection: &Connection, given: &Path) -> Self {
        let given = std::path::absolute(given).unwrap_or_else(|_| given.to_owned());
        let paths = [location(connection).unwrap_or(&given).to_owned(), given];
        let files = paths.each_ref().map(|path| Identity::of(path));
        Self { paths, files }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.paths[0]
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.files != self.paths.each_ref().map(|path| Identity::of(path))
    }
}

/// The length of a file, and the time of its last write.
pub(crate) type Written = (u64, Option<SystemTime>);

pub(crate) fn written(path: &Path) -> std::io::Result<Written> {
    fs::metadata(path).map(|it| (it.len(), it.modified().ok()))
}

/// `None` if there is no WAL.
#[cfg(not(windows))]
fn wal_written(wal: &Path) -> Option<Written> {
    written(wal).ok()
}

/// `None` if there is no WAL.
#[cfg(windows)]
fn wal_written(wal: &Path) -> Option<Written> {
    // Reading a file's time opens it there.
    match crate::file::headers::open(wal).and_then(|file| file.metadata()) {
        Ok(found) => Some((found.len(), found.modified().ok())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        // The WAL may have commits, so a read must not skip it.
        Err(_) => Some((0, None)),
    }
}

/// The sizes and times of a database and its WAL. A [`Version`](super::version::Version) adds the counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// Without symbolic links, as SQLite keeps the WAL beside their target.
    pub(crate) path: PathBuf,
    identity: Option<Identity>,
    database: Written,
    wal: Option<Written>,
}

impl Stamp {
    pub(crate) fn of(path: &Path) -> Result<Self, Error> {
        let stamp = fs::canonicalize(path).and_then(|path| {
            Ok(Self {
                // The WAL comes first, because a checkpoint writes the database before it removes the WAL.
                wal: wal_written(&beside(&path, "-wal")),
                identity: Identity::of(&path),
                database: written(&path)?,
                path,
            })
        });
        stamp.map_err(|source| {
            let path = path.to_owned();
            Error::File { path, source }
        })
    }

    pub(crate) fn has_wal(&self) -> bool {
        self.wal.is_some()
    }

    pub(crate) fn is_wal_empty(&self) -> bool {
        self.wal.is_none_or(|(length, _)| length == 0)
    }

    /// Whether the two differ at most in their WAL.
    pub(crate) fn has_database_of(&self, other: &Self) -> bool {
        self.path == other.path
            && self.identity == other.identity
            && self.database == other.database
    }

    /// When either file was last written.
    pub(crate) fn last_write(&self) -> Option<SystemTime> {
        let (_, database) = self.database;
        let (_, wal) = self.wal.unwrap_or(self.database);
        Some(database?.max(wal?))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.database.0 == 0
    }

    /// Fails with `SQLITE_BUSY` if the files have changed, or a program that locks by directory may be changing them.
    pub(crate) fn check_unchanged(&self) -> rusqlite::Result<()> {
        dot_lock::check(&self.path)?;
        match Self::of(&self.path) {
            Ok(now) if now == *self => Ok(()),
            _ => Err(dot_lock::failure(
                ffi::SQLITE_BUSY,
                "database is locked: it changed during a read",
            )),
        }
    }
}
