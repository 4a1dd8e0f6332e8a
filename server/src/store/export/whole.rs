//! The file of a snapshot, from its start to its end.
//!
//! It has the newest state, and every revision that can still be read. It begins with its own length, so the
//! store is first measured and then read, in the same transaction, while writes go on.

use std::ops::ControlFlow;

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb::ReadTransaction;
use sha2::{Digest, Sha256};

use super::history::History;
use super::logins::Logins;
use super::rows::put_all;
use crate::bolt::{Layout, Output, Writer};
use crate::store::data_file::DataFile;
use crate::store::tables::{SYSTEM, failed, visit_system};

/// The bytes of the hash at the end.
pub(crate) const HASH: usize = 32;

/// The snapshot of one state of a store.
pub(crate) struct Backup {
    transaction: ReadTransaction,
    history: History,
    layout: Layout,
    logins: Logins,
}

impl Backup {
    /// A snapshot of the newest state. Reads all of it.
    pub(crate) fn of(database: &DataFile) -> Result<Self, StoreError> {
        let transaction = database.begin_long_read()?;
        let mut history = History::of(&transaction)?;
        let mut extents = Vec::new();
        put_all(&transaction, &mut history, &mut extents)?;
        let mut logins = Logins::default();
        let system = transaction.open_table(SYSTEM).map_err(failed)?;
        visit_system(&system, "", &mut |name, record| {
            logins.add(name, &record);
            ControlFlow::Continue(())
        })?;
        Ok(Self {
            transaction,
            history,
            layout: Layout::of(&extents),
            logins,
        })
    }

    /// What an operator must know before relying on it.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        self.logins.warning()
    }

    /// The last revision in it.
    pub(crate) fn revision(&self) -> Revision {
        self.history.revision()
    }

    /// The length of the file, with its hash.
    pub(crate) fn bytes(&self) -> u64 {
        self.layout.bytes() + HASH as u64
    }

    /// Writes the file.
    pub(crate) fn write(mut self, output: &mut Output<'_>) -> Result<(), StoreError> {
        let mut sum = Sha256::new();
        let hashed = &mut |bytes: &[u8]| {
            sum.update(bytes);
            output(bytes)
        };
        let mut writer = Writer::new(self.layout, hashed)?;
        put_all(&self.transaction, &mut self.history, &mut writer)?;
        writer.finish()?;
        output(&sum.finalize())
    }
}
