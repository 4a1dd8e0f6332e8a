//! A file whose writes stay in memory until they are released.
//!
//! redb writes to a file as soon as it opens it. Through this it opens a file that may turn out to have
//! an unknown format, that is only to be looked at, or whose disk is full.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::Bound;
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use redb::{BackendError, StorageBackend};

const PAGE: u64 = 4096;

/// The changes to a file, in memory.
struct Changes {
    /// The changed pages, by their positions.
    pages: BTreeMap<u64, Vec<u8>>,
    length: u64,
    /// The bytes of the file that were never cut off.
    kept: u64,
}

impl Changes {
    fn none(file: &dyn StorageBackend) -> Result<Self, BackendError> {
        let length = file.len()?;
        Ok(Self {
            pages: BTreeMap::new(),
            length,
            kept: length,
        })
    }

    fn read(
        &self,
        file: &dyn StorageBackend,
        offset: u64,
        out: &mut [u8],
    ) -> Result<(), BackendError> {
        let end = offset + out.len() as u64;
        if end > self.length {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let unchanged = self.kept.saturating_sub(offset).min(out.len() as u64);
        let (from_file, zeros) = out.split_at_mut(unchanged as usize);
        if !from_file.is_empty() {
            file.read(offset, from_file)?;
        }
        zeros.fill(0);
        for (&page, content) in self.pages.range(offset / PAGE * PAGE..end) {
            let (from, to) = (page.max(offset), (page + PAGE).min(end));
            let changed = &content[(from - page) as usize..(to - page) as usize];
            out[(from - offset) as usize..(to - offset) as usize].copy_from_slice(changed);
        }
        Ok(())
    }

    fn write(
        &mut self,
        file: &dyn StorageBackend,
        offset: u64,
        data: &[u8],
    ) -> Result<(), BackendError> {
        let end = offset + data.len() as u64;
        self.length = self.length.max(end);
        for page in (offset / PAGE * PAGE..end).step_by(PAGE as usize) {
            if !self.pages.contains_key(&page) {
                let mut content = vec![0; PAGE as usize];
                let used = self.length.min(page + PAGE) - page;
                self.read(file, page, &mut content[..used as usize])?;
                self.pages.insert(page, content);
            }
            let (from, to) = (page.max(offset), (page + PAGE).min(end));
            let written = &data[(from - offset) as usize..(to - offset) as usize];
            if let Some(content) = self.pages.get_mut(&page) {
                content[(from - page) as usize..(to - page) as usize].copy_from_slice(written);
            }
        }
        Ok(())
    }

    fn set_length(&mut self, length: u64) {
        self.length = length;
        self.kept = self.kept.min(length);
        drop(self.pages.split_off(&length.next_multiple_of(PAGE)));
        let last = length / PAGE * PAGE;
        if let Some(content) = self.pages.get_mut(&last) {
            content[(length - last) as usize..].fill(0);
        }
    }
}

/// What happens to a file until its writes are released.
struct Staging {
    changes: Changes,
    /// Whether the file was written or cut.
    is_changed: bool,
    /// What to repeat on the file, in order. `None` if that never happens.
    accesses: Option<Vec<Access>>,
}

enum Access {
    Write(u64, Vec<u8>),
    SetLength(u64),
    Sync,
}

impl Staging {
    fn new(file: &dyn StorageBackend, accesses: Option<Vec<Access>>) -> io::Result<Self> {
        Ok(Self {
            changes: Changes::none(file)?,
            is_changed: false,
            accesses,
        })
    }

    fn note(&mut self, access: impl FnOnce() -> Access) {
        if let Some(accesses) = &mut self.accesses {
            accesses.push(access());
        }
    }
}

/// A file that keeps its writes in memory until they are [released](Self::release). Clones are the
/// same file, and dropping the last one unlocks it.
#[derive(Clone)]
pub(crate) struct Staged(Arc<StagedFile>);

struct StagedFile {
    file: Box<dyn StorageBackend>,
    /// Spares readers the lock.
    is_released: AtomicBool,
    /// `None` once the writes are released.
    staging: Mutex<Option<Staging>>,
    /// The process that opened the file.
    owner: u32,
}

/// Does for a backend of redb what `kvwatch::LockFile` does for a plain file.
impl Drop for StagedFile {
    fn drop(&mut self) {
        if self.owner == process::id() {
            drop(self.file.close());
        }
    }
}

impl Staged {
    pub(crate) fn new(file: impl StorageBackend) -> io::Result<Self> {
        Self::with_accesses(file, Some(Vec::new()))
    }

    /// A file that is never written.
    pub(crate) fn forever(file: impl StorageBackend) -> io::Result<Self> {
        Self::with_accesses(file, None)
    }

    fn with_accesses(file: impl StorageBackend, accesses: Option<Vec<Access>>) -> io::Result<Self> {
        let staging = Staging::new(&file, accesses)?;
        Ok(Self(Arc::new(StagedFile {
            file: Box::new(file),
            is_released: AtomicBool::new(false),
            staging: Mutex::new(Some(staging)),
            owner: process::id(),
        })))
    }

    /// Writes and syncs what was held back, in its order: an interruption leaves what it would have left
    /// without staging. From now on writes go to the file.
    ///
    /// # Errors
    /// If the file cannot be written. It must be opened again then.
    pub(crate) fn release(&self) -> io::Result<()> {
        let mut staging = self.0.staging.lock();
        let accesses = staging.as_mut().and_then(|staging| staging.accesses.take());
        for access in accesses.into_iter().flatten() {
            match access {
                Access::Write(offset, data) => self.0.file.write(offset, &data)?,
                Access::SetLength(length) => self.0.file.set_len(length)?,
                Access::Sync => self.0.file.sync_data()?,
            }
        }
        *staging = None;
        self.0.is_released.store(true, Ordering::Release);
        Ok(())
    }

