//! Reading the first bytes of a database and of its `-shm`, without harm to SQLite's locks.
//!
//! On Unix, closing any descriptor of a file drops all POSIX locks of the process on that file. The process may be the
//! application, in the middle of a transaction. It therefore keeps one descriptor per file, until the file is deleted.

#[cfg(unix)]
pub(crate) use self::unix::{close_deleted, read};
#[cfg(windows)]
pub(crate) use self::windows::{close_deleted, open, read};

#[cfg(unix)]
mod unix {
    use std::collections::BTreeMap;
    use std::fs::{File, Metadata};
    use std::io::{self, ErrorKind};
    use std::mem::ManuallyDrop;
    use std::os::unix::fs::{FileExt as _, MetadataExt as _};
    use std::path::Path;
    use std::sync::Arc;

    use parking_lot::Mutex;
    use rustix::process::{Resource, getrlimit};

    /// By device and inode. An open file keeps its inode from being used again.
    static KEPT: Mutex<BTreeMap<(u64, u64), Arc<File>>> = Mutex::new(BTreeMap::new());

    /// A program may watch any number of files in turn. It keeps all but this fraction of its descriptors for itself.
    const SHARE_OF_DESCRIPTORS: u64 = 8;

    pub(crate) fn read<const N: usize>(path: &Path) -> io::Result<[u8; N]> {
        let mut header = [0; N];
        open(path)?.read_exact_at(&mut header, 0)?;
        Ok(header)
    }

    fn open(path: &Path) -> io::Result<Arc<File>> {
        let inode = |file: &Metadata| (file.dev(), file.ino());
        let found = path.metadata()?;
        if let Some(file) = KEPT.lock().get(&inode(&found)) {
            return Ok(Arc::clone(file));
        }
        close_deleted();
        let mut kept = KEPT.lock();
        // Another thread may have opened it meanwhile.
        if let Some(file) = kept.get(&inode(&found)) {
            return Ok(Arc::clone(file));
        }
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        if !found.is_file() || kept.len() as u64 >= limit / SHARE_OF_DESCRIPTORS {
            return Err(ErrorKind::Unsupported.into());
        }
        // After an error, or if a kept file has just taken this name, the descriptor must leak.
        let file = ManuallyDrop::new(File::open(path)?);
        let entry = kept.entry(inode(&file.metadata()?));
        Ok(Arc::clone(entry.or_insert_with(|| {
            Arc::new(ManuallyDrop::into_inner(file))
        })))
    }

    /// Frees the space of the files that no program can open any more.
    pub(crate) fn close_deleted() {
        let is_deleted = |file: &File| file.metadata().is_ok_and(|file| file.nlink() == 0);
        KEPT.lock().retain(|_, file| !is_deleted(file));
    }
}

/// Locks belong to a handle there, and an open handle would keep the application from deleting the file.
#[cfg(windows)]
mod windows {
    use std::fs::File;
    use std::io::{self, Read as _};
    use std::os::windows::fs::OpenOptionsExt as _;
    use std::path::Path;

    const FILE_SHARE_READ_AND_WRITE: u32 = 0b11;

    pub(crate) fn read<const N: usize>(path: &Path) -> io::Result<[u8; N]> {
        let mut header = [0; N];
        open(path)?.read_exact(&mut header)?;
        Ok(header)
    }

    /// The usual handle lets the application delete the file meanwhile, and that deletion may stay pending. Under Wine,
    /// it then removes the WAL of the next connection, with its commits. This handle makes the deletion fail instead,
    /// and SQLite repeats it.
    pub(crate) fn open(path: &Path) -> io::Result<File> {
        let mut options = File::options();
        // Windows ignores the share mode of a handle without read or write access.
        options.read(true).share_mode(FILE_SHARE_READ_AND_WRITE);
        options.open(path)
    }

    pub(crate) fn close_deleted() {}
}
