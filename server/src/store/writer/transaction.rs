//! One commit: the operations in it, each under a revision of its own.

use std::sync::Arc;

use bytes::Bytes;
use kvwatch::{Change, PrevValue, Revision};
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_etcd::{
    Answer, KeyRange, KeyVisitor, Leases, Operation, ReadTransaction, RecordVisitor, StoreError,
    SystemRecords, Visitor, WriteTransaction, record,
};
use redb5::{ReadableTable, ReadableTableMetadata, Table, WriteTransaction as RedbTransaction};

use super::beside::beside;
use super::merge::{full_bytes, should_defer};
use super::new_versions::NewVersions;
use super::prefetch::Prefetched;
use crate::store::data_file::DataFile;
use crate::store::disk::space::SpaceCheck;
use crate::store::format;
use crate::store::replay::PREV_BYTES;
use crate::store::tables::counts::{self, COUNTS};
use crate::store::tables::memtable::{Memtable, Memtables, name};
use crate::store::tables::row::Row;
use crate::store::tables::scan::{count_alive, scan_alive};
use crate::store::tables::versions::Versions;
use crate::store::tables::{
    ATTACHED, COMMIT, COMPACTED, FORMAT, LEASES, REVISION, STATE, SYSTEM, alive, failed, number,
    visit_attached, visit_system, with_checksum,
};
use crate::store::used::version_bytes;

/// The most bytes of one operation's rows.
const OPERATION_BYTES: usize = 1024 * 1024 * 1024;

/// The bytes in memory after which a commit takes no further operation. Small requests can have large
/// effects: a put that keeps its key's value writes that value again.
const COMMIT_BYTES: usize = 16 * 1024 * 1024;

/// The versions from which a store is large. The puts between two checkpoints share the pages of a smaller one.
const LARGE_STORE: u64 = if cfg!(test) { 8 } else { 250_000 };

/// The tables of one commit, and its effects outside the file.
///
/// The tables of the leases and the counts are opened only where they are needed: redb writes back
/// each open table at the commit, changed or not.
pub(crate) struct Transaction<'t> {
    file: &'t DataFile,
    redb: &'t RedbTransaction,
    /// The versions of earlier commits and of `new`.
    versions: Versions,
    new: NewVersions<'t>,
    is_large: bool,
    memtables: Memtables,
    prefetched: Arc<Prefetched>,
    state: Table<'t, &'static str, u64>,
    /// The last revision, of the file or of an operation that ended in this commit.
    revision: Revision,
    compacted: Revision,
    /// What the current operation changed, under the revision after `revision`.
    changes: Vec<Change>,
    /// The bytes of previous values in all changes of the commit.
    prev_bytes: usize,
    outcome: Outcome,
}

/// What a commit did: for the journal, the watch engine and the clock of the leases.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) transactions: Vec<(Revision, Vec<Change>)>,
    pub(crate) compacted: Option<Revision>,
    leases: Vec<LeaseChange>,
    system: Vec<(String, Option<Bytes>)>,
    /// The commit's rows for the journal. They must be durable before the commit is announced.
    pub(crate) rows: Vec<u8>,
    /// The commit's number in the journal.
    pub(crate) commit: u64,
    /// The versions for the active memtable, if they are not in their table.
    pub(crate) deferred: Option<Arc<Memtable>>,
    /// The memory at which the active memtable is full.
    pub(crate) full_bytes: usize,
    /// The number of versions that were added.
    pub(crate) versions: usize,
    /// The bytes of the rows that were added.
    pub(crate) added: u64,
}

enum LeaseChange {
    Granted(i64, i64),
    Revoked(i64),
}

impl Outcome {
    /// Applies the changes of system records to those in memory.
    pub(crate) fn update_system(&mut self, records: &SystemRecords) {
        for (name, record) in self.system.drain(..) {
            records.set(&name, record);
        }
    }

    /// Applies the changes of leases to their clock, in the order of the operations.
    pub(crate) fn update_leases(&self, leases: &Leases) {
        for change in &self.leases {
            match *change {
                LeaseChange::Granted(lease, ttl) => leases.grant(lease, ttl),
                LeaseChange::Revoked(lease) => leases.forget(lease),
            }
        }
    }
}

