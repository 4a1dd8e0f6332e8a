//! The database that the store is in at present.

use std::sync::Arc;

use parking_lot::RwLock;

use super::data_file::DataFile;

/// The database that is read. Those who began to read an earlier one finish there.
pub(crate) struct CurrentDatabase(RwLock<Arc<DataFile>>);

impl CurrentDatabase {
    pub(crate) fn new(database: Arc<DataFile>) -> Self {
        Self(RwLock::new(database))
    }

    pub(crate) fn get(&self) -> Arc<DataFile> {
        Arc::clone(&self.0.read())
    }

    /// Has later readers read another one. Returns the earlier one.
    pub(crate) fn replace(&self, database: Arc<DataFile>) -> Arc<DataFile> {
        std::mem::replace(&mut self.0.write(), database)
    }
}
