//! Reading the first bytes of a database and of its `-shm`, without harm to SQLite's locks.
//!
//! On Unix, closing any descriptor of a file drops all POSIX locks of the process on that file. The process may be the
//! application, in the middle of a transaction. It therefore keeps one descriptor per file, until the file is deleted.

use std::sync::atomic::{AtomicUsize, Ordering};

#[cfg(unix)]
pub(crate) use self::unix::{close_deleted, is_locked_by_another_process, read};
#[cfg(windows)]
pub(crate) use self::windows::{close_deleted, is_locked_by_another_process, open, read};

static SWEEPS: AtomicUsize = AtomicUsize::new(0);

/// One poller's part in closing the deleted files of the whole process.
///
/// A file may be deleted under a name that nobody polls, so a sweep checks every descriptor. The pollers share their
/// sweeps, or the cost would be quadratic.
#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    seen: usize,
}

impl Sweeper {
    /// Closes the deleted files, unless another sweeper has done so since the last call.
    pub(crate) fn sweep(&mut self) {
        if self.take_turn(&SWEEPS) {
            close_deleted();
        }
    }

    fn take_turn(&mut self, sweeps: &AtomicUsize) -> bool {
        let next = self.seen.wrapping_add(1);
        let turn = sweeps.compare_exchange(self.seen, next, Ordering::Relaxed, Ordering::Relaxed);
        self.seen = turn.err().unwrap_or(next);
        turn.is_ok()
    }
}

impl Drop for Sweeper {
    fn drop(&mut self) {
        close_deleted();
    }
}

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
    use rustix::process::{Flock, FlockType, Resource, fcntl_getlk, getrlimit};

    /// By device and inode. An open file keeps its inode from being used again.
    static KEPT: Mutex<BTreeMap<(u64, u64), Arc<File>>> = Mutex::new(BTreeMap::new());

    /// A program may watch any number of files in turn. It keeps all but this fraction of its descriptors for itself.
    const SHARE_OF_DESCRIPTORS: u64 = 8;

    pub(crate) fn read<const N: usize>(path: &Path) -> io::Result<[u8; N]> {
        let mut header = [0; N];
        open(path)?.read_exact_at(&mut header, 0)?;
        Ok(header)
    }

    /// Tests the lock on one byte without taking it. `false` if the system does not tell.
    pub(crate) fn is_locked_by_another_process(path: &Path, offset: u64) -> bool {
        let lock = Flock {
            start: offset,
            length: 1,
            ..FlockType::WriteLock.into()
        };
        open(path).is_ok_and(|file| matches!(fcntl_getlk(&*file, &lock), Ok(Some(_))))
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
        // A process that reads very many files must not run out of descriptors. Beyond its share, a file's counters stay
        // unread, so the driver repeats its reads, as for a `-wal` without `-shm`.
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

    /// Windows cannot test a lock without taking it.
    pub(crate) fn is_locked_by_another_process(_: &Path, _: u64) -> bool {
        false
    }

    pub(crate) fn close_deleted() {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pollers_share_one_sweep_per_round() {
        let sweeps = AtomicUsize::new(0);
        let mut sweepers: [Sweeper; 100] = std::array::from_fn(|_| Sweeper::default());
        for stopped in [0, 0, 1, 1, 99, 99] {
            let running = sweepers[stopped..].iter_mut();
            let turns = running.map(|sweeper| usize::from(sweeper.take_turn(&sweeps)));
            assert_eq!(turns.sum::<usize>(), 1);
        }
    }
}
