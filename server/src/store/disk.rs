//! The folder of a store, and its two files.
//!
//! redb and the journal reach their files through redb's [`StorageBackend`], so that the tests can
//! put a disk that fails, or a loss of power, below both.

pub(crate) mod held;
pub(crate) mod pages;
pub(crate) mod space;
pub(crate) mod staged;
pub(crate) mod untouched;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use kvwatch::LockFile;
use parking_lot::Mutex;
use redb::StorageBackend;
use redb::backends::FileBackend;
#[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
use rustix::fs::Advice;
use rustix::fs::{Stat, fstat};

use self::held::HeldFiles;

/// The file of redb.
pub(crate) const DATA: &str = "kvwatch.redb";
/// The file of the journal.
pub(crate) const JOURNAL: &str = "kvwatch.journal";
/// The copy that a defragmentation makes, until it replaces the data file.
pub(crate) const COPY: &str = "kvwatch.redb.copy";
/// The data file that `restore` makes, until it is whole.
pub(crate) const RESTORING: &str = "kvwatch.redb.part";

/// Where the files of a store are.
pub(crate) trait Disk: Send + 'static {
    /// One file.
    type File: StorageBackend
    where
        Self: Sized;

    /// Opens a file, or creates it empty.
    fn open(&self, name: &str) -> io::Result<Self::File>
    where
        Self: Sized;

    /// Drops what the system has cached of a file, except for what it has yet to write.
    fn drop_cache(&self, name: &str) -> io::Result<()>;

    /// Makes the names of created files as durable as their contents.
    fn sync_names(&self) -> io::Result<()>;

    /// Ensures that [`sync_names`](Self::sync_names) needs no free descriptor.
    fn prepare_sync(&self) -> io::Result<()> {
        Ok(())
    }

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// The length of a file in bytes, 0 if the system does not tell it.
    fn length(&self, name: &str) -> u64;

    /// The bytes that files can still take. `None` if the system does not tell.
    fn free(&self) -> Option<u64>;

    /// The files of the store that were opened. `None` if this disk does not identify files.
    fn held_files(&self) -> io::Result<Option<HeldFiles>> {
        Ok(None)
    }
}

/// A folder of the file system.
#[derive(Debug)]
pub(crate) struct Folder {
    path: PathBuf,
    /// The identities of the opened files. Their names may lead elsewhere before recovery has finished.
    opened: Mutex<BTreeMap<String, Stat>>,
    /// Opened in advance by [`prepare_sync`](Disk::prepare_sync).
    directory: OnceLock<File>,
}

impl Folder {
    /// Creates the folder if it is missing. Only the server's own user can read what it creates.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        create_folder(path)?;
        let member = match path.join("snap/db").exists() {
            true => path.to_owned(),
            false => path.join("member"),
        };
        if member.is_dir() && !path.join(DATA).exists() {
            // etcd's own names. An empty store would look like lost data.
            let db = member.join("snap/db");
            return Err(io::Error::other(format!(
                "it is the data directory of an etcd. To move its data, run `kvwatch-server restore \
                 SNAPSHOT --data NEW_DIR --bump-revision 0`. The snapshot is a file of \
                 `etcdctl snapshot save`, or {} once etcd has shut down",
                db.display()
            )));
        }
        Ok(Self::existing(path))
    }

    /// A folder that is there.
    pub(crate) fn existing(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            opened: Mutex::default(),
            directory: OnceLock::new(),
        }
    }
}

/// Creates a folder and those above it, as far as they are missing, and makes their names durable.
fn create_folder(path: &Path) -> io::Result<()> {
    let above = path.ancestors().filter(|path| !path.as_os_str().is_empty());
    let missing: Vec<&Path> = above.take_while(|path| !path.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let synced = missing.iter().copied().try_for_each(sync_name);
    if synced.is_err() {
        // A later sync may succeed without the names, so the next start has to create them again.
        for created in missing {
            drop(fs::remove_dir(created));
        }
    }
    synced
}

/// Makes the name of a file or a directory durable.
pub(crate) fn sync_name(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|path| !path.as_os_str().is_empty());
    match File::open(parent.unwrap_or(Path::new("."))) {
        Ok(parent) => parent.sync_all(),
        // Whoever may create a name there may still not read the directory.
        Err(_) => Ok(()),
    }
}

