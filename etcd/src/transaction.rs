//! The two transactions that etcd's rules run in.

use std::ops::ControlFlow;

use bytes::Bytes;
use kvwatch::Revision;

use crate::error::StoreError;
use crate::keys::KeyRange;
use crate::wire::mvccpb::KeyValue;

/// What [`ReadTransaction::scan`] calls for each key, until it breaks.
pub type Visitor<'a> = &'a mut dyn FnMut(KeyValue) -> ControlFlow<()>;

/// What [`ReadTransaction::lease_keys`] calls for each key, until it breaks.
pub type KeyVisitor<'a> = &'a mut dyn FnMut(Bytes) -> ControlFlow<()>;

/// What [`ReadTransaction::system_records`] calls with each name and record, until it breaks.
pub type RecordVisitor<'a> = &'a mut dyn FnMut(&str, Bytes) -> ControlFlow<()>;

/// What a visitor returns to be called again if `condition` holds.
pub(crate) fn continue_if(condition: bool) -> ControlFlow<()> {
    if condition {
        ControlFlow::Continue(())
    } else {
        ControlFlow::Break(())
    }
}

/// A view of a store.
///
/// ```
/// use std::collections::BTreeMap;
///
/// use bytes::Bytes;
/// use kvwatch::Revision;
/// use kvwatch_etcd::wire::mvccpb::KeyValue;
/// use kvwatch_etcd::{KeyRange, ReadTransaction, StoreError, Visitor};
///
/// /// A store that keeps no older states.
/// struct Map {
///     revision: Revision,
///     keys: BTreeMap<Bytes, KeyValue>,
/// }
///
/// impl ReadTransaction for Map {
///     fn revision(&self) -> Revision {
///         self.revision
///     }
///
///     fn scan(&self, keys: &KeyRange, _: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
///         let mut keys = self.keys.range::<[u8], _>(keys.bounds());
///         let _ = keys.try_for_each(|(_, kv)| visit(kv.clone()));
///         Ok(())
///     }
/// }
///
/// let port = KeyValue {
///     key: "app/port".into(),
///     value: "80".into(),
///     ..KeyValue::default()
/// };
/// let map = Map {
///     revision: 2,
///     keys: BTreeMap::from([(port.key.clone(), port)]),
/// };
/// assert_eq!(map.count(&KeyRange::prefix("app/"), 2)?, 1);
/// assert_eq!(map.get(&"app/port".into(), 2)?.unwrap().value, "80");
/// # Ok::<(), StoreError>(())
/// ```
pub trait ReadTransaction {
    /// The last revision committed before this view. In a write transaction, its own writes belong
    /// to the revision after this one.
    fn revision(&self) -> Revision;

    /// The oldest revision that can be read: the store is compacted up to it. 0 if the store never
    /// was compacted. Default: the last one, for a store that keeps no older states. No older state is
    /// read once a transaction has written.
    fn compacted(&self) -> Revision {
        self.revision()
    }

    /// Calls `visit` with every key of the range as it was at `revision`, ascending, until `visit`
    /// breaks. The revision is neither compacted nor in the future, and the range is not
    /// [empty](KeyRange::is_empty).
    ///
    /// # Errors
    /// If the store cannot be read.
    fn scan(
        &self,
        keys: &KeyRange,
        revision: Revision,
        visit: Visitor<'_>,
    ) -> Result<(), StoreError>;

