//! Migration from format 3, in which recent versions waited in two tables of their own.

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb::{ReadableTable, TableDefinition, TableError};

use crate::store::data_file::DataFile;
use crate::store::tables::{VERSIONS, failed};

/// Revision and position in its transaction to key and value, which is that of [`VERSIONS`].
type Memtable = TableDefinition<'static, (Revision, u32), (&'static [u8], &'static [u8])>;

pub(crate) const MEMTABLES: [Memtable; 2] = [
    TableDefinition::new("active memtable"),
    TableDefinition::new("frozen memtable"),
];

/// The versions per durable commit, after which redb reuses the replaced pages.
const COMMIT_VERSIONS: usize = if cfg!(test) { 16 } else { 4096 };

/// Moves the versions of the memtables to their table. The last commit deletes the memtables, so an interrupted
/// merge can be repeated.
pub(super) fn merge(file: &DataFile) -> Result<(), StoreError> {
    let mut versions = Vec::new();
    for memtable in MEMTABLES {
        let table = match file.begin_read()?.open_table(memtable) {
            Err(TableError::TableDoesNotExist(_)) => continue,
            table => table.map_err(failed)?,
        };
        for row in table.iter().map_err(failed)? {
            let (position, version) = row.map_err(failed)?;
            let (key, value) = version.value();
            versions.push((key.to_vec(), position.value().0, value.to_vec()));
        }
    }
    if versions.is_empty() {
        return Ok(());
    }
    tracing::info!(versions = versions.len(), "migrating from format 3");
    // In key order, each page is written once.
    versions.sort_unstable();
    for chunk in versions.chunks(COMMIT_VERSIONS) {
        let transaction = file.begin_durable()?;
        let mut table = transaction.open_table(VERSIONS).map_err(failed)?;
        for (key, revision, value) in chunk {
            table
                .insert((&key[..], *revision), &value[..])
                .map_err(failed)?;
        }
        drop(table);
        transaction.commit().map_err(failed)?;
    }
    delete_memtables(file)
}

fn delete_memtables(file: &DataFile) -> Result<(), StoreError> {
    let transaction = file.begin_durable()?;
    for memtable in MEMTABLES {
        transaction.delete_table(memtable).map_err(failed)?;
    }
    transaction.commit().map_err(failed)
}