/// Runs commits again from their `rows` in the journal, and commits `redb`. `commit` is the number of the last one.
pub(crate) fn replay(
    file: &DataFile,
    redb: RedbTransaction,
    commit: u64,
    rows: &[u8],
) -> Result<(), StoreError> {
    let outcome = Transaction::new(file, &redb)?.replay(commit, rows)?;
    file.commit(redb, outcome.deferred.as_deref())
}

impl<'t> Transaction<'t> {
    /// `redb` is a transaction of `file` that has written nothing yet.
    pub(crate) fn new(file: &'t DataFile, redb: &'t RedbTransaction) -> Result<Self, StoreError> {
        let state = redb.open_table(STATE).map_err(failed)?;
        let (mut versions, new) = (file.begin_read()?.versions()?, NewVersions::new(redb));
        versions.add(Arc::clone(&new.memtable), Revision::MAX);
        let merged = versions.table.len().map_err(failed)?;
        Ok(Self {
            file,
            redb,
            is_large: merged >= LARGE_STORE,
            versions,
            new,
            memtables: file.memtables(),
            prefetched: Arc::default(),
            revision: number(&state, REVISION)?,
            compacted: number(&state, COMPACTED)?,
            state,
            changes: Vec::new(),
            prev_bytes: 0,
            outcome: Outcome {
                full_bytes: full_bytes(merged),
                ..Outcome::default()
            },
        })
    }

    /// Has the operations fail with [`StoreError::Full`] where redb may have no room for them.
    pub(crate) fn with_space_check(mut self, space: SpaceCheck<'t>) -> Self {
        self.new.space = Some(space);
        self
    }

