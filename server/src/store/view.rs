//! A read view of the store after some commit, for queries.

use std::sync::Arc;

use kvwatch::Revision;
use kvwatch_etcd::{KeyRange, KeyVisitor, ReadTransaction, RecordVisitor, StoreError, Visitor};
use redb::{ReadOnlyTable, ReadableTable};

use super::data_file::DataFile;
use super::tables::counts::{COUNTS, count_now, estimate};
use super::tables::past_counts::{PastCounts, count_by_log};
use super::tables::scan::{count_alive, scan_alive};
use super::tables::versions::Versions;
use super::tables::{
    ATTACHED, COMPACTED, LEASES, LOG, REVISION, STATE, SYSTEM, failed, number, visit_attached,
    visit_system,
};

/// The store as it was after some commit.
///
/// Most queries read the versions only, so the other tables are opened where they are needed.
pub(crate) struct ReadView {
    redb: redb::ReadTransaction,
    versions: Versions,
    revision: Revision,
    compacted: Revision,
    past_counts: Arc<PastCounts>,
}

impl ReadView {
    pub(crate) fn of(database: &DataFile) -> Result<Self, StoreError> {
        let transaction = database.begin_read()?;
        let state = transaction.open_table(STATE).map_err(failed)?;
        Ok(Self {
            versions: Versions::open(&transaction)?,
            revision: number(&state, REVISION)?,
            compacted: number(&state, COMPACTED)?,
            redb: transaction,
            past_counts: Arc::clone(&database.past_counts),
        })
    }

    fn leases(&self) -> Result<ReadOnlyTable<i64, i64>, StoreError> {
        self.redb.open_table(LEASES).map_err(failed)
    }

    /// Every lease with its TTL in seconds.
    pub(crate) fn all_leases(&self) -> Result<Vec<(i64, i64)>, StoreError> {
        let mut all = Vec::new();
        for row in self.leases()?.iter().map_err(failed)? {
            let (lease, ttl) = row.map_err(failed)?;
            all.push((lease.value(), ttl.value()));
        }
        Ok(all)
    }
}

impl ReadTransaction for ReadView {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn compacted(&self) -> Revision {
        self.compacted
    }

    fn scan(
        &self,
        keys: &KeyRange,
        revision: Revision,
        visit: Visitor<'_>,
    ) -> Result<(), StoreError> {
        scan_alive(&self.versions, keys, revision, visit)
    }

    fn count(&self, keys: &KeyRange, revision: Revision) -> Result<u64, StoreError> {
        let counts = self.redb.open_table(COUNTS).map_err(failed)?;
        if revision == self.revision {
            return count_now(&counts, &self.versions, keys);
        }
        let log = self.redb.open_table(LOG).map_err(failed)?;
        let size = |part: &KeyRange| estimate(&counts, part);
        self.past_counts.get(keys, revision, size, |part| {
            let now = count_now(&counts, &self.versions, part)?;
            match count_by_log(&log, &self.versions, part, revision, now)? {
                Some(count) => Ok(count),
                None => count_alive(&self.versions, part, revision),
            }
        })
    }

    fn has_lease(&self, lease: i64) -> Result<bool, StoreError> {
        Ok(self.leases()?.get(lease).map_err(failed)?.is_some())
    }

    fn lease_keys(&self, lease: i64, visit: KeyVisitor<'_>) -> Result<(), StoreError> {
        let attached = self.redb.open_table(ATTACHED).map_err(failed)?;
        visit_attached(&attached, lease, visit)
    }

    fn system_records(&self, prefix: &str, visit: RecordVisitor<'_>) -> Result<(), StoreError> {
        let system = self.redb.open_table(SYSTEM).map_err(failed)?;
        visit_system(&system, prefix, visit)
    }
}