    /// Holds writes back again after a release. Nobody may use the file meanwhile.
    pub(crate) fn stage_again(&self) -> io::Result<()> {
        *self.0.staging.lock() = Some(Staging::new(&*self.0.file, Some(Vec::new()))?);
        self.0.is_released.store(false, Ordering::Release);
        Ok(())
    }

    /// The bytes of the pages that wait for a release.
    pub(crate) fn bytes(&self) -> u64 {
        self.staging()
            .map_or(0, |staging| PAGE * staging.changes.pages.len() as u64)
    }

    /// `None` once the writes are released.
    fn staging(&self) -> Option<MappedMutexGuard<'_, Staging>> {
        if self.0.is_released.load(Ordering::Acquire) {
            return None;
        }
        MutexGuard::try_map(self.0.staging.lock(), Option::as_mut).ok()
    }
}

impl fmt::Debug for Staged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Staged").field(&self.0.file).finish()
    }
}

impl StorageBackend for Staged {
    fn len(&self) -> Result<u64, BackendError> {
        match self.staging() {
            Some(staging) => Ok(staging.changes.length),
            None => self.0.file.len(),
        }
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        match self.staging() {
            Some(staging) => staging.changes.read(&*self.0.file, offset, out),
            None => self.0.file.read(offset, out),
        }
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        let Some(mut staging) = self.staging() else {
            return self.0.file.set_len(length);
        };
        staging.is_changed = true;
        staging.changes.set_length(length);
        staging.note(|| Access::SetLength(length));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let Some(mut staging) = self.staging() else {
            return self.0.file.sync_data();
        };
        staging.note(|| Access::Sync);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let Some(mut staging) = self.staging() else {
            return self.0.file.write(offset, data);
        };
        staging.is_changed = true;
        staging.changes.write(&*self.0.file, offset, data)?;
        staging.note(|| Access::Write(offset, data.to_vec()));
        Ok(())
    }

    fn close(&self) -> Result<(), BackendError> {
        self.0.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        let is_locked = self.0.file.try_lock_range(start, end)?;
        if is_locked
            && let Some(mut staging) = self.staging()
            && !staging.is_changed
        {
            // Until now another process could change the length.
            staging.changes = Changes::none(&*self.0.file)?;
        }
        Ok(is_locked)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.0.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.0.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.0.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;
    use redb::backends::InMemoryBackend;

    use super::*;

    fn content(file: &impl StorageBackend) -> Vec<u8> {
        let mut content = vec![0; file.len().unwrap() as usize];
        file.read(0, &mut content).unwrap();
        content
    }

    /// Writes or cuts at random.
    fn change(rng: &mut Rng, files: [&dyn StorageBackend; 2]) {
        let at = rng.u64(0..40_000);
        let data: Vec<u8> = (0..rng.usize(1..10_000)).map(|_| rng.u8(..)).collect();
        let cuts = rng.u8(0..4) == 0;
        for file in files {
            if cuts {
                file.set_len(at).unwrap();
                continue;
            }
            // Not every backend grows by a write.
            let end = at + data.len() as u64;
            if file.len().unwrap() < end {
                file.set_len(end).unwrap();
            }
            file.write(at, &data).unwrap();
        }
    }

    #[derive(Clone, Debug)]
    struct Shared(Arc<InMemoryBackend>);

    impl StorageBackend for Shared {
        fn len(&self) -> Result<u64, BackendError> {
            self.0.len()
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            self.0.read(offset, out)
        }

        fn set_len(&self, length: u64) -> Result<(), BackendError> {
            self.0.set_len(length)
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            self.0.sync_data()
        }

        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
            self.0.write(offset, data)
        }
    }

    #[test]
    fn reads_as_written_and_writes_on_release() {
        for seed in 0..50 {
            let mut rng = Rng::with_seed(seed);
            let (file, model) = (InMemoryBackend::new(), InMemoryBackend::new());
            for _ in 0..3 {
                change(&mut rng, [&file, &model]);
            }
            let file = Shared(Arc::new(file));
            let before = content(&file);
            let staged = Staged::new(file.clone()).unwrap();
            for _ in 0..20 {
                change(&mut rng, [&staged, &model]);
                assert!(content(&staged) == content(&model), "{seed}");
            }
            assert!(content(&file) == before);
            staged.release().unwrap();
            change(&mut rng, [&staged, &model]);
            assert!(content(&file) == content(&model), "{seed}");
        }
    }

    /// A server that is stopping changes the file until it unlocks it.
    #[test]
    fn reads_the_file_as_it_is_when_locked() {
        let other = tempfile::tempfile().unwrap();
        let file = redb::backends::FileBackend::new(other.try_clone().unwrap());
        let staged = Staged::new(file).unwrap();
        other.set_len(PAGE).unwrap();
        let lock = || staged.try_lock_range(Bound::Unbounded, Bound::Unbounded);
        assert!(lock().unwrap());
        assert_eq!(staged.len().unwrap(), PAGE);
        staged.set_len(1).unwrap();
        assert!(lock().unwrap());
        assert_eq!(staged.len().unwrap(), 1);
    }

    #[test]
    fn drop_unlocks_a_shared_descriptor() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let locks = |file| {
            let staged = Staged::new(redb::backends::FileBackend::new(file)).unwrap();
            staged
                .try_lock_range(Bound::Unbounded, Bound::Unbounded)
                .unwrap()
        };
        assert!(locks(named.as_file().try_clone().unwrap()));
        assert!(locks(named.reopen().unwrap()));
    }
}
