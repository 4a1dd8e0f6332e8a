//! The data file as redb sees it.

use std::io::ErrorKind;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redb::{BackendError, StorageBackend};

/// A file that counts its written bytes, and whose pages beyond the end read as damaged.
#[derive(Debug)]
pub(crate) struct Pages<F> {
    file: F,
    written: Arc<AtomicU64>,
}

impl<F> Pages<F> {
    pub(crate) fn new(file: F, written: Arc<AtomicU64>) -> Self {
        Self { file, written }
    }
}

impl<F: StorageBackend> StorageBackend for Pages<F> {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        match self.file.read(offset, out) {
            // A damaged page number leads here. After an I/O error, redb would refuse all further work. Zeros are
            // no valid page, so they fail only this reader. The header is exempt: zeros there mean a new file.
            Err(BackendError::Io(error))
                if error.kind() == ErrorKind::UnexpectedEof && offset > 0 =>
            {
                out.fill(0);
                Ok(())
            }
            read => read,
        }
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.file.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.written.fetch_add(data.len() as u64, Ordering::Relaxed);
        self.file.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}
