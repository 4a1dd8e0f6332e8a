//! `etcdserverpb.Maintenance`.

use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::etcd::Etcd;
use crate::error::RequestError;
use crate::store::{Size, Store};
use crate::wire::etcdserverpb::maintenance_server::Maintenance;
use crate::wire::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};

#[tonic::async_trait]
impl<S: Store> Maintenance for Etcd<S> {
    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        self.answer_alarm(request).await
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        self.caller(request.metadata())?;
        let size = divisible(self.store.size());
        let revision = self.current().hub.revision();
        let mut errors = self.faults();
        let membership = self.history.node.membership();
        let leader = membership.leader.filter(|_| self.leader.exists());
        if leader.is_none() {
            errors.push(RequestError::NoLeader.to_string());
        }
        let own = membership.member(self.history.node.id());
        Ok(Response::new(StatusResponse {
            header: self.header(),
            version: self.history.node.identity.version.clone(),
            db_size: size.allocated.cast_signed(),
            leader: leader.unwrap_or(0),
            raft_index: revision,
            raft_term: membership.term,
            raft_applied_index: revision,
            errors,
            db_size_in_use: size.used.cast_signed(),
            is_learner: own.is_some_and(|member| member.is_learner),
        }))
    }

    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        self.answer_defragment(request).await
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        self.answer_hash(request).await
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        self.answer_hash_kv(request).await
    }

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<BoxStream<SnapshotResponse>>, Status> {
        self.answer_snapshot(request).await
    }

    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        self.answer_move_leader(&request)
    }

    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        self.answer_downgrade(&request)
    }
}

/// A size that clients can divide by, as `etcdctl endpoint status` does. A store of unknown size is
/// reported as one byte, in use.
fn divisible(size: Size) -> Size {
    let allocated = size.allocated.max(size.used).max(1);
    let is_unknown = size == Size::default();
    Size {
        allocated,
        used: if is_unknown { allocated } else { size.used },
    }
}
