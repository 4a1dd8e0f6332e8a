//! A request that may write, with etcd's rules in it.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use prost::Message;

use super::answer::{Answer, Reply};
use super::answer_quota::AnswerPermit;
use super::check;
use super::key_permission::KeyPermission;
use super::txn;
use super::write::{OperationTxn, SystemChange};
use crate::error::{Fault, RequestError, StoreError};
use crate::leases::{MAX_TTL, MIN_TTL};
use crate::limits::Limits;
use crate::transaction::WriteTransaction;
use crate::wire::etcdserverpb::request_op::Request;
use crate::wire::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};

/// The memory of the keys that an expired lease deletes under one revision. Other writes wait meanwhile.
const EXPIRE_BYTES: usize = 1024 * 1024;

/// A request that may write.
///
/// ```
/// use kvwatch_etcd::Operation;
/// use kvwatch_etcd::wire::etcdserverpb::PutRequest;
///
/// let put = Operation::put(PutRequest {
///     key: "a".into(),
///     value: "1".into(),
///     ..PutRequest::default()
/// })?;
/// assert!(put.is_small());
/// // A lease may have many keys.
/// assert!(!Operation::revoke(7).is_small());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "an operation does nothing until it is run"]
pub struct Operation {
    kind: OperationKind,
    /// `None` if the caller may write everything.
    permission: Option<KeyPermission>,
    /// Counts the answer. `None` if it is small, or for no client.
    answer: Option<Arc<AnswerPermit>>,
}

#[derive(Clone, Debug)]
enum OperationKind {
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    /// With the time until which it may read before it writes.
    Txn(TxnRequest, Option<Instant>),
    Compact {
        revision: i64,
        physical: bool,
    },
    Grant {
        lease: i64,
        ttl: i64,
    },
    Revoke {
        lease: i64,
        /// The most memory that the keys may take which one run deletes.
        most_bytes: usize,
    },
    System(System),
}

#[derive(Clone)]
struct System(Arc<SystemChange>);

impl fmt::Debug for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("System")
    }
}

impl Operation {
    fn new(kind: OperationKind) -> Self {
        Self {
            kind,
            permission: None,
            answer: None,
        }
    }

    /// Requires this permission for the keys that only the transaction knows: those of the leases
    /// that the operation attaches keys to or revokes.
    pub(crate) fn with_permission(self, permission: Option<KeyPermission>) -> Self {
        Self { permission, ..self }
    }

    /// Counts the keys that the operation returns. It is refused before it writes if they are too many.
    pub(crate) fn with_answer(self, answer: Option<Arc<AnswerPermit>>) -> Self {
        Self { answer, ..self }
    }

    /// A put, as the service makes it of a request. Public so that a store's tests can write
    /// without a client.
    ///
    /// ```
    /// use kvwatch_etcd::wire::etcdserverpb::PutRequest;
    /// use kvwatch_etcd::{Operation, RequestError};
    ///
    /// let no_key = PutRequest::default();
    /// assert_eq!(Operation::put(no_key).unwrap_err(), RequestError::EmptyKey);
    /// ```
    ///
    /// # Errors
    /// If etcd refuses the request whatever the store holds, for example an empty key.
    pub fn put(request: PutRequest) -> Result<Self, RequestError> {
        check::put(&request)?;
        Ok(Self::new(OperationKind::Put(request)))
    }

    pub(crate) fn delete(request: DeleteRangeRequest) -> Result<Self, RequestError> {
        check::delete(&request)?;
        Ok(Self::new(OperationKind::Delete(request)))
    }

    pub(crate) fn txn(
        request: TxnRequest,
        limits: &Limits,
        answer: Arc<AnswerPermit>,
    ) -> Result<Self, RequestError> {
        check::txn(&request, limits.txn_operations)?;
        let kind = OperationKind::Txn(request, limits.txn_deadline());
        Ok(Self::new(kind).with_answer(Some(answer)))
    }

