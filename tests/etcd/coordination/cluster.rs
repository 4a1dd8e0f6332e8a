//! Calls that need several members.

use kvwatch_etcd::wire::etcdserverpb::{
    DowngradeRequest, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest,
    MoveLeaderRequest,
};
use tonic::Code;

use super::local;

#[tokio::test]
async fn cluster_changes_are_refused_with_a_remedy() {
    let (_local, client) = local().await;
    let (mut cluster, mut maintenance) = (client.cluster(), client.maintenance());
    let remove = |id| MemberRemoveRequest { id };
    let refused = [
        cluster
            .member_add(MemberAddRequest::default())
            .await
            .map(drop),
        cluster.member_remove(remove(1)).await.map(drop),
        maintenance
            .move_leader(MoveLeaderRequest::default())
            .await
            .map(drop),
    ];
    for refused in refused.map(Result::unwrap_err) {
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(
            refused.message().contains("etcdctl snapshot save"),
            "{refused}"
        );
    }
    // It stays the leader.
    let target_id = 1;
    let moved = maintenance.move_leader(MoveLeaderRequest { target_id });
    assert_eq!(moved.await.unwrap().get_ref().header, None);
    let unknown = cluster.member_remove(remove(7)).await.unwrap_err();
    assert_eq!(unknown.message(), "etcdserver: member not found");
    let promote = MemberPromoteRequest { id: 1 };
    let promoted = cluster.member_promote(promote).await.unwrap_err();
    assert_eq!(
        promoted.message(),
        "etcdserver: can only promote a learner member"
    );
    let downgrade = maintenance.downgrade(DowngradeRequest::default()).await;
    assert!(
        downgrade
            .unwrap_err()
            .message()
            .contains("start the older release")
    );
}
