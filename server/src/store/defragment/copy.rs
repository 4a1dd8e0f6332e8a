//! Copying one state of a database into another one.

use kvwatch_etcd::StoreError;
use redb5::{
    Database, Key, ReadTransaction, ReadableTable, TableDefinition, TableHandle, Value,
    WriteTransaction,
};

use crate::store::tables::counts::COUNTS;
use crate::store::tables::{ATTACHED, LEASES, LOG, POSITIONS, STATE, SYSTEM, VERSIONS, failed};

/// The bytes after which a copy is written to disk. A longer write would have other writes wait for the disk.
pub(super) const COMMIT_BYTES: usize = 16 * 1024 * 1024;

/// Copies all tables. Calls `proceed` now and then, and stops if it fails.
pub(super) fn copy_all(
    from: &ReadTransaction,
    to: &Database,
    proceed: &dyn Fn() -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let tables = from.list_tables().map_err(failed)?;
    let mut copy = Copy {
        from,
        to,
        proceed,
        left: tables.map(|table| table.name().to_owned()).collect(),
    };
    copy.table(VERSIONS)?;
    copy.table(LOG)?;
    copy.table(POSITIONS)?;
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
    to: &'c Database,
    proceed: &'c dyn Fn() -> Result<(), StoreError>,
    /// The tables that were not copied.
    left: Vec<String>,
}

impl Copy<'_> {
    fn table<K: Key + 'static, V: Value + 'static>(
        &mut self,
        definition: TableDefinition<'_, K, V>,
    ) -> Result<(), StoreError> {
        self.left.retain(|name| name != definition.name());
        let from = self.from.open_table(definition).map_err(failed)?;
        let mut rows = from.iter().map_err(failed)?.peekable();
        loop {
            (self.proceed)()?;
            let transaction: WriteTransaction = self.to.begin_write().map_err(failed)?;
            let mut table = transaction.open_table(definition).map_err(failed)?;
            let mut bytes = 0;
            while bytes < COMMIT_BYTES
                && let Some(row) = rows.next()
            {
                let (key, value) = row.map_err(failed)?;
                let (key, value) = (key.value(), value.value());
                bytes += K::as_bytes(&key).as_ref().len() + V::as_bytes(&value).as_ref().len();
                table.insert(&key, &value).map_err(failed)?;
            }
            drop(table);
            transaction.commit().map_err(failed)?;
            if rows.peek().is_none() {
                return Ok(());
            }
        }
    }
}
