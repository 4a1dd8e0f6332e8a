//! The data file, and what it has collected since the last checkpoint.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use kvwatch_etcd::StoreError;
use redb::{
    Database, Durability, ReadTransaction, ReadableDatabase, StorageBackend, WriteTransaction,
};

use super::disk::pages::Pages;
use super::disk::space::CACHE_BYTES;
use super::disk::staged::Staged;
use super::tables::failed;
use super::tables::past_counts::PastCounts;
use crate::error::catch;

pub(crate) struct DataFile {
    /// `None` only while it is dropped.
    redb: Option<Database>,
    /// The file below redb, if the store was opened on a full disk.
    staged: Option<Staged>,
    written: Arc<AtomicU64>,
    has_new_long_read: AtomicBool,
    pub(crate) past_counts: Arc<PastCounts>,
}

impl DataFile {
    /// Opens or creates the file.
    pub(crate) fn open(file: impl StorageBackend, verify: bool) -> Result<Self, StoreError> {
        let written = Arc::default();
        let pages = Pages::new(file, Arc::clone(&written));
        let mut builder = Database::builder();
        builder
            .set_cache_size(CACHE_BYTES)
            .set_check_integrity_on_open(verify);
        Ok(Self {
            redb: Some(builder.create_with_backend(pages).map_err(failed)?),
            staged: None,
            written,
            has_new_long_read: AtomicBool::new(false),
            past_counts: Arc::default(),
        })
    }

    fn redb(&self) -> Result<&Database, StoreError> {
        self.redb.as_ref().ok_or(StoreError::Closed)
    }

    pub(crate) fn begin_read(&self) -> Result<ReadTransaction, StoreError> {
        self.redb()?.begin_read().map_err(failed)
    }

    /// Begins a read that may outlast many commits, and requests a checkpoint before the next one.
    ///
    /// While a state that is not durable has a reader, redb reuses no page at all.
    pub(crate) fn begin_long_read(&self) -> Result<ReadTransaction, StoreError> {
        let transaction = self.begin_read()?;
        self.has_new_long_read.store(true, Relaxed);
        Ok(transaction)
    }

    pub(crate) fn has_new_long_read(&self) -> bool {
        self.has_new_long_read.load(Relaxed)
    }

    /// The bytes that redb has written since the last checkpoint, because they did not fit into its cache.
    pub(crate) fn spilled_bytes(&self) -> u64 {
        self.written.load(Relaxed)
    }

    /// Begins a transaction whose commit becomes durable with the next durable one.
    pub(crate) fn begin_write(&self) -> Result<WriteTransaction, StoreError> {
        let mut transaction = self.begin_durable()?;
        let durability = transaction.set_durability(Durability::None);
        durability.map_err(StoreError::failed)?;
        Ok(transaction)
    }

    pub(crate) fn begin_durable(&self) -> Result<WriteTransaction, StoreError> {
        self.redb()?.begin_write().map_err(failed)
    }

    /// Keeps all writes in memory until the next checkpoint. `file` must be the one that was opened.
    pub(crate) fn stage_writes(&mut self, file: Staged) -> std::io::Result<()> {
        self.staged.insert(file).stage_again()
    }

    /// The free space that the [staged](Self::stage_writes) writes need.
    pub(crate) fn staged_bytes(&self) -> u64 {
        self.staged.as_ref().map_or(0, Staged::bytes)
    }

    /// Commits a durable transaction as a checkpoint. After an error, nothing more may be written.
    pub(crate) fn commit_checkpoint(
        &self,
        transaction: WriteTransaction,
    ) -> Result<(), StoreError> {
        if let Some(staged) = &self.staged {
            staged.release().map_err(StoreError::failed)?;
        }
        // Cleared first: a read that begins during the commit may need another checkpoint.
        self.has_new_long_read.store(false, Relaxed);
        transaction.commit().map_err(failed)?;
        self.written.store(0, Relaxed);
        Ok(())
    }
}

impl Drop for DataFile {
    fn drop(&mut self) {
        // redb commits when it is dropped, which may panic on a damaged page.
        let redb = self.redb.take();
        drop(catch(|| {
            drop(redb);
            Ok(())
        }));
    }
}
