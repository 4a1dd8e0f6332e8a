//! Opening the two files of a store.
//!
//! ```text
//!   sync, drop the cache ─▶ redb, its writes held back ─▶ is the format known? ─▶ names synced ─▶ write
//! ```
//!
//! A sync that fails leaves pages in the system's cache that the disk does not have, and later syncs
//! succeed without them. So nothing is read before the cache is dropped: what is missing on the disk
//! then shows, and the journal has it.

use std::io;
use std::ops::Bound;
use std::path::Path;

use kvwatch_etcd::StoreError;
use redb::StorageBackend;

use super::known_format::require_known_format;
use crate::error::catch;
use crate::store::data_file::DataFile;
use crate::store::disk::staged::Staged;
use crate::store::disk::{DATA, Disk, JOURNAL};
use crate::store::journal::Label;
use crate::store::open_error::OpenError;

/// Where the writes to an opened data file go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writes {
    Direct,
    /// They stay in memory until the first checkpoint, because the disk is full.
    Staged,
}

/// Opens the data file and the journal, or creates them. `folder` is for messages.
///
/// # Errors
/// If a file cannot be used, is damaged, or has an unknown format. Then nothing was written.
pub(crate) fn open_files<D: Disk>(
    disk: &D,
    folder: &Path,
    verify: bool,
    writes: Writes,
) -> Result<(DataFile, Staged), OpenError> {
    let (data, journal) = (folder.join(DATA), folder.join(JOURNAL));
    let of_data = |error| OpenError::of(&data, error);
    let of_journal = |error| OpenError::of(&journal, error);

    let data_file = open_stored(disk, DATA).map_err(of_data)?;
    if disk.length(JOURNAL) == 0 {
        empty_if_unfinished(&data_file).map_err(of_data)?;
    } else if is_empty(&data_file) {
        let missing = "it is missing or empty, but the store has a journal";
        return Err(OpenError::of(&data, StoreError::damaged(missing)));
    }
    let staged = Staged::new(data_file).map_err(of_data)?;
    let database = catch(|| DataFile::open(staged.clone(), verify));
    let mut database = database.map_err(|error| OpenError::of(&data, error))?;
    require_same_file(disk).map_err(of_data)?;
    let journal_file = open_stored(disk, JOURNAL).map_err(of_journal)?;
    let journal_file = Staged::new(journal_file).map_err(of_journal)?;
    lock_journal(&journal_file).map_err(of_journal)?;
    let label = Label::read(&journal_file).map_err(of_journal)?;
    require_known_format(&database, label, folder)?;
    sync_names(disk).map_err(|error| OpenError::of(folder, error))?;
    staged.release().map_err(of_data)?;
    journal_file.release().map_err(of_journal)?;
    if writes == Writes::Staged {
        database.stage_writes(staged).map_err(of_data)?;
    }
    Ok((database, journal_file))
}

/// Opens a file so that it reads as the disk has it.
fn open_stored<D: Disk>(disk: &D, name: &str) -> io::Result<D::File> {
    let file = disk.open(name)?;
    if let Err(error) = file.sync_data() {
        // The system may report now what failed long ago. Whatever it could not write is either dropped
        // below, or still to be written and part of the next sync.
        tracing::warn!(file = name, %error, "a sync failed: reading what the disk has");
        drop(file.sync_data());
    }
    disk.drop_cache(name)?;
    Ok(file)
}

/// Requires that the data file, which redb has locked by now, still has its name.
///
/// A server that defragments the store unlocks the old file, whose lock then keeps nobody from the journal.
fn require_same_file(disk: &impl Disk) -> io::Result<()> {
    match disk.held_files()?.and_then(|files| files.lost()) {
        None => Ok(()),
        Some(_) => Err(io::Error::other(
            "it was deleted or replaced while it was opened: check whether another server uses the store",
        )),
    }
}

/// Locks the journal, if its file system has locks. Through a link, two data files can have the same journal.
fn lock_journal(file: &impl StorageBackend) -> io::Result<()> {
    match file.try_lock_range(Bound::Unbounded, Bound::Unbounded) {
        Ok(false) => Err(io::Error::other(
            "another server uses it: stop that server, or give each store a journal that is not a link",
        )),
        Ok(true) | Err(_) => Ok(()),
    }
}

