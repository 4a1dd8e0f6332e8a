//! `etcdserverpb.KV`.

use std::sync::Arc;

use prost::Message;
use tonic::codegen::BoxStream;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::authorize::{
    authorize_delete, authorize_put, authorize_range, authorize_txn, write_permission,
};
use super::etcd::{Etcd, unexpected_reply, with_permit};
use super::layer::LargeAnswer;
use super::space::{put_bytes, txn_bytes};
use super::users::{Access, Caller};
use crate::error::RequestError;
use crate::keys::KeyRange;
use crate::limits::Limits;
use crate::rules::{AnswerPermit, Operation, Purpose, Query, Reply, only_reads};
use crate::store::Store;
use crate::wire::etcdserverpb::kv_server::Kv;
use crate::wire::etcdserverpb::request_op::Request as RequestedOperation;
use crate::wire::etcdserverpb::response_op::Response as Answered;
use crate::wire::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use crate::wire::mvccpb::KeyValue;

#[tonic::async_trait]
impl<S: Store> Kv for Etcd<S> {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        // This precedes the permissions, because `etcdctl endpoint health` counts a refusal of those as healthy.
        if !request.get_ref().serializable {
            self.leader.require()?;
        }
        let answer = self.answer_permit(Purpose::Read);
        let read = self.read_current(&answer, move |etcd, answer| {
            let caller = etcd.caller(request.metadata())?;
            let query = Query::range(request.get_ref().clone(), answer)?;
            authorize_range(&caller, request.get_ref())?;
            Ok(query)
        });
        match read.await? {
            Reply::Range(mut response) => {
                self.fill_header(&mut response.header);
                let is_large = Weight::default().add_all(&response.kvs);
                Ok(marked(with_permit(response, Some(answer)), is_large))
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<BoxStream<RangeStreamResponse>>, Status> {
        self.answer_range_stream(request).await
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let caller = self.caller(request.metadata())?;
        let request = request.into_inner();
        self.check_size(&request)?;
        authorize_put(&caller, &request)?;
        let growth = put_bytes(&request);
        let answer = request.prev_kv.then(|| self.answer_permit(Purpose::Write));
        let operation = Operation::put(request)?
            .with_permission(write_permission(&caller))
            .with_answer(answer.clone());
        self.check_alarms(growth).await?;
        match self.write(operation).await? {
            Reply::Put(mut response) => {
                self.fill_header(&mut response.header);
                Ok(with_permit(response, answer))
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let caller = self.caller(request.metadata())?;
        let request = request.into_inner();
        self.check_size(&request)?;
        authorize_delete(&caller, &request)?;
        let answer = request.prev_kv.then(|| self.answer_permit(Purpose::Write));
        let operation = Operation::delete(request)?.with_answer(answer.clone());
        self.check_alarms(0).await?;
        match self.write(operation).await? {
            Reply::Delete(mut response) => {
                self.fill_header(&mut response.header);
                let is_large = Weight::default().add_all(&response.prev_kvs);
                Ok(marked(with_permit(response, answer), is_large))
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        // The layer counts the request for as long as its extensions live.
        let (metadata, extensions, request) = request.into_parts();
        let limits = &self.bounds.limits;
        let purpose = if only_reads(&request) {
            Purpose::Read
        } else {
            Purpose::Write
        };
        let answer = AnswerPermit::of_txn(&self.bounds.quota.answers, limits, purpose);
        // A malformed transaction is refused as such before a missing permission is reported.
        let reply = if purpose == Purpose::Read {
            let read = self.read_current(&answer, move |etcd, answer| {
                let caller = etcd.admit_txn(&metadata, &request)?;
                let query = Query::txn(request.clone(), &etcd.bounds.limits, answer)?;
                authorize_txn(&caller, &request)?;
                Ok(query)
            });
            read.await?
        } else {
            let caller = self.admit_txn(&metadata, &request)?;
            let permitted = authorize_txn(&caller, &request);
            let growth = txn_bytes(&request);
            let operation = Operation::txn(request, limits, Arc::clone(&answer))?;
            permitted?;
            // The store bounds the writes that wait.
            drop((metadata, extensions));
            let operation = operation.with_permission(write_permission(&caller));
            self.check_alarms(growth).await?;
            self.write(operation).await?
        };
        match reply {
            Reply::Txn(mut response) => {
                self.fill_header(&mut response.header);
                let is_large = Weight::default().add_txn(&response);
                Ok(marked(with_permit(response, Some(answer)), is_large))
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        let caller = self.caller(request.metadata())?;
        caller.check(Access::Write, &KeyRange::all())?;
        self.check_alarms(0).await?;
        let CompactionRequest { revision, physical } = request.into_inner();
        self.write(Operation::compact(revision, physical)).await?;
        let header = self.header();
        Ok(Response::new(CompactionResponse { header }))
    }
}

impl<S: Store> Etcd<S> {
    /// Returns the caller of a transaction that is within the limits.
    fn admit_txn(&self, metadata: &MetadataMap, request: &TxnRequest) -> Result<Caller, Status> {
        let caller = self.caller(metadata)?;
        self.check_size(request)?;
        check_operations(request, &self.bounds.limits)?;
        Ok(caller)
    }

    fn check_size(&self, request: &impl Message) -> Result<(), RequestError> {
        if request.encoded_len() > self.bounds.limits.message_bytes {
            return Err(RequestError::RequestTooLarge);
        }
        Ok(())
    }
}

/// The bytes of an answer, as far as they were counted.
#[derive(Default)]
struct Weight(usize);

impl Weight {
    /// Bytes from which on an answer is large. Encoding it takes about a millisecond.
    const LARGE: usize = 1024 * 1024;

    /// Counts some bytes, and as much again as the fields around them take. Returns whether the answer is
    /// large by now.
    fn add(&mut self, bytes: usize) -> bool {
        self.0 += bytes + 64;
        self.0 >= Self::LARGE
    }

    fn add_all(&mut self, kvs: &[KeyValue]) -> bool {
        let mut kvs = kvs.iter();
        kvs.any(|kv| self.add(kv.key.len() + kv.value.len()))
    }

    fn add_txn(&mut self, response: &TxnResponse) -> bool {
        response.responses.iter().any(|part| {
            let is_large = match &part.response {
                Some(Answered::ResponseRange(range)) => self.add_all(&range.kvs),
                Some(Answered::ResponseDeleteRange(deleted)) => self.add_all(&deleted.prev_kvs),
                Some(Answered::ResponsePut(put)) => self.add_all(put.prev_kv.as_slice()),
                Some(Answered::ResponseTxn(nested)) => self.add_txn(nested),
                None => false,
            };
            is_large || self.add(0)
        })
    }
}

/// Has the [layer](super::layer::BoundsLayer) encode a large answer where others do not wait for it.
fn marked<T>(mut response: Response<T>, is_large: bool) -> Response<T> {
    if is_large {
        response.extensions_mut().insert(LargeAnswer);
    }
    response
}

/// Bounds the operations of nested transactions: each may have as many as its parent leaves, so together
/// they could be millions.
fn check_operations(request: &TxnRequest, limits: &Limits) -> Result<(), RequestError> {
    let (operations, is_nested) = count(request);
    if is_nested && operations > limits.txn_operations_in_total {
        return Err(RequestError::TooManyOperations);
    }
    Ok(())
}

/// The number of conditions and operations, and whether some are in a nested transaction.
fn count(request: &TxnRequest) -> (usize, bool) {
    let branches = request.success.iter().chain(&request.failure);
    let mut operations = request.compare.len();
    let mut is_nested = false;
    for operation in branches {
        operations += 1;
        if let Some(RequestedOperation::RequestTxn(nested)) = &operation.request {
            operations += count(nested).0;
            is_nested = true;
        }
    }
    (operations, is_nested)
}

#[cfg(test)]
mod tests {
    use kvwatch::{Builder, Revision};

    use super::*;
    use crate::error::StoreError;
    use crate::rules::Answer;
    use crate::transaction::{ReadTransaction, Visitor};
    use crate::wire::etcdserverpb::RequestOp;

    struct Empty;

    impl ReadTransaction for Empty {
        fn revision(&self) -> Revision {
            1
        }

        fn scan(&self, _: &KeyRange, _: Revision, _: Visitor<'_>) -> Result<(), StoreError> {
            Ok(())
        }
    }

    impl Store for Empty {
        async fn read(&self, query: Query) -> Result<Answer, StoreError> {
            query.run(self)
        }

        async fn write(&self, _: Operation) -> Result<Answer, StoreError> {
            Err(StoreError::Unsupported)
        }

        fn event(&self, event: kvwatch::EventRef<'_>) -> crate::wire::mvccpb::Event {
            crate::record::event(event)
        }
    }

    fn txn(success: Vec<RequestedOperation>) -> TxnRequest {
        let operation = |request| RequestOp {
            request: Some(request),
        };
        TxnRequest {
            success: success.into_iter().map(operation).collect(),
            ..TxnRequest::default()
        }
    }

    fn reads(count: usize) -> TxnRequest {
        let read = RequestedOperation::RequestRange(RangeRequest {
            key: "k".into(),
            ..RangeRequest::default()
        });
        txn(vec![read; count])
    }

    #[tokio::test]
    async fn nested_transactions_share_a_total() {
        let (_publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
        let call = async |request: TxnRequest, limits: Limits| {
            let etcd = Etcd::builder(hub.clone(), Arc::new(Empty)).limits(limits);
            let answer = etcd.build().txn(Request::new(request)).await;
            answer
                .map(drop)
                .map_err(|status| status.message().to_owned())
        };
        let nested = |count, each| txn(vec![RequestedOperation::RequestTxn(reads(each)); count]);
        let limits = Limits::default();
        assert!(
            call(nested(128, 127), limits.clone()).await.is_err(),
            "0 are left"
        );
        assert!(call(nested(100, 28), limits.clone()).await.is_ok());
        let refused = Err(RequestError::TooManyOperations.message().to_owned());
        let total = |txn_operations_in_total| Limits {
            txn_operations_in_total,
            ..Limits::default()
        };
        assert!(call(nested(100, 28), total(2900)).await.is_ok());
        assert_eq!(call(nested(100, 28), total(2899)).await, refused);
        // Where more operations are allowed to one, that counts.
        assert!(call(reads(128), total(1)).await.is_ok());
    }
}