    /// Counts the keys that [`scan`](Self::scan) would visit. A store that can count without
    /// reading values should override it.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn count(&self, keys: &KeyRange, revision: Revision) -> Result<u64, StoreError> {
        let mut count = 0;
        self.scan(keys, revision, &mut |_| {
            count += 1;
            ControlFlow::Continue(())
        })?;
        Ok(count)
    }

    /// One key as it was at `revision`.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn get(&self, key: &Bytes, revision: Revision) -> Result<Option<KeyValue>, StoreError> {
        let mut found = None;
        self.scan(&KeyRange::one(key.clone()), revision, &mut |kv| {
            found = Some(kv);
            ControlFlow::Break(())
        })?;
        Ok(found)
    }

    /// Whether the lease exists. Default: no, for a store without leases.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn has_lease(&self, lease: i64) -> Result<bool, StoreError> {
        let _ = lease;
        Ok(false)
    }

    /// Calls `visit` with every key that is attached to a lease, ascending, until `visit` breaks.
    /// Called for leases that exist. Default: unsupported.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn lease_keys(&self, lease: i64, visit: KeyVisitor<'_>) -> Result<(), StoreError> {
        let _ = (lease, visit);
        Err(StoreError::Unsupported)
    }

    /// Calls `visit` with every system record whose name begins with `prefix`, ascending, until `visit`
    /// breaks. System records belong to the services: users, roles, alarms. They have no revisions, and
    /// nobody watches them. Default: none, for a store without them.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn system_records(&self, prefix: &str, visit: RecordVisitor<'_>) -> Result<(), StoreError> {
        let _ = (prefix, visit);
        Ok(())
    }

    /// One system record.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn system_record(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let mut found = None;
        self.system_records(name, &mut |next, record| {
            found = (next == name).then_some(record);
            ControlFlow::Break(())
        })?;
        Ok(found)
    }
}

/// A transaction that writes. Its puts and deletes share one revision, the one after
/// [`revision`](ReadTransaction::revision). Reads at that revision see the writes so far.
///
/// ```
/// # use std::collections::BTreeMap;
/// # use bytes::Bytes;
/// # use kvwatch::Revision;
/// # use kvwatch_etcd::{KeyRange, ReadTransaction, Visitor};
/// use kvwatch::Change;
/// use kvwatch_etcd::wire::{etcdserverpb::PutRequest, mvccpb::KeyValue};
/// use kvwatch_etcd::{Operation, StoreError, WriteTransaction};
///
/// /// A map, and the changes to publish once they are committed.
/// #[derive(Default)]
/// struct Map {
///     keys: BTreeMap<Bytes, KeyValue>,
///     changes: Vec<Change>,
/// }
/// # impl ReadTransaction for Map {
/// #     fn revision(&self) -> Revision {
/// #         1
/// #     }
/// #     fn scan(&self, keys: &KeyRange, _: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
/// #         let mut keys = self.keys.range::<[u8], _>(keys.bounds());
/// #         let _ = keys.try_for_each(|(_, kv)| visit(kv.clone()));
/// #         Ok(())
/// #     }
/// # }
///
/// impl WriteTransaction for Map {
///     fn put(&mut self, kv: KeyValue, _: Option<KeyValue>) -> Result<(), StoreError> {
///         self.changes.push(Change::put(kv.key.clone(), kv.value.clone()));
///         self.keys.insert(kv.key.clone(), kv);
///         Ok(())
///     }
///
///     fn delete(&mut self, old: KeyValue) -> Result<(), StoreError> {
///         self.keys.remove(&old.key);
///         self.changes.push(Change::delete(old.key));
///         Ok(())
///     }
/// }
///
/// let mut map = Map::default();
/// let put = Operation::put(PutRequest {
///     key: "a".into(),
///     value: "1".into(),
///     ..PutRequest::default()
/// })?;
/// let _answer = put.run(&mut map)?;
/// // An empty store is at revision 1, so this is revision 2.
/// assert_eq!(map.keys["a".as_bytes()].create_revision, 2);
/// assert_eq!(map.changes.len(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub trait WriteTransaction: ReadTransaction {
    /// Replaces `old`, the key's current state, with `kv`. Attaches the key to `kv.lease` unless
    /// that is 0.
    ///
    /// # Errors
    /// If the store cannot be written.
    fn put(&mut self, kv: KeyValue, old: Option<KeyValue>) -> Result<(), StoreError>;

    /// Deletes a key. `old` is its current state, which must remain readable at older revisions. A
    /// watch that starts at the delete's revision must receive the delete, even if the store is
    /// compacted up to that revision.
    ///
    /// # Errors
    /// If the store cannot be written.
    fn delete(&mut self, old: KeyValue) -> Result<(), StoreError>;

    /// Compacts the store: revisions below this one need not remain readable. The store must pass
    /// the compaction on to [`Publisher::compact`](kvwatch::Publisher::compact). It may free the
    /// space later, but before it answers an operation that
    /// [asks for it](crate::Operation::is_physical_compaction). Default: unsupported, for a store
    /// that keeps no older states, or all of them.
    ///
    /// # Errors
    /// If the store cannot be written.
    fn compact(&mut self, revision: Revision) -> Result<(), StoreError> {
        let _ = revision;
        Err(StoreError::Unsupported)
    }

    /// Creates a lease of `ttl` seconds. Once that is durable, the store must add it to
    /// [`Store::leases`](crate::Store::leases). Default: unsupported. A store with leases has all the
    /// functions that name them.
    ///
    /// A `ttl` of 0 is that of a lease that exists and has expired, with keys left: it keeps them.
    ///
    /// # Errors
    /// If the store cannot be written.
    fn grant(&mut self, lease: i64, ttl: i64) -> Result<(), StoreError> {
        let _ = (lease, ttl);
        Err(StoreError::Unsupported)
    }

    /// Removes a lease, whose keys were deleted before. Once that is durable, the store must remove
    /// it from [`Store::leases`](crate::Store::leases). Default: unsupported.
    ///
    /// # Errors
    /// If the store cannot be written.
    fn revoke(&mut self, lease: i64) -> Result<(), StoreError> {
        let _ = lease;
        Err(StoreError::Unsupported)
    }

    /// Sets a [system record](ReadTransaction::system_records), or removes it. The write has no revision.
    /// Default: unsupported.
    ///
    /// # Errors
    /// If the store cannot be written.
    fn set_system_record(&mut self, name: &str, record: Option<Bytes>) -> Result<(), StoreError> {
        let _ = (name, record);
        Err(StoreError::Unsupported)
    }
}

