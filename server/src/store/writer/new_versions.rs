//! The versions of one commit, and the tables that they go to.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb5::{CursorMut, Table, Value, WriteTransaction};

use crate::store::disk::space::SpaceCheck;
use crate::store::tables::memtable::{ACTIVE, Memtable};
use crate::store::tables::row::Row;
use crate::store::tables::{LOG, VERSIONS, failed, with_checksum};

/// The versions that a commit has written so far. They reach the file after its last operation.
pub(super) struct NewVersions<'t> {
    redb: &'t WriteTransaction,
    pub(super) memtable: Arc<Memtable>,
    /// `None` while the journal is replayed: a store on a full disk can be read.
    pub(super) space: Option<SpaceCheck<'t>>,
}

impl<'t> NewVersions<'t> {
    pub(super) fn new(redb: &'t WriteTransaction) -> Self {
        Self {
            redb,
            memtable: Arc::default(),
            space: None,
        }
    }

    /// Requires free space for a row of so many bytes.
    pub(super) fn check_space(&mut self, bytes: usize) -> Result<(), StoreError> {
        let space = self.space.as_mut();
        space.map_or(Ok(()), |space| space.add_row(bytes))
    }

    /// Appends the versions among the commit's `rows` to the log.
    pub(super) fn log(&mut self, rows: &[u8]) -> Result<(), StoreError> {
        let mut log = self.redb.open_table(LOG).map_err(failed)?;
        let mut end = end_of(&mut log)?;
        for (position, key, _) in Row::versions(rows) {
            self.check_space(key.len())?;
            end.insert_before(position, key).map_err(failed)?;
        }
        end.close().map_err(failed)
    }

    /// Appends the versions among the commit's `rows` to the table of the active memtable.
    pub(super) fn defer(&mut self, rows: &[u8]) -> Result<(), StoreError> {
        let mut active = self.redb.open_table(ACTIVE).map_err(failed)?;
        let mut end = end_of(&mut active)?;
        for (position, key, record) in Row::versions(rows) {
            self.check_space(key.len() + record.len())?;
            let value = with_checksum(key, position.0, record);
            let inserted = end.insert_before(position, (key, &value[..]));
            inserted.map_err(failed)?;
        }
        end.close().map_err(failed)
    }

    /// Inserts the versions into their own table.
    pub(super) fn insert(&mut self) -> Result<(), StoreError> {
        let mut table = self.redb.open_table(VERSIONS).map_err(failed)?;
        let memtable = Arc::clone(&self.memtable);
        let ended = memtable.visit(Bound::Unbounded, |(key, revision), value| {
            let inserted = self.check_space(key.len() + value.len()).and_then(|()| {
                let inserted = table.insert((&key[..], *revision), &value[..]);
                inserted.map(drop).map_err(failed)
            });
            inserted.map_or_else(ControlFlow::Break, ControlFlow::Continue)
        });
        ended.break_value().map_or(Ok(()), Err)
    }
}

/// A cursor that appends to a table, which is faster than inserting.
fn end_of<'c, V: Value + 'static>(
    table: &'c mut Table<'_, (Revision, u32), V>,
) -> Result<CursorMut<'c, (Revision, u32), V>, StoreError> {
    let end = table.upper_bound_mut(Bound::<(Revision, u32)>::Unbounded);
    end.map_err(failed)
}