/// Whether both describe one file, under whatever names.
pub(crate) fn is_same(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// Locks a file until the result is dropped. Returns `None` if another process has locked it. Succeeds on a file
/// system without locks.
pub(crate) fn lock_alone(file: File) -> Option<LockFile> {
    let file = LockFile::from(file);
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => None,
        Ok(()) | Err(TryLockError::Error(_)) => Some(file),
    }
}

/// Refuses a directory whose restore has not finished. An empty store there would look like lost data.
pub(crate) fn require_finished_restore(folder: &Path) -> io::Result<()> {
    if folder.join(RESTORING).exists() && !folder.join(DATA).exists() {
        return Err(io::Error::other(format!(
            "a restore into it was interrupted, or still runs. Run `kvwatch-server restore` again, or \
             remove {RESTORING} to start with an empty store"
        )));
    }
    Ok(())
}

impl Disk for Folder {
    type File = FileBackend;

    fn open(&self, name: &str) -> io::Result<FileBackend> {
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create(true).truncate(false);
        let options = options.mode(0o600);
        let file = options.open(self.path.join(name))?;
        let identity = fstat(&file)?;
        self.opened.lock().insert(name.to_owned(), identity);
        Ok(FileBackend::new(file))
    }

    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    fn drop_cache(&self, name: &str) -> io::Result<()> {
        let file = File::open(self.path.join(name))?;
        Ok(rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?)
    }

    /// Other systems offer nothing for it.
    #[cfg(not(any(target_os = "linux", target_os = "android", target_os = "freebsd")))]
    fn drop_cache(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_names(&self) -> io::Result<()> {
        match self.directory.get() {
            Some(directory) => directory.sync_all(),
            None => File::open(&self.path)?.sync_all(),
        }
    }

    fn prepare_sync(&self) -> io::Result<()> {
        drop(self.directory.set(File::open(&self.path)?));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn length(&self, name: &str) -> u64 {
        fs::metadata(self.path.join(name)).map_or(0, |file| file.len())
    }

    fn free(&self) -> Option<u64> {
        let system = rustix::fs::statvfs(&self.path).ok()?;
        // A file system without blocks does not count them.
        (system.f_blocks > 0).then(|| system.f_bavail * system.f_frsize)
    }

    fn held_files(&self) -> io::Result<Option<HeldFiles>> {
        let opened = self.opened.lock();
        let identify = |name| Some((name, *opened.get(name)?));
        let files = [DATA, JOURNAL].into_iter().filter_map(identify);
        HeldFiles::new(&self.path, files.collect()).map(Some)
    }
}

/// Whether a write failed because there is no room for it. It can be repeated once there is.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_the_servers_user_can_read_a_store_and_etcds_folder_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("store");
        let folder = Folder::create(&path).unwrap();
        drop(folder.open(DATA).unwrap());
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(&path.join(DATA))), (0o700, 0o600));
        let etcds = parent.path().join("etcd");
        fs::create_dir_all(etcds.join("member")).unwrap();
        let refused = Folder::create(&etcds).unwrap_err();
        fs::create_dir_all(etcds.join("member/snap/db")).unwrap();
        assert!(Folder::create(&etcds.join("member")).is_err());
        for said in ["of an etcd", "kvwatch-server restore"] {
            assert!(refused.to_string().contains(said), "{refused}");
        }
    }

    /// Recovery can take minutes between opening the files and the first write.
    #[test]
    fn notices_files_lost_during_recovery() {
        for (name, is_replaced) in [(DATA, true), (DATA, false), (JOURNAL, true)] {
            let folder = tempfile::tempdir().unwrap();
            let disk = Folder::existing(folder.path());
            let _open = [DATA, JOURNAL].map(|name| disk.open(name).unwrap());
            disk.remove(name).unwrap();
            if is_replaced {
                fs::write(folder.path().join(name), "other").unwrap();
            }
            let files = disk.held_files().unwrap().unwrap();
            assert_eq!(files.lost(), Some(name));
        }
    }
}