/// Makes the names of both files durable.
fn sync_names(disk: &impl Disk) -> io::Result<()> {
    disk.sync_names().inspect_err(|_| {
        // A later sync may succeed without the names, so the next start has to create them again.
        for name in [DATA, JOURNAL] {
            if disk.length(name) == 0 {
                drop(disk.remove(name));
            }
        }
    })
}

/// Whether a file was just created. One that does not tell its length is not empty.
fn is_empty(file: &impl StorageBackend) -> bool {
    file.len().is_ok_and(|length| length == 0)
}

/// Empties a data file that redb was creating when the server stopped. Otherwise redb would refuse it.
fn empty_if_unfinished(file: &impl StorageBackend) -> io::Result<()> {
    if let Ok(false) = file.try_lock_range(Bound::Unbounded, Bound::Unbounded) {
        // Another server has the file, as redb will notice.
        return Ok(());
    }
    let emptied = is_unfinished(file).and_then(|is_unfinished| {
        if is_unfinished {
            tracing::warn!(
                "the data file is unfinished and the journal is empty: the store begins anew"
            );
            file.set_len(0)?;
        }
        Ok(())
    });
    // A file system without locks has nothing to unlock.
    drop(file.unlock_range(Bound::Unbounded, Bound::Unbounded));
    emptied
}

/// Whether a file has no more than the start of redb's header: its first bytes are written last.
fn is_unfinished(file: &impl StorageBackend) -> io::Result<bool> {
    const MAGIC_NUMBER: usize = 9;
    const HEADER: usize = 512;
    const LONGEST: u64 = 1024 * 1024;
    let length = file.len()?;
    if length == 0 || length > LONGEST {
        return Ok(false);
    }
    let mut content = vec![0; length as usize];
    file.read(0, &mut content)?;
    let mut unwritten = content
        .iter()
        .take(MAGIC_NUMBER)
        .chain(content.iter().skip(HEADER));
    Ok(unwritten.all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use kvwatch_etcd::Store as _;
    use redb::backends::FileBackend;

    use super::*;
    use crate::store::disk::Folder;
    use crate::store::disk::held::HeldFiles;
    use crate::store::faults::put;
    use crate::store::{Store, StoreOptions};

    /// The directory of a running store, which is defragmented just after its data file is opened.
    struct Defragmented(Folder, Store);

    impl Disk for Defragmented {
        type File = FileBackend;

        fn open(&self, name: &str) -> io::Result<FileBackend> {
            let file = self.0.open(name)?;
            if name == DATA {
                let runtime = tokio::runtime::Runtime::new()?;
                runtime.block_on(self.1.defragment()).unwrap();
                assert!(runtime.block_on(self.1.write(put("key", "v"))).is_ok());
            }
            Ok(file)
        }

        fn drop_cache(&self, name: &str) -> io::Result<()> {
            self.0.drop_cache(name)
        }

        fn sync_names(&self) -> io::Result<()> {
            self.0.sync_names()
        }

        fn remove(&self, name: &str) -> io::Result<()> {
            self.0.remove(name)
        }

        fn length(&self, name: &str) -> u64 {
            self.0.length(name)
        }

        fn free(&self) -> Option<u64> {
            self.0.free()
        }

        fn held_files(&self) -> io::Result<Option<HeldFiles>> {
            self.0.held_files()
        }
    }

    #[test]
    fn a_second_server_is_refused_during_a_defragmentation() {
        let folder = tempfile::tempdir().unwrap();
        let running = Store::open(folder.path(), &StoreOptions::default()).unwrap();
        let disk = Defragmented(Folder::existing(folder.path()), running);
        let refused = open_files(&disk, folder.path(), true, Writes::Direct)
            .err()
            .unwrap();
        assert!(refused.to_string().contains("another server"), "{refused}");
    }

    /// As after `cp -a` of a directory whose journal is a symbolic link to another disk.
    #[test]
    fn a_second_server_is_refused_on_a_shared_journal() {
        let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (first, second) = (first.path(), second.path());
        let open = |folder| Store::open(folder, &StoreOptions::default());
        drop(open(first).unwrap());
        std::fs::copy(first.join(DATA), second.join(DATA)).unwrap();
        std::os::unix::fs::symlink(first.join(JOURNAL), second.join(JOURNAL)).unwrap();
        let running = open(first).unwrap();
        let refused = open(second).unwrap_err();
        assert!(refused.to_string().contains("another server"), "{refused}");
        running.stop().unwrap();
        open(second).unwrap();
    }
}
