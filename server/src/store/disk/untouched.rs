//! A store's folder that is only looked at.

use std::io;
use std::path::Path;

use redb::backends::InMemoryBackend;

use super::held::HeldFiles;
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

    fn held_files(&self) -> io::Result<Option<HeldFiles>> {
        self.0.held_files()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::ops::Bound;

    use redb::StorageBackend;

    use super::*;
    use crate::store::disk::DATA;

    /// A server that is stopping changes the length until it unlocks the file.
    #[test]
    fn reads_a_synced_file_as_locked() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(DATA);
        fs::write(&path, "short").unwrap();
        let file = Untouched::new(folder.path()).open(DATA).unwrap();
        file.sync_data().unwrap();
        fs::write(&path, "longer").unwrap();
        let is_locked = file.try_lock_range(Bound::Unbounded, Bound::Unbounded);
        assert!(is_locked.unwrap());
        assert_eq!(file.len().unwrap(), 6);
    }

    /// A server that defragments unlocks the old file, which then falls behind the journal.
    #[test]
    fn notices_a_replaced_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(DATA);
        fs::write(&path, "old").unwrap();
        let disk = Untouched::new(folder.path());
        let _file = disk.open(DATA).unwrap();
        let lost = || disk.held_files().unwrap().and_then(|files| files.lost());
        assert_eq!(lost(), None);
        fs::remove_file(&path).unwrap();
        fs::write(&path, "new").unwrap();
        assert_eq!(lost(), Some(DATA));
    }
}
