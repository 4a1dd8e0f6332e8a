//! A store's folder that is only looked at.

use std::io;
use std::path::Path;

use redb5::backends::InMemoryBackend;

use super::staged::Staged;
use super::{Disk, Folder};

/// A folder whose files stay as they are. What is written to them is read again, and forgotten at the
/// end.
#[derive(Debug)]
pub(crate) struct Untouched(Folder);

impl Untouched {
    pub(crate) fn new(path: &Path) -> Self {
        Self(Folder::existing(path))
    }
}

impl Disk for Untouched {
    type File = Staged;

    fn open(&self, name: &str) -> io::Result<Staged> {
        if self.0.length(name) == 0 {
            // To open it would create it.
            return Staged::forever(InMemoryBackend::new());
        }
        Staged::forever(self.0.open(name)?)
    }

    fn drop_cache(&self, name: &str) -> io::Result<()> {
        match self.0.length(name) {
            0 => Ok(()),
            _ => self.0.drop_cache(name),
        }
    }

    fn sync_names(&self) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn length(&self, name: &str) -> u64 {
        self.0.length(name)
    }

    fn free(&self) -> Option<u64> {
        None
    }
}
