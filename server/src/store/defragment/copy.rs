//! Copying one state of a database into another one.

use kvwatch_etcd::StoreError;
use redb::{Key, ReadTransaction, ReadableTable, Table, TableDefinition, TableHandle, Value};

use super::compacted::{CompactedLog, kept_versions};
use crate::store::data_file::DataFile;
use crate::store::tables::counts::COUNTS;
use crate::store::tables::versions::Versions;
use crate::store::tables::{
    ATTACHED, COMPACTED, LEASES, LOG, POSITIONS, STATE, SYSTEM, VERSIONS, failed, number,
};

/// The bytes after which a copy is written to disk. A longer write would have other writes wait for the disk.
pub(super) const COMMIT_BYTES: usize = 16 * 1024 * 1024;

/// Copies all tables, without their compacted rows. Calls `proceed` now and then, and stops if it fails.
pub(super) fn copy_all(
    from: &ReadTransaction,
    to: &DataFile,
    proceed: &dyn Fn() -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let tables = from.list_tables().map_err(failed)?;
    let mut copy = Copy {
        from,
        to,
        proceed,
        left: tables.map(|table| table.name().to_owned()).collect(),
    };
    copy.history()?;
    copy.table(LEASES)?;
    copy.table(ATTACHED)?;
    copy.table(SYSTEM)?;
    copy.table(COUNTS)?;
    copy.table(STATE)?;
    if let Some(table) = copy.left.first() {
        let table = format!("the table {table} is unknown, so nothing is defragmented");
        return Err(StoreError::failed(table));
    }
    Ok(())
}

struct Copy<'c> {
    from: &'c ReadTransaction,
    to: &'c DataFile,
    proceed: &'c dyn Fn() -> Result<(), StoreError>,
    /// The tables that were not copied.
    left: Vec<String>,
}

impl Copy<'_> {
    /// Copies the tables that a compaction removes rows from.
    fn history(&mut self) -> Result<(), StoreError> {
        let compacted = number(&self.from.open_table(STATE).map_err(failed)?, COMPACTED)?;
        let versions = Versions::open(self.from)?;
        self.fill(
            VERSIONS,
            kept_versions(versions.all()?, compacted),
            |table, version| {
                let version = version?;
                insert(table, &version.name(), &version.value())
            },
        )?;

        let kept = Versions::open(&self.to.begin_read()?)?;
        let log = self.from.open_table(LOG).map_err(failed)?;
        let dropped = CompactedLog::read(&log, &kept, compacted)?;
        self.fill(
            LOG,
            log.range(dropped.end..).map_err(failed)?,
            |table, row| {
                let (position, key) = row.map_err(failed)?;
                insert(table, &position.value(), &key.value())
            },
        )?;

        let positions = self.from.open_table(POSITIONS).map_err(failed)?;
        let positions = dropped.merge(positions.iter().map_err(failed)?);
        self.fill(POSITIONS, positions, |table, row| {
            let (key, revision, position) = row?;
            if kept.get(&key, revision)?.is_none() {
                return Ok(0);
            }
            insert(table, &(&key[..], revision), &position)
        })
    }

    fn table<K: Key + 'static, V: Value + 'static>(
        &mut self,
        definition: TableDefinition<'_, K, V>,
    ) -> Result<(), StoreError> {
        let from = self.from.open_table(definition).map_err(failed)?;
        self.fill(definition, from.iter().map_err(failed)?, |table, row| {
            let (key, value) = row.map_err(failed)?;
            insert(table, &key.value(), &value.value())
        })
    }

    /// Fills a table of the copy with `rows`. `insert` returns the bytes of a row.
    fn fill<K: Key + 'static, V: Value + 'static, R>(
        &mut self,
        definition: TableDefinition<'_, K, V>,
        rows: impl Iterator<Item = R>,
        insert: impl Fn(&mut Table<'_, K, V>, R) -> Result<usize, StoreError>,
    ) -> Result<(), StoreError> {
        self.left.retain(|name| name != definition.name());
        let mut rows = rows.peekable();
        loop {
            (self.proceed)()?;
            let transaction = self.to.begin_durable()?;
            let mut table = transaction.open_table(definition).map_err(failed)?;
            let mut bytes = 0;
            while bytes < COMMIT_BYTES
                && let Some(row) = rows.next()
            {
                bytes += insert(&mut table, row)?;
            }
            drop(table);
            transaction.commit().map_err(failed)?;
            if rows.peek().is_none() {
                return Ok(());
            }
        }
    }
}

/// Inserts a row, and returns its bytes.
fn insert<K: Key + 'static, V: Value + 'static>(
    table: &mut Table<'_, K, V>,
    key: &K::SelfType<'_>,
    value: &V::SelfType<'_>,
) -> Result<usize, StoreError> {
    table.insert(key, value).map_err(failed)?;
    Ok(K::as_bytes(key).as_ref().len() + V::as_bytes(value).as_ref().len())
}
