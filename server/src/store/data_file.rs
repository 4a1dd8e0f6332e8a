//! The data file, with the memtables that mirror two of its tables.
//!
//! A reader must find each version of its state in the table of versions or in a memtable. Three rules ensure
//! that:
//!
//! - A reader takes its transaction and the memtables under one lock.
//! - A version enters the active memtable before its commit.
//! - The frozen memtable is released after the commit that merged its last version. Earlier readers keep it.

use std::ops::Deref;
use std::sync::Arc;

use kvwatch_etcd::StoreError;
use parking_lot::RwLock;
use redb5::{
    Database, Durability, ReadTransaction, ReadableDatabase, ReadableTableMetadata, StorageBackend,
    WriteTransaction,
};

use super::format;
use super::tables::memtable::{ACTIVE, FROZEN, Memtable, Memtables};
use super::tables::versions::Versions;
use super::tables::{FORMAT, REVISION, STATE, SYSTEM, VERSIONS, failed, number};
use crate::error::catch;

/// Bytes of the file that redb caches in memory. Its default is 1 GiB.
pub(crate) const CACHE_BYTES: usize = 128 * 1024 * 1024;

pub(crate) struct DataFile {
    /// `None` only while it is dropped.
    redb: Option<Database>,
    memtables: RwLock<Memtables>,
}

impl DataFile {
    /// Opens or creates the file. For an existing file, call [`load_memtables`](Self::load_memtables) next.
    pub(crate) fn open(file: impl StorageBackend, verify: bool) -> Result<Self, StoreError> {
        let mut builder = Database::builder();
        builder
            .set_cache_size(CACHE_BYTES)
            .set_check_integrity_on_open(verify);
        Ok(Self {
            redb: Some(builder.create_with_backend(file).map_err(failed)?),
            memtables: RwLock::default(),
        })
    }

    pub(crate) fn load_memtables(&self) -> Result<(), StoreError> {
        let memtables = Memtables::load(&self.begin_read()?.redb)?;
        *self.memtables.write() = memtables;
        Ok(())
    }

    fn redb(&self) -> Result<&Database, StoreError> {
        self.redb.as_ref().ok_or(StoreError::Closed)
    }

    pub(crate) fn begin_read(&self) -> Result<FileState, StoreError> {
        let memtables = self.memtables.read();
        Ok(FileState {
            redb: self.redb()?.begin_read().map_err(failed)?,
            memtables: memtables.clone(),
        })
    }

    /// Begins a transaction whose commit stays in memory until the next durable one.
    pub(crate) fn begin_write(&self) -> Result<WriteTransaction, StoreError> {
        let mut transaction = self.begin_durable()?;
        let durability = transaction.set_durability(Durability::None);
        durability.map_err(StoreError::failed)?;
        Ok(transaction)
    }

    pub(crate) fn begin_durable(&self) -> Result<WriteTransaction, StoreError> {
        self.redb()?.begin_write().map_err(failed)
    }

    pub(crate) fn memtables(&self) -> Memtables {
        self.memtables.read().clone()
    }

    /// Commits a transaction that has written `deferred` to [`ACTIVE`]. After an error, nothing more may be
    /// written.
    pub(crate) fn commit(
        &self,
        transaction: WriteTransaction,
        deferred: Option<&Memtable>,
    ) -> Result<(), StoreError> {
        if let Some(deferred) = deferred {
            let active = Arc::clone(self.memtables.write().active.get_or_insert_default());
            active.absorb(deferred);
        }
        transaction.commit().map_err(failed)
    }

    /// Freezes the active memtable. Requires that no memtable is frozen.
    pub(crate) fn freeze(&self) -> Result<(), StoreError> {
        let transaction = self.begin_write()?;
        transaction.rename_table(ACTIVE, FROZEN).map_err(failed)?;
        transaction.commit().map_err(failed)?;
        let mut memtables = self.memtables.write();
        memtables.frozen = memtables.active.take();
        Ok(())
    }

    /// Releases the frozen memtable, all of whose versions must be merged.
    pub(crate) fn release_frozen(&self) -> Result<(), StoreError> {
        let transaction = self.begin_write()?;
        transaction.delete_table(FROZEN).map_err(failed)?;
        if self.memtables.read().active.is_none() {
            lower_format(&transaction)?;
        }
        transaction.commit().map_err(failed)?;
        let frozen = self.memtables.write().frozen.take();
        // Freeing it takes too long for the lock.
        drop(frozen);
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

/// Marks a file without memtables with the oldest format that describes it.
pub(crate) fn lower_format(transaction: &WriteTransaction) -> Result<(), StoreError> {
    let system = transaction.open_table(SYSTEM).map_err(failed)?;
    let format = match system.is_empty().map_err(failed)? {
        true => format::FIRST,
        false => format::SYSTEM_RECORDS,
    };
    let mut state = transaction.open_table(STATE).map_err(failed)?;
    state.insert(FORMAT, format).map(drop).map_err(failed)
}

/// The data file as it was after some commit.
pub(crate) struct FileState {
    redb: ReadTransaction,
    memtables: Memtables,
}

impl FileState {
    pub(crate) fn versions(&self) -> Result<Versions, StoreError> {
        let mut versions = Versions::of(self.open_table(VERSIONS).map_err(failed)?);
        if !self.memtables.is_empty() {
            let last = number(&self.open_table(STATE).map_err(failed)?, REVISION)?;
            for memtable in self.memtables.iter() {
                versions.add(Arc::clone(memtable), last);
            }
        }
        Ok(versions)
    }
}

/// For the other tables.
impl Deref for FileState {
    type Target = ReadTransaction;

    fn deref(&self) -> &ReadTransaction {
        &self.redb
    }
}