    /// Makes the revisions below this one unreadable, as a client requests it. If it is `physical`, it is
    /// answered once their space is free.
    ///
    /// ```
    /// use kvwatch_etcd::{Operation, Store, StoreError};
    ///
    /// /// Keeps the last 1,000 revisions.
    /// async fn compact(store: &impl Store, revision: i64) -> Result<(), StoreError> {
    ///     let _answer = store.write(Operation::compact(revision - 1000, false)).await?;
    ///     Ok(())
    /// }
    /// ```
    pub fn compact(revision: i64, physical: bool) -> Self {
        Self::new(OperationKind::Compact { revision, physical })
    }

    /// A new lease of at least [`MIN_TTL`] seconds. With 0 as its id, an unused id is chosen.
    pub(crate) fn grant(lease: i64, ttl: i64) -> Result<Self, RequestError> {
        if ttl > MAX_TTL {
            return Err(RequestError::LeaseTooLong);
        }
        let ttl = ttl.max(MIN_TTL);
        Ok(Self::new(OperationKind::Grant { lease, ttl }))
    }

    /// Changes system records. The change sees what earlier operations have written.
    pub(crate) fn system(
        change: impl Fn(&mut dyn WriteTransaction) -> Result<(), Fault> + Send + Sync + 'static,
    ) -> Self {
        Self::new(OperationKind::System(System(Arc::new(change))))
    }

    /// Ends a lease and deletes its keys, under one revision, as a client requests it. A lease that does
    /// not exist is left alone.
    pub fn revoke(lease: i64) -> Self {
        let most_bytes = usize::MAX;
        Self::new(OperationKind::Revoke { lease, most_bytes })
    }

    /// The same for a lease that has [`expired`](crate::Leases::expired). A store runs it for each.
    ///
    /// A lease may have very many keys, and other writes wait while they are deleted. So one run deletes
    /// keys of at most 1 MiB, counting about 100 bytes besides each name: some 9,000. If there are more,
    /// the lease stays among the expired ones, and the next run goes on.
    ///
    /// ```
    /// use std::time::Instant;
    ///
    /// use kvwatch_etcd::{Operation, Store, StoreError};
    ///
    /// /// Ends the leases that have expired.
    /// async fn expire(store: &impl Store) -> Result<(), StoreError> {
    ///     for lease in store.leases().expired(Instant::now()) {
    ///         let _answer = store.write(Operation::expire(lease)).await?;
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub fn expire(lease: i64) -> Self {
        let most_bytes = EXPIRE_BYTES;
        Self::new(OperationKind::Revoke { lease, most_bytes })
    }

    /// The bytes of the encoded request, approximately. A store can bound the memory of waiting
    /// operations with it.
    ///
    /// ```
    /// use kvwatch_etcd::{Operation, StoreError};
    ///
    /// /// The operations that wait for the store's writer.
    /// #[derive(Default)]
    /// struct Waiting {
    ///     operations: Vec<Operation>,
    ///     bytes: usize,
    /// }
    ///
    /// impl Waiting {
    ///     fn push(&mut self, operation: Operation) -> Result<(), StoreError> {
    ///         if self.bytes + operation.size() > 64 * 1024 * 1024 {
    ///             return Err(StoreError::Busy);
    ///         }
    ///         self.bytes += operation.size();
    ///         self.operations.push(operation);
    ///         Ok(())
    ///     }
    /// }
    /// # let mut waiting = Waiting::default();
    /// # waiting.push(Operation::revoke(7)).unwrap();
    /// # assert!(waiting.bytes > 0);
    /// ```
    #[must_use]
    pub fn size(&self) -> usize {
        match &self.kind {
            OperationKind::Put(request) => request.encoded_len(),
            OperationKind::Delete(request) => request.encoded_len(),
            OperationKind::Txn(request, _) => request.encoded_len(),
            OperationKind::Compact { .. }
            | OperationKind::Grant { .. }
            | OperationKind::Revoke { .. }
            | OperationKind::System(_) => 16,
        }
    }