#[cfg(test)]
mod tests {
    use tonic::{Code, Status};

    use super::*;

    /// A view of keys that never change.
    struct View(&'static [&'static str]);

    impl ReadTransaction for View {
        fn revision(&self) -> Revision {
            7
        }

        fn scan(&self, keys: &KeyRange, _: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
            let found = self.0.iter().filter(|key| keys.contains(key.as_bytes()));
            let _ = found.copied().try_for_each(|key| {
                visit(KeyValue {
                    key: key.into(),
                    ..KeyValue::default()
                })
            });
            Ok(())
        }
    }

    impl WriteTransaction for View {
        fn put(&mut self, _: KeyValue, _: Option<KeyValue>) -> Result<(), StoreError> {
            Ok(())
        }

        fn delete(&mut self, _: KeyValue) -> Result<(), StoreError> {
            Ok(())
        }
    }

    #[test]
    fn a_store_without_leases_and_older_states_says_that_it_has_none() {
        let mut view = View(&["a"]);
        assert_eq!((view.compacted(), view.has_lease(7).unwrap()), (7, false));
        let keys = view.lease_keys(7, &mut |_| ControlFlow::Continue(()));
        assert_eq!(view.system_record("a").unwrap(), None);
        let record = view.set_system_record("a", None);
        for refused in [
            keys,
            view.grant(7, 60),
            view.revoke(7),
            view.compact(5),
            record,
        ] {
            let status = Status::from(refused.unwrap_err());
            assert_eq!(status.code(), Code::Unimplemented);
        }
    }

    #[test]
    fn a_scan_is_enough_to_count_and_to_get() {
        let view = View(&["a", "b", "c"]);
        let count = |start, end| view.count(&KeyRange::from_wire(start, end), 7).unwrap();
        assert_eq!(
            [count("a", "\0"), count("b", ""), count("d", "")],
            [3, 1, 0]
        );
        let get = |key: &'static str| view.get(&key.into(), 7).unwrap().map(|kv| kv.key);
        assert_eq!([get("b"), get("d")], [Some("b".into()), None]);
    }
}
