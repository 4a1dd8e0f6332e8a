//! The directory that a snapshot is restored into.
//!
//! The data file has the name [`RESTORING`] until it is whole and on disk. No server starts while there is only
//! that name, so it is created before the snapshot is read, and outlives a kill.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use kvwatch::LockFile;
use redb::StorageBackend;
use redb::backends::FileBackend;

use crate::store::disk::{DATA, Disk, Folder, JOURNAL, RESTORING, is_same, lock_alone};

/// A directory that this process restores into. Dropping it before [`finish`](Self::finish) leaves the directory
/// as it was found.
pub(super) struct Site<'s> {
    path: &'s Path,
    disk: Folder,
    is_new: bool,
    /// An earlier restore was killed here.
    was_marked: bool,
    _lock: LockFile,
}

impl<'s> Site<'s> {
    /// Creates the directory if it is missing, and returns its empty data file.
    ///
    /// # Errors
    /// If it has a store, if another restore uses it, or if that file is the `snapshot` itself.
    pub(super) fn claim(path: &'s Path, snapshot: &Path) -> io::Result<(Self, FileBackend)> {
        let is_new = !path.exists();
        let disk = Folder::create(path)?;
        let Some(lock) = lock_alone(File::open(path)?) else {
            return Err(io::Error::other("another restore is writing to it"));
        };
        require_no_store(path)?;
        if let (Ok(input), Ok(output)) = (snapshot.metadata(), path.join(RESTORING).metadata())
            && is_same(&input, &output)
        {
            let taken = format!("a restore overwrites {RESTORING}: move the snapshot");
            return Err(io::Error::other(taken));
        }
        let site = Self {
            path,
            disk,
            is_new,
            was_marked: path.join(RESTORING).exists(),
            _lock: lock,
        };
        let file = site.disk.open(RESTORING)?;
        file.set_len(0)?;
        site.disk.sync_names()?;
        Ok((site, file))
    }

    /// Makes the data file durable, and gives it its name.
    pub(super) fn finish(self) -> io::Result<()> {
        let restoring = self.path.join(RESTORING);
        File::open(&restoring)?.sync_all()?;
        // A server may have started in the same instant as this process.
        require_no_store(self.path)?;
        fs::rename(restoring, self.path.join(DATA))?;
        self.disk.sync_names()
    }
}

/// After [`finish`](Site::finish), there is no such file and the directory is not empty.
impl Drop for Site<'_> {
    fn drop(&mut self) {
        if !self.was_marked {
            drop(self.disk.remove(RESTORING));
        }
        if self.is_new {
            drop(fs::remove_dir(self.path));
        }
    }
}

fn require_no_store(path: &Path) -> io::Result<()> {
    if [DATA, JOURNAL].iter().any(|name| path.join(name).exists()) {
        let taken = "it has a store already: name another directory";
        return Err(io::Error::other(taken));
    }
    Ok(())
}
