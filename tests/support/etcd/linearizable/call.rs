//! The calls of the clients, and the server's answers.

use bytes::Bytes;
use kvwatch_etcd::wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::response_op::Response;
use kvwatch_etcd::wire::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use kvwatch_etcd::wire::mvccpb::KeyValue;
use tonic::Status;

use super::super::Client;
use crate::Rng;

/// The number of keys.
const KEYS: u64 = 3;

/// A call to the server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Call {
    /// Reads a key.
    Get(Bytes),
    /// Reads every key.
    GetAll,
    /// Sets a key to a value.
    Put(Bytes, Bytes),
    /// Deletes a key.
    Delete(Bytes),
    /// If `key` was last changed at the revision `seen`, sets it to `value` and deletes `other`.
    /// Otherwise reads every key.
    Txn {
        /// The key that is compared and set.
        key: Bytes,
        /// Its last change, or 0 for a key that is not there.
        seen: i64,
        /// Its new value.
        value: Bytes,
        /// The key that is deleted.
        other: Bytes,
    },
}

/// The answer to a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The revision of the store once the call is done.
    pub revision: i64,
    /// Whether the comparison of a transaction holds.
    pub succeeded: bool,
    /// What was read, replaced or deleted.
    pub found: Vec<Entry>,
}

/// A key with its value, as the store has it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// The revision that created it.
    pub created: i64,
    /// The revision of its last change.
    pub modified: i64,
    /// The number of its changes since it was created.
    pub version: i64,
}

impl Call {
    /// Any call. `value` must be unique, and `seen` is a revision that the client has seen a key with.
    pub(super) fn random(rng: &mut Rng, value: String, seen: i64) -> Self {
        let first = rng.next_below(KEYS);
        let key = |nth: u64| Bytes::from(format!("k{}", nth % KEYS));
        match rng.next_below(10) {
            0..3 => Self::Get(key(first)),
            3 => Self::GetAll,
            4..7 => Self::Put(key(first), value.into()),
            7 => Self::Delete(key(first)),
            _ => Self::Txn {
                key: key(first),
                seen: if rng.next_below(4) == 0 { 0 } else { seen },
                value: value.into(),
                other: key(first + 1),
            },
        }
    }

    /// Makes the call.
    ///
    /// # Errors
    /// The server's status.
    pub async fn send(&self, client: &Client) -> Result<Answer, Status> {
        let mut kv = client.kv();
        Ok(match self.request() {
            Request::RequestRange(get) => kv.range(get).await?.into_inner().into(),
            Request::RequestPut(put) => kv.put(put).await?.into_inner().into(),
            Request::RequestDeleteRange(delete) => {
                kv.delete_range(delete).await?.into_inner().into()
            }
            Request::RequestTxn(txn) => kv.txn(txn).await?.into_inner().into(),
        })
    }

    fn request(&self) -> Request {
        match self.clone() {
            Self::Get(key) => Request::RequestRange(RangeRequest {
                key,
                ..RangeRequest::default()
            }),
            Self::GetAll => Request::RequestRange(RangeRequest {
                key: "\0".into(),
                range_end: "\0".into(),
                ..RangeRequest::default()
            }),
            Self::Put(key, value) => Request::RequestPut(PutRequest {
                key,
                value,
                prev_kv: true,
                ..PutRequest::default()
            }),
            Self::Delete(key) => Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                prev_kv: true,
                ..DeleteRangeRequest::default()
            }),
            Self::Txn {
                key,
                seen,
                value,
                other,
            } => {
                let operation = |call: Self| RequestOp {
                    request: Some(call.request()),
                };
                let compare = Compare {
                    result: CompareResult::Equal.into(),
                    target: CompareTarget::Mod.into(),
                    key: key.clone(),
                    target_union: Some(TargetUnion::ModRevision(seen)),
                    ..Compare::default()
                };
                let then = [Self::Put(key, value), Self::Delete(other)];
                Request::RequestTxn(TxnRequest {
                    compare: vec![compare],
                    success: then.map(operation).into(),
                    failure: vec![operation(Self::GetAll)],
                })
            }
        }
    }
}

impl Answer {
    /// The last change of the first key found.
    pub(super) fn modified(&self) -> Option<i64> {
        self.found.first().map(|entry| entry.modified)
    }

    fn new(header: Option<ResponseHeader>, found: impl IntoIterator<Item = KeyValue>) -> Self {
        Self {
            revision: header.map_or(0, |header| header.revision),
            succeeded: false,
            found: found.into_iter().map(Entry::from).collect(),
        }
    }
}

impl From<RangeResponse> for Answer {
    fn from(response: RangeResponse) -> Self {
        Self::new(response.header, response.kvs)
    }
}

impl From<PutResponse> for Answer {
    fn from(response: PutResponse) -> Self {
        Self::new(response.header, response.prev_kv)
    }
}

impl From<DeleteRangeResponse> for Answer {
    fn from(response: DeleteRangeResponse) -> Self {
        Self::new(response.header, response.prev_kvs)
    }
}

impl From<TxnResponse> for Answer {
    fn from(response: TxnResponse) -> Self {
        let responses = response.responses.into_iter();
        let answers = responses.map(|each| match each.response.expect("one for each request") {
            Response::ResponseRange(range) => range.into(),
            Response::ResponsePut(put) => put.into(),
            Response::ResponseDeleteRange(delete) => delete.into(),
            Response::ResponseTxn(txn) => Self::from(txn),
        });
        Self {
            found: answers.flat_map(|answer| answer.found).collect(),
            succeeded: response.succeeded,
            ..Self::new(response.header, [])
        }
    }
}

impl From<KeyValue> for Entry {
    fn from(kv: KeyValue) -> Self {
        Self {
            key: kv.key,
            value: kv.value,
            created: kv.create_revision,
            modified: kv.mod_revision,
            version: kv.version,
        }
    }
}
