//! The files that an open store writes to.
//!
//! An open file outlives its name. Writes to one that was deleted or replaced succeed, and are lost.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, Stat, statat};
use rustix::io::Errno;

/// The identities of the files in a directory.
#[derive(Debug)]
pub(crate) struct HeldFiles {
    /// Follows the directory if it is renamed, which loses nothing.
    directory: File,
    files: Vec<(&'static str, Stat)>,
}

impl HeldFiles {
    /// Expects these files in `folder`.
    pub(super) fn new(folder: &Path, files: Vec<(&'static str, Stat)>) -> io::Result<Self> {
        let directory = File::open(folder)?;
        Ok(Self { directory, files })
    }

    /// Notes that the store itself has replaced a file.
    pub(crate) fn follow(&mut self, replaced: &str) -> io::Result<()> {
        if let Some((_, held)) = self.files.iter_mut().find(|(name, _)| *name == replaced) {
            *held = statat(&self.directory, replaced, AtFlags::empty())?;
        }
        Ok(())
    }

    /// The first name whose file was deleted or replaced.
    pub(crate) fn lost(&self) -> Option<&'static str> {
        self.missing_from(&self.directory).next()
    }

    /// Whether this path still leads to all files.
    pub(crate) fn are_in(&self, folder: &Path) -> bool {
        File::open(folder).is_ok_and(|folder| self.missing_from(&folder).next().is_none())
    }

    fn missing_from(&self, directory: &File) -> impl Iterator<Item = &'static str> {
        self.files.iter().filter_map(move |(name, held)| {
            let is_missing = match statat(directory, *name, AtFlags::empty()) {
                Ok(found) => (found.st_dev, found.st_ino) != (held.st_dev, held.st_ino),
                Err(error) => error == Errno::NOENT,
            };
            is_missing.then_some(*name)
        })
    }
}
