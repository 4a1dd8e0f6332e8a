//! One commit: the operations in it, each under a revision of its own.

use std::ops::Bound;

use bytes::Bytes;
use kvwatch::{Change, PrevValue, Revision};
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_etcd::{
    Answer, KeyRange, KeyVisitor, Leases, Operation, ReadTransaction, RecordVisitor, StoreError,
    SystemRecords, Visitor, WriteTransaction, record,
};
use redb::{ReadableTable, Table, WriteTransaction as RedbTransaction};

use crate::store::disk::space::SpaceCheck;
use crate::store::replay::PREV_BYTES;
use crate::store::tables::counts::{self, COUNTS};
use crate::store::tables::row::Row;
use crate::store::tables::scan::{count_alive, scan_alive};
use crate::store::tables::versions::Versions;
use crate::store::tables::{
    ATTACHED, COMMIT, COMPACTED, LEASES, LOG, REVISION, STATE, SYSTEM, VERSIONS, VersionKey, alive,
    failed, insert_version, number, visit_attached, visit_system,
};
use crate::store::used::version_bytes;

/// The most bytes of one operation's rows.
const OPERATION_BYTES: usize = 1024 * 1024 * 1024;

/// The bytes in memory after which a commit takes no further operation. Small requests can have large
/// effects: a put that keeps its key's value writes that value again.
const COMMIT_BYTES: usize = 16 * 1024 * 1024;

/// The memory of a change besides its key and its value.
const CHANGE_BYTES: usize = 140;

/// The tables of one commit, and its effects outside the file.
///
/// The tables of the leases and the counts are opened only where they are needed: redb writes back
/// each open table at the commit, changed or not.
pub(crate) struct Transaction<'t> {
    redb: &'t RedbTransaction,
    versions: Versions<Table<'t, VersionKey, &'static [u8]>>,
    /// `None` while the journal is replayed: a store on a full disk can be read.
    space: Option<SpaceCheck<'t>>,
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
pub(crate) fn replay(redb: RedbTransaction, commit: u64, rows: &[u8]) -> Result<(), StoreError> {
    Transaction::new(&redb)?.replay(commit, rows)?;
    redb.commit().map_err(failed)
}

impl<'t> Transaction<'t> {
    pub(crate) fn new(redb: &'t RedbTransaction) -> Result<Self, StoreError> {
        let state = redb.open_table(STATE).map_err(failed)?;
        Ok(Self {
            redb,
            versions: Versions::of(redb.open_table(VERSIONS).map_err(failed)?),
            space: None,
            revision: number(&state, REVISION)?,
            compacted: number(&state, COMPACTED)?,
            state,
            changes: Vec::new(),
            prev_bytes: 0,
            outcome: Outcome::default(),
        })
    }

    /// Has the operations fail with [`StoreError::Full`] where redb may have no room for them.
    pub(crate) fn with_space_check(mut self, space: SpaceCheck<'t>) -> Self {
        self.space = Some(space);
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
        let mut answers = Vec::with_capacity(operations.len());
        for operation in operations {
            answers.push(operation.clone().run(self)?);
            if !self.changes.is_empty() {
                self.revision += 1;
                let changes = std::mem::take(&mut self.changes);
                self.outcome.transactions.push((self.revision, changes));
            }
            // The rows and the changes each hold the keys and values.
            let bytes = 2 * self.outcome.rows.len() + self.outcome.versions * CHANGE_BYTES;
            if bytes + self.prev_bytes >= COMMIT_BYTES {
                break;
            }
        }
        Ok(answers)
    }

    /// Appends the versions among the commit's `rows` to the log. One cursor is faster than an insert for each.
    fn append_to_log(&mut self, rows: &[u8]) -> Result<(), StoreError> {
        if self.outcome.versions == 0 {
            return Ok(());
        }
        let mut log = self.redb.open_table(LOG).map_err(failed)?;
        let end = log.upper_bound_mut(Bound::<(Revision, u32)>::Unbounded);
        let mut end = end.map_err(failed)?;
        for (position, key) in Row::versions(rows) {
            self.check_space(key.len())?;
            end.insert_before(position, key).map_err(failed)?;
        }
        end.close().map_err(failed)
    }

    /// Requires free space for a row of so many bytes.
    fn check_space(&mut self, bytes: usize) -> Result<(), StoreError> {
        let space = self.space.as_mut();
        space.map_or(Ok(()), |space| space.add_row(bytes))
    }

    /// Writes the commit's number and revision, and returns its effects outside the file.
    pub(crate) fn finish(mut self) -> Result<Outcome, StoreError> {
        let rows = std::mem::take(&mut self.outcome.rows);
        if !rows.is_empty() {
            self.append_to_log(&rows)?;
            let commit = number(&self.state, COMMIT)? + 1;
            self.write_state(commit)?;
        }
        Ok(Outcome {
            rows,
            ..self.outcome
        })
    }

    fn replay(mut self, commit: u64, all_rows: &[u8]) -> Result<(), StoreError> {
        let mut rows = all_rows;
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
        self.append_to_log(all_rows)?;
        self.write_state(commit)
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
        self.check_space(after - before)?;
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
                self.outcome.versions += 1;
                insert_version(&mut self.versions.table, key, revision, record)?;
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