    fn leases(&self) -> Result<Table<'t, i64, i64>, StoreError> {
        self.redb.open_table(LEASES).map_err(failed)
    }

    fn attached(&self) -> Result<Table<'t, (i64, &'static [u8]), ()>, StoreError> {
        self.redb.open_table(ATTACHED).map_err(failed)
    }

    fn system(&self) -> Result<Table<'t, &'static str, &'static [u8]>, StoreError> {
        self.redb.open_table(SYSTEM).map_err(failed)
    }

    fn counts(&self) -> Result<Table<'t, &'static [u8], u64>, StoreError> {
        self.redb.open_table(COUNTS).map_err(failed)
    }

    /// Counts a key after it was written: whether it existed before, and whether it exists now.
    fn count_key(&self, key: &[u8], existed: bool, exists: bool) -> Result<(), StoreError> {
        match (existed, exists) {
            (false, true) => counts::add(&mut self.counts()?, &self.versions, key),
            (true, false) => counts::remove(&mut self.counts()?, key),
            _ => Ok(()),
        }
    }

    /// Runs the first of these operations, as many as one commit takes. Each that changes anything gets the
    /// next revision.
    pub(crate) fn run(&mut self, operations: &[Operation]) -> Result<Vec<Answer>, StoreError> {
        let answers = if self.is_large && Prefetched::pays_for(operations) {
            let (prefetched, file) = (Arc::clone(&self.prefetched), self.file);
            let fill = |is_wanted: &dyn Fn() -> bool| prefetched.fill(file, operations, is_wanted);
            beside("prefetch", fill, || self.run_each(operations))?.0
        } else {
            self.run_each(operations)?
        };
        self.append_versions()?;
        Ok(answers)
    }

    fn run_each(&mut self, operations: &[Operation]) -> Result<Vec<Answer>, StoreError> {
        let mut answers = Vec::with_capacity(operations.len());
        for operation in operations {
            answers.push(operation.clone().run(self)?);
            if !self.changes.is_empty() {
                self.revision += 1;
                let changes = std::mem::take(&mut self.changes);
                self.outcome.transactions.push((self.revision, changes));
            }
            if self.outcome.rows.len() + self.new.memtable.bytes() + self.prev_bytes >= COMMIT_BYTES
            {
                break;
            }
        }
        Ok(answers)
    }

    /// Appends the versions of all operations to the log, and to the active memtable if they are deferred.
    fn append_versions(&mut self) -> Result<(), StoreError> {
        self.outcome.versions = self.new.memtable.len();
        if self.outcome.versions == 0 {
            return Ok(());
        }
        self.new.log(&self.outcome.rows)?;
        if self.is_large
            && should_defer(&self.new.memtable, &self.memtables, self.outcome.full_bytes)
        {
            self.new.defer(&self.outcome.rows)?;
            self.outcome.deferred = Some(Arc::clone(&self.new.memtable));
            self.require_format(format::MEMTABLES)?;
        }
        Ok(())
    }

    /// Inserts the versions that were not deferred into their table. Only a merge may use it before this.
    pub(crate) fn insert_versions(&mut self) -> Result<(), StoreError> {
        if self.outcome.versions > 0 && self.outcome.deferred.is_none() {
            self.new.insert()?;
        }
        Ok(())
    }

    fn require_format(&mut self, format: u64) -> Result<(), StoreError> {
        if number(&self.state, FORMAT)? < format {
            self.state.insert(FORMAT, format).map_err(failed)?;
        }
        Ok(())
    }

    /// Writes the commit's number and revision, and returns its effects outside the file.
    pub(crate) fn finish(mut self) -> Result<Outcome, StoreError> {
        if !self.outcome.rows.is_empty() {
            let commit = number(&self.state, COMMIT)? + 1;
            self.write_state(commit)?;
        }
        Ok(self.outcome)
    }

    fn replay(mut self, commit: u64, mut rows: &[u8]) -> Result<Outcome, StoreError> {
        self.outcome.rows = rows.to_vec();
        while !rows.is_empty() {
            let row = Row::decode(&mut rows);
            let row = row.ok_or_else(|| StoreError::damaged("the journal holds an unknown row"))?;
            let Row::Version {
                revision,
                key,
                record,
                ..
            } = row
            else {
                self.apply(row)?;
                continue;
            };
            let old = self.versions.newest(key, revision)?;
            let existed = old.is_some_and(|old| old.is_put());
            self.apply(row)?;
            self.count_key(key, existed, !record.is_empty())?;
            self.revision = revision;
        }
        self.append_versions()?;
        self.insert_versions()?;
        self.write_state(commit)?;
        Ok(self.outcome)
    }

    fn write_state(&mut self, commit: u64) -> Result<(), StoreError> {
        let revision = self.revision;
        self.state.insert(REVISION, revision).map_err(failed)?;
        self.state.insert(COMMIT, commit).map_err(failed)?;
        self.outcome.commit = commit;
        Ok(())
    }

    /// Adds a row to the journal's rows and applies it to the tables.
    fn write(&mut self, row: Row<'_>) -> Result<(), StoreError> {
        let before = self.outcome.rows.len();
        row.encode(&mut self.outcome.rows);
        let after = self.outcome.rows.len();
        if after > OPERATION_BYTES {
            return Err(StoreError::failed("an operation changes more than 1 GiB"));
        }
        self.new.check_space(after - before)?;
        self.apply(row)
    }

    fn apply(&mut self, row: Row<'_>) -> Result<(), StoreError> {
        match row {
            Row::Version {
                revision,
                key,
                record,
                ..
            } => {
                self.outcome.added += version_bytes(key.len(), record.len());
                let value = with_checksum(key, revision, record);
                self.new.memtable.insert((key, revision), value.into());
            }
            Row::Attach { lease, key } => {
                self.attached()?.insert((lease, key), ()).map_err(failed)?;
            }
            Row::Detach { lease, key } => {
                self.attached()?.remove((lease, key)).map_err(failed)?;
            }
            Row::Grant { lease, ttl } => {
                self.leases()?.insert(lease, ttl).map_err(failed)?;
            }
            Row::Revoke { lease } => {
                self.leases()?.remove(lease).map_err(failed)?;
            }
            Row::Compact { revision } => {
                self.compacted = revision;
                self.state.insert(COMPACTED, revision).map_err(failed)?;
            }
            Row::SetSystem { name, record } => {
                self.require_format(format::SYSTEM_RECORDS)?;
                self.system()?.insert(name, record).map_err(failed)?;
            }
            Row::RemoveSystem { name } => {
                self.system()?.remove(name).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Writes a version of a key and keeps `change` to be published.
    fn write_version(
        &mut self,
        key: &Bytes,
        record: &[u8],
        change: Change,
    ) -> Result<(), StoreError> {
        let position = u32::try_from(self.changes.len()).map_err(StoreError::failed)?;
        self.write(Row::Version {
            revision: self.revision + 1,
            position,
            key,
            record,
        })?;
        let existed = !matches!(change.prev_value(), PrevValue::Absent);
        self.count_key(key, existed, !record.is_empty())?;
        self.changes.push(change);
        Ok(())
    }

    /// The state of a key before a change, for watchers.
    fn prev_value(&mut self, old: &KeyValue) -> PrevValue {
        if self.prev_bytes >= PREV_BYTES {
            return PrevValue::Unavailable;
        }
        let record = record::encode(old);
        self.prev_bytes += record.len();
        PrevValue::Value(record)
    }

    fn detach(&mut self, old: &KeyValue) -> Result<(), StoreError> {
        if old.lease != 0 {
            self.write(Row::Detach {
                lease: old.lease,
                key: &old.key,
            })?;
        }
        Ok(())
    }
}

impl ReadTransaction for Transaction<'_> {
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

    fn get(&self, key: &Bytes, revision: Revision) -> Result<Option<KeyValue>, StoreError> {
        if revision >= self.revision
            && let Some(kv) = self.prefetched.take(key)
            && self.new.memtable.newest(&name((key, revision))).is_none()
        {
            return Ok(kv);
        }
        match self.versions.newest(key, revision)? {
            Some(version) => alive(key, Bytes::copy_from_slice(version.record()?)),
            None => Ok(None),
        }
    }

    fn count(&self, keys: &KeyRange, revision: Revision) -> Result<u64, StoreError> {
        let newest = self.revision + u64::from(!self.changes.is_empty());
        if revision >= newest {
            return counts::count_now(&self.counts()?, &self.versions, keys);
        }
        count_alive(&self.versions, keys, revision)
    }

    fn has_lease(&self, lease: i64) -> Result<bool, StoreError> {
        Ok(self.leases()?.get(lease).map_err(failed)?.is_some())
    }

    fn lease_keys(&self, lease: i64, visit: KeyVisitor<'_>) -> Result<(), StoreError> {
        visit_attached(&self.attached()?, lease, visit)
    }

    fn system_records(&self, prefix: &str, visit: RecordVisitor<'_>) -> Result<(), StoreError> {
        visit_system(&self.system()?, prefix, visit)
    }
}

impl WriteTransaction for Transaction<'_> {
    fn put(&mut self, kv: KeyValue, old: Option<KeyValue>) -> Result<(), StoreError> {
        if let Some(old) = &old {
            self.detach(old)?;
        }
        if kv.lease != 0 {
            self.write(Row::Attach {
                lease: kv.lease,
                key: &kv.key,
            })?;
        }
        let record = record::encode(&kv);
        let prev = old.map_or(PrevValue::Absent, |old| self.prev_value(&old));
        // The key is a slice of the request's buffer: without a copy the history would keep the
        // whole request in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        let change = Change::put(key, record.clone()).with_prev_value(prev);
        self.write_version(&kv.key, &record, change)
    }

    fn delete(&mut self, old: KeyValue) -> Result<(), StoreError> {
        self.detach(&old)?;
        let prev = self.prev_value(&old);
        let change = Change::delete(old.key.clone()).with_prev_value(prev);
        self.write_version(&old.key, &[], change)
    }

    fn compact(&mut self, revision: Revision) -> Result<(), StoreError> {
        self.write(Row::Compact { revision })?;
        self.outcome.compacted = Some(revision);
        Ok(())
    }

    fn grant(&mut self, lease: i64, ttl: i64) -> Result<(), StoreError> {
        self.write(Row::Grant { lease, ttl })?;
        self.outcome.leases.push(LeaseChange::Granted(lease, ttl));
        Ok(())
    }

    fn revoke(&mut self, lease: i64) -> Result<(), StoreError> {
        self.write(Row::Revoke { lease })?;
        self.outcome.leases.push(LeaseChange::Revoked(lease));
        Ok(())
    }

    fn set_system_record(&mut self, name: &str, record: Option<Bytes>) -> Result<(), StoreError> {
        self.write(match &record {
            Some(record) => Row::SetSystem { name, record },
            None => Row::RemoveSystem { name },
        })?;
        self.outcome.system.push((name.to_owned(), record));
        Ok(())
    }
}