    /// Whether the operation reads and writes at most one key. Any other operation may go through the whole
    /// store, and should not block a thread that serves other calls.
    #[must_use]
    pub fn is_small(&self) -> bool {
        match &self.kind {
            // A lease may have any number of keys, and the permission is for all of them.
            OperationKind::Put(request) => request.lease == 0 || self.permission.is_none(),
            OperationKind::Delete(request) => request.range_end.is_empty(),
            _ => false,
        }
    }

    /// The keys that the operation is likely to put. For a transaction, these are the puts of its success branch,
    /// without nested transactions. A put reads its key first, so a store can prefetch these keys.
    ///
    /// ```
    /// use kvwatch_etcd::Operation;
    /// use kvwatch_etcd::wire::etcdserverpb::PutRequest;
    ///
    /// let put = Operation::put(PutRequest { key: "a".into(), ..PutRequest::default() })?;
    /// assert!(put.likely_puts().eq([&"a"]));
    /// assert_eq!(Operation::revoke(7).likely_puts().count(), 0);
    /// # Ok::<(), kvwatch_etcd::RequestError>(())
    /// ```
    pub fn likely_puts(&self) -> impl DoubleEndedIterator<Item = &Bytes> {
        let (put, requests) = match &self.kind {
            OperationKind::Put(put) => (Some(put), &[][..]),
            OperationKind::Txn(txn, _) => (None, &txn.success[..]),
            _ => (None, &[][..]),
        };
        let puts = requests.iter().filter_map(|step| match &step.request {
            Some(Request::RequestPut(put)) => Some(put),
            _ => None,
        });
        put.into_iter().chain(puts).map(|put| &put.key)
    }

    /// Whether the operation is a compaction whose caller wants the space to be free when it is
    /// answered.
    #[must_use]
    pub fn is_physical_compaction(&self) -> bool {
        matches!(self.kind, OperationKind::Compact { physical: true, .. })
    }

