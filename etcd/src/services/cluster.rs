//! `etcdserverpb.Cluster`, which lists the members and refuses to change them.

use tonic::{Request, Response, Status};

use super::etcd::Etcd;
use super::member_urls::member_urls;
use crate::store::Store;
use crate::wire::etcdserverpb::cluster_server::Cluster;
use crate::wire::etcdserverpb::{
    DowngradeRequest, DowngradeResponse, Member, MemberAddRequest, MemberAddResponse,
    MemberListRequest, MemberListResponse, MemberPromoteRequest, MemberPromoteResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    MoveLeaderRequest, MoveLeaderResponse,
};

/// The way to several members.
const TO_A_CLUSTER: &str = "this server is a cluster of one member. For several, save a snapshot with \
                            `etcdctl snapshot save`, and restore it into a cluster of etcd";

#[tonic::async_trait]
impl<S: Store> Cluster for Etcd<S> {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> Result<Response<MemberListResponse>, Status> {
        self.caller(request.metadata())?;
        let node = &self.history.node;
        let mut members = node.membership().members.clone();
        // A client that syncs its endpoints would be left without any.
        if members.is_empty() {
            return Err(Status::unavailable(
                "kvwatch: this node knows no members yet: try another endpoint",
            ));
        }
        for member in &mut members {
            if member.id == node.id() {
                member.client_ur_ls = member_urls(&member.client_ur_ls, &request);
            }
            if member.peer_ur_ls.is_empty() {
                member.peer_ur_ls.clone_from(&member.client_ur_ls);
            }
        }
        Ok(Response::new(MemberListResponse {
            header: self.header(),
            members,
        }))
    }

    async fn member_add(
        &self,
        request: Request<MemberAddRequest>,
    ) -> Result<Response<MemberAddResponse>, Status> {
        self.caller(request.metadata())?;
        Err(self.refuse_change("adding a member"))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        self.find_member(&request, request.get_ref().id)?;
        if self.history.node.membership().members.len() == 1 {
            return Err(self.refuse_change("removing the last member"));
        }
        Err(self.refuse_change("removing a member"))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        self.find_member(&request, request.get_ref().id)?;
        Err(self.refuse_change("changing the URLs for other members"))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        if self.find_member(&request, request.get_ref().id)?.is_learner {
            return Err(self.refuse_change("promoting a learner"));
        }
        let refused = "etcdserver: can only promote a learner member";
        Err(Status::failed_precondition(refused))
    }
}

impl<S: Store> Etcd<S> {
    /// Returns a member, or etcd's error for an unknown one.
    fn find_member<T>(&self, request: &Request<T>, id: u64) -> Result<Member, Status> {
        self.caller(request.metadata())?;
        let member = self.history.node.membership().member(id).cloned();
        member.ok_or_else(|| Status::not_found("etcdserver: member not found"))
    }

    fn refuse_change(&self, change: &str) -> Status {
        let remedy = if self.history.node.membership().is_stated {
            "the program that runs this cluster manages its members. Use its own tools"
        } else {
            TO_A_CLUSTER
        };
        Status::failed_precondition(format!("kvwatch: {change} is not possible: {remedy}"))
    }

    /// The answer to `Maintenance.MoveLeader`.
    pub(super) fn answer_move_leader(
        &self,
        request: &Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        self.caller(request.metadata())?;
        let membership = self.history.node.membership();
        let leads = membership.leader == Some(self.history.node.id()) && self.leader.exists();
        if membership.is_stated && !leads {
            return Err(Status::failed_precondition("etcdserver: not leader"));
        }
        // It stays where it is, as in etcd. The answer has no header there.
        if request.get_ref().target_id == self.history.node.id() {
            return Ok(Response::new(MoveLeaderResponse::default()));
        }
        Err(self.refuse_change("moving the leader"))
    }

    /// The answer to `Maintenance.Downgrade`.
    pub(super) fn answer_downgrade(
        &self,
        request: &Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        self.caller(request.metadata())?;
        if self.history.node.membership().is_stated {
            return Err(self.refuse_change("a downgrade"));
        }
        Err(Status::failed_precondition(
            "kvwatch: there is no cluster to downgrade: stop the server, and start the older release on a \
             backup from before the upgrade",
        ))
    }
}
