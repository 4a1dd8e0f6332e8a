//! The files that an open store writes to.
//!
//! An open file outlives its name. Writes to one that was deleted or replaced succeed, and are lost.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, Stat, stat, statat};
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
        self.first_missing(|name| statat(&self.directory, name, AtFlags::empty()))
    }

    /// Whether this path still leads to all files. It opens nothing, so it also works without a free descriptor.
    pub(crate) fn are_in(&self, folder: &Path) -> bool {
        self.first_missing(|name| stat(folder.join(name))).is_none()
    }

    fn first_missing(&self, find: impl Fn(&str) -> Result<Stat, Errno>) -> Option<&'static str> {
        self.files.iter().find_map(|(name, held)| {
            let is_missing = match find(name) {
                Ok(found) => (found.st_dev, found.st_ino) != (held.st_dev, held.st_ino),
                Err(error) => matches!(error, Errno::NOENT | Errno::NOTDIR),
            };
            is_missing.then_some(*name)
        })
    }
}
