//! What etcd's buckets hold.

use std::ops::ControlFlow;

use kvwatch_etcd::{StoreError, SystemRecords};
use prost::Message;
use redb::{ReadTransaction, ReadableTable};

use super::history::History;
use super::leases::Lease;
use super::version::{EtcdRow, revision_name};
use crate::bolt::{Extent, Writer};
use crate::store::tables::{LEASES, SYSTEM, failed, visit_system};

/// Takes the buckets of a file, and the keys of each, both in ascending order.
pub(crate) trait Buckets {
    fn begin_bucket(&mut self, name: &'static str) -> Result<(), StoreError>;
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError>;

    /// Fills the bucket of the keys.
    fn put_history(&mut self, history: &mut History) -> Result<(), StoreError> {
        let mut row = EtcdRow::default();
        history.visit(&mut |version| {
            let [name, value] = row.encode(&version)?;
            self.put(name, value)
        })
    }
}

/// Measures each bucket.
impl Buckets for Vec<Extent> {
    fn begin_bucket(&mut self, _name: &'static str) -> Result<(), StoreError> {
        self.push(Extent::default());
        Ok(())
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        if let Some(bucket) = self.last_mut() {
            bucket.add(key.len(), value.len());
        }
        Ok(())
    }

    fn put_history(&mut self, history: &mut History) -> Result<(), StoreError> {
        if let Some(bucket) = self.last_mut() {
            *bucket = history.extent()?;
        }
        Ok(())
    }
}

impl Buckets for Writer<'_> {
    fn begin_bucket(&mut self, name: &'static str) -> Result<(), StoreError> {
        Writer::begin_bucket(self, name)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        Writer::put(self, key, value)
    }
}

/// Puts a store into etcd's buckets.
pub(crate) fn put_all(
    transaction: &ReadTransaction,
    history: &mut History,
    buckets: &mut dyn Buckets,
) -> Result<(), StoreError> {
    // An alarm is about the disk of this server.
    buckets.begin_bucket("alarm")?;
    put_users(transaction, buckets)?;
    buckets.begin_bucket("cluster")?;
    buckets.begin_bucket("key")?;
    buckets.put_history(history)?;
    put_leases(transaction, buckets)?;
    buckets.begin_bucket("members")?;
    buckets.begin_bucket("members_removed")?;
    buckets.begin_bucket("meta")?;
    buckets.put(b"consistent_index", &history.revision().to_be_bytes())?;
    if history.compacted() > 0 {
        let compacted = revision_name(history.compacted(), 0);
        buckets.put(b"finishedCompactRev", &compacted)?;
        buckets.put(b"scheduledCompactRev", &compacted)?;
    }
    Ok(())
}

fn put_users(transaction: &ReadTransaction, buckets: &mut dyn Buckets) -> Result<(), StoreError> {
    let system = transaction.open_table(SYSTEM).map_err(failed)?;
    buckets.begin_bucket("auth")?;
    let enabled = system.get(SystemRecords::AUTH_ENABLED).map_err(failed)?;
    if let Some(enabled) = enabled {
        let is_enabled = enabled.value() != [0];
        buckets.put(b"authEnabled", &[is_enabled.into()])?;
    }
    if let Some(revision) = system.get(SystemRecords::AUTH_REVISION).map_err(failed)? {
        buckets.put(b"authRevision", revision.value())?;
    }
    for (bucket, prefix) in [
        ("authRoles", SystemRecords::ROLES),
        ("authUsers", SystemRecords::USERS),
    ] {
        buckets.begin_bucket(bucket)?;
        let mut put = Ok(());
        visit_system(&system, prefix, &mut |name, record| {
            put = buckets.put(&name.as_bytes()[prefix.len()..], &record);
            match put {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        })?;
        put?;
    }
    Ok(())
}

fn put_leases(transaction: &ReadTransaction, buckets: &mut dyn Buckets) -> Result<(), StoreError> {
    buckets.begin_bucket("lease")?;
    let leases = transaction.open_table(LEASES).map_err(failed)?;
    let system = transaction.open_table(SYSTEM).map_err(failed)?;
    // As unsigned numbers, negative ids come last.
    let (positive, negative) = (leases.range(0..), leases.range(..0));
    for row in positive.map_err(failed)?.chain(negative.map_err(failed)?) {
        let (id, ttl) = row.map_err(failed)?;
        let mut lease = Lease {
            id: id.value(),
            ttl: ttl.value(),
            remaining_ttl: 0,
        };
        if let Some(record) = system.get(&*lease.record_name()).map_err(failed)? {
            lease.set_record(record.value());
        }
        buckets.put(&lease.id.to_be_bytes(), &lease.encode_to_vec())?;
    }
    Ok(())
}