    /// Runs the operation. For the transaction of [`Store::write`](crate::Store::write), once per
    /// operation. If that transaction fails, a clone of the operation can run in another one.
    ///
    /// An operation that etcd's rules refuse writes nothing, and the refusal is an answer, not an
    /// error.
    ///
    /// ```
    /// # use std::collections::BTreeMap;
    /// # use bytes::Bytes;
    /// # use kvwatch::Revision;
    /// # use kvwatch_etcd::{KeyRange, ReadTransaction, StoreError, Visitor, WriteTransaction};
    /// # use kvwatch_etcd::wire::mvccpb::KeyValue;
    /// use kvwatch_etcd::Operation;
    /// use kvwatch_etcd::wire::etcdserverpb::PutRequest;
    ///
    /// # #[derive(Default)]
    /// # struct Map(BTreeMap<Bytes, KeyValue>);
    /// # impl ReadTransaction for Map {
    /// #     fn revision(&self) -> Revision {
    /// #         1
    /// #     }
    /// #     fn scan(&self, keys: &KeyRange, _: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
    /// #         let mut keys = self.0.range::<[u8], _>(keys.bounds());
    /// #         let _ = keys.try_for_each(|(_, kv)| visit(kv.clone()));
    /// #         Ok(())
    /// #     }
    /// # }
    /// # impl WriteTransaction for Map {
    /// #     fn put(&mut self, kv: KeyValue, _: Option<KeyValue>) -> Result<(), StoreError> {
    /// #         self.0.insert(kv.key.clone(), kv);
    /// #         Ok(())
    /// #     }
    /// #     fn delete(&mut self, old: KeyValue) -> Result<(), StoreError> {
    /// #         self.0.remove(&old.key);
    /// #         Ok(())
    /// #     }
    /// # }
    /// // Keeps the value of a key that does not exist, so the client receives an error.
    /// let put = Operation::put(PutRequest {
    ///     key: "a".into(),
    ///     ignore_value: true,
    ///     ..PutRequest::default()
    /// })?;
    /// let mut map = Map::default();
    /// let answer = put.run(&mut map);
    /// assert!(answer.is_ok() && map.0.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// If the transaction fails. Nothing that the operation wrote may remain then.
    pub fn run(self, transaction: &mut dyn WriteTransaction) -> Result<Answer, StoreError> {
        let mut operation = OperationTxn::new(transaction, self.permission.as_ref());
        let answer = self.answer.as_deref();
        if let Some(answer) = answer {
            // What a run counted whose transaction failed.
            answer.release();
        }
        let result = match self.kind {
            OperationKind::Put(request) => operation.put_call(request, answer).map(Reply::Put),
            OperationKind::Delete(request) => {
                operation.delete_call(request, answer).map(Reply::Delete)
            }
            OperationKind::Txn(request, deadline) => {
                txn::run(&mut operation, &request, deadline, answer).map(Reply::Txn)
            }
            OperationKind::Compact { revision, .. } => {
                operation.compact(revision).map(|()| Reply::Compacted)
            }
            OperationKind::Grant { lease, ttl } => operation
                .grant(lease, ttl)
                .map(|lease| Reply::Granted { lease, ttl }),
            OperationKind::Revoke { lease, most_bytes } => operation
                .revoke(lease, most_bytes)
                .map(|revision| Reply::Revoked { revision }),
            OperationKind::System(change) => {
                operation.change_system(&*change.0).map(|()| Reply::System)
            }
        };
        if let Some(answer) = answer {
            answer.end(result.is_ok());
        }
        Answer::from_result(result)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::thread;
    use std::time::Duration;

    use bytes::Bytes;
    use kvwatch::Revision;

    use super::*;
    use crate::keys::KeyRange;
    use crate::transaction::{KeyVisitor, ReadTransaction, Visitor};
    use crate::wire::etcdserverpb::response_op::Response;
    use crate::wire::etcdserverpb::{RangeRequest, RangeResponse, RequestOp};
    use crate::wire::mvccpb::KeyValue;

    /// A store at revision 5 without older states, with one lease that has all keys.
    #[derive(Default)]
    struct Map {
        keys: BTreeMap<Bytes, KeyValue>,
        has_written: bool,
        has_ended_lease: bool,
        ttl: Option<i64>,
    }

    impl ReadTransaction for Map {
        fn revision(&self) -> Revision {
            5
        }

        fn compacted(&self) -> Revision {
            5 + Revision::from(self.has_written)
        }

        fn scan(&self, keys: &KeyRange, _: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
            let mut found = self.keys.range::<[u8], _>(keys.bounds());
            let _ = found.try_for_each(|(_, kv)| visit(kv.clone()));
            Ok(())
        }

        fn has_lease(&self, _: i64) -> Result<bool, StoreError> {
            Ok(!self.has_ended_lease)
        }

        fn lease_keys(&self, _: i64, visit: KeyVisitor<'_>) -> Result<(), StoreError> {
            let _ = self.keys.keys().cloned().try_for_each(visit);
            Ok(())
        }
    }

    impl WriteTransaction for Map {
        fn put(&mut self, kv: KeyValue, _: Option<KeyValue>) -> Result<(), StoreError> {
            self.keys.insert(kv.key.clone(), kv);
            self.has_written = true;
            Ok(())
        }

        fn delete(&mut self, old: KeyValue) -> Result<(), StoreError> {
            self.keys.remove(&old.key);
            self.has_written = true;
            Ok(())
        }

        fn grant(&mut self, _: i64, ttl: i64) -> Result<(), StoreError> {
            self.ttl = Some(ttl);
            Ok(())
        }

        fn revoke(&mut self, _: i64) -> Result<(), StoreError> {
            self.has_ended_lease = true;
            Ok(())
        }
    }

    fn put(value: &'static str) -> PutRequest {
        PutRequest {
            key: "a".into(),
            value: value.into(),
            ..PutRequest::default()
        }
    }

    fn get(revision: i64) -> Request {
        Request::RequestRange(RangeRequest {
            key: "a".into(),
            revision,
            ..RangeRequest::default()
        })
    }

    /// Puts this value, and reads the key before and after that.
    fn txn(value: &'static str, limits: Limits) -> Operation {
        let requests = [get(0), Request::RequestPut(put(value)), get(5), get(0)];
        let operation = |request| RequestOp {
            request: Some(request),
        };
        let request = TxnRequest {
            success: requests.map(operation).into(),
            ..TxnRequest::default()
        };
        let answer = AnswerPermit::of_txn(
            &Arc::default(),
            &Arc::new(limits.clone()),
            crate::rules::Purpose::Write,
        );
        Operation::txn(request, &limits, answer).unwrap()
    }

    /// The revision and the value of each answer to a range.
    fn reads(answer: Answer) -> Vec<(i64, Bytes)> {
        let Ok(Reply::Txn(answer)) = answer.0 else {
            panic!("{answer:?}");
        };
        let responses = answer.responses.into_iter();
        let ranges = responses.filter_map(|response| match response.response {
            Some(Response::ResponseRange(range)) => Some(range),
            _ => None,
        });
        let read = |mut range: RangeResponse| {
            let value = range.kvs.remove(0).value;
            (range.header.unwrap().revision, value)
        };
        ranges.map(read).collect()
    }

    #[test]
    fn a_read_at_a_revision_does_not_see_what_its_transaction_wrote() {
        let mut map = Map::default();
        let first = Operation::put(put("old")).unwrap().run(&mut map);
        assert!(first.unwrap().0.is_ok());
        map.has_written = false;
        let answer = txn("new", Limits::default()).run(&mut map).unwrap();
        let expected = [(5, "old"), (6, "old"), (6, "new")];
        let expected = expected.map(|(revision, value)| (revision, value.into()));
        assert_eq!(reads(answer), expected);
    }

    /// A thousand of them would otherwise have a thousand times as long.
    #[test]
    fn a_transaction_that_has_waited_for_too_long_reads_nothing() {
        let limits = Limits {
            txn_read_time: Duration::from_millis(1),
            ..Limits::default()
        };
        let operation = txn("new", limits);
        thread::sleep(Duration::from_millis(1));
        let mut map = Map::default();
        let answer = operation.run(&mut map).unwrap();
        assert_eq!(answer.0.unwrap_err(), RequestError::TxnTooSlow);
        assert!(map.keys.is_empty());
    }

    #[test]
    fn an_expired_lease_with_many_keys_ends_in_parts() {
        const KEY: usize = 64 * 1024;
        let key = |nth: usize| {
            let mut key = vec![b'k'; KEY];
            key[..8].copy_from_slice(&nth.to_be_bytes());
            let key = Bytes::from(key);
            let kv = KeyValue {
                key: key.clone(),
                ..KeyValue::default()
            };
            (key, kv)
        };
        let mut map = Map {
            keys: (0..EXPIRE_BYTES / KEY + 10).map(key).collect(),
            ..Map::default()
        };
        assert!(Operation::expire(7).run(&mut map).unwrap().0.is_ok());
        assert_eq!((map.keys.len(), map.has_ended_lease), (10, false));
        assert_eq!(map.ttl, Some(0), "it does not live again after a restart");
        assert!(Operation::expire(7).run(&mut map).unwrap().0.is_ok());
        assert_eq!((map.keys.len(), map.has_ended_lease), (0, true));
    }

    #[test]
    fn an_operation_that_runs_again_counts_its_answer_once() {
        let limits = Limits {
            // Enough for one answer.
            txn_answer_bytes: 1500,
            ..Limits::default()
        };
        let mut map = Map::default();
        let first = Operation::put(put("old")).unwrap().run(&mut map);
        assert!(first.unwrap().0.is_ok());
        let operation = txn("new", limits);
        for _ in 0..10 {
            map.has_written = false;
            let answer = operation.clone().run(&mut map).unwrap();
            assert_eq!(reads(answer).len(), 3);
        }
    }
}
