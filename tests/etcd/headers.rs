//! What the server says of itself: the header of every answer, its URLs, and its size.

use std::sync::Arc;

use futures::stream;
use kvwatch_etcd::wire::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, MemberListRequest, PutRequest,
    RangeRequest, ResponseHeader, StatusRequest, TxnRequest, WatchCreateRequest,
};
use kvwatch_etcd::{Answer, Identity, Operation, Query, StoreError};
use kvwatch_server::Store;
use kvwatch_tests::etcd::Local;

#[tokio::test]
async fn every_answer_names_the_cluster_and_the_revision() {
    let mut identity = Identity::default();
    (identity.cluster_id, identity.member_id, identity.raft_term) = (5, 6, 7);
    let local = Local::start(1000, |builder| builder.identity(identity)).await;
    let client = local.client().await;
    let (mut kv, mut lease) = (client.kv(), client.lease());
    let (mut maintenance, mut cluster) = (client.maintenance(), client.cluster());
    let key = || "a".into();
    let put = PutRequest {
        key: key(),
        ..PutRequest::default()
    };
    kv.put(put.clone()).await.unwrap();
    let range = RangeRequest {
        key: key(),
        ..RangeRequest::default()
    };
    let delete = DeleteRangeRequest {
        key: "none".into(),
        ..DeleteRangeRequest::default()
    };
    let compaction = CompactionRequest {
        revision: 2,
        ..CompactionRequest::default()
    };
    let watch = WatchCreateRequest {
        key: key(),
        ..WatchCreateRequest::default()
    };
    let grant = LeaseGrantRequest { ttl: 60, id: 7 };
    let time_to_live = |id| LeaseTimeToLiveRequest { id, keys: false };
    let keep_alive = stream::iter([LeaseKeepAliveRequest { id: 7 }]);
    macro_rules! header {
        ($answer:expr) => {
            $answer.await.unwrap().into_inner().header
        };
    }
    let headers = [
        header!(kv.put(put)),
        header!(kv.range(range)),
        header!(kv.delete_range(delete)),
        header!(kv.txn(TxnRequest::default())),
        header!(kv.compact(compaction)),
        header!(lease.lease_grant(grant)),
        header!(lease.lease_time_to_live(time_to_live(7))),
        header!(lease.lease_time_to_live(time_to_live(8))),
        header!(lease.lease_leases(LeaseLeasesRequest {})),
        lease
            .lease_keep_alive(keep_alive)
            .await
            .unwrap()
            .into_inner()
            .message()
            .await
            .unwrap()
            .unwrap()
            .header,
        header!(lease.lease_revoke(LeaseRevokeRequest { id: 7 })),
        header!(maintenance.status(StatusRequest {})),
        header!(maintenance.alarm(AlarmRequest::default())),
        header!(cluster.member_list(MemberListRequest {})),
        client
            .watch_with(watch)
            .await
            .unwrap()
            .next()
            .await
            .unwrap()
            .header,
    ];
    let expected = ResponseHeader {
        cluster_id: 5,
        member_id: 6,
        revision: 3,
        raft_term: 7,
    };
    for (nth, header) in headers.into_iter().enumerate() {
        assert_eq!(header, Some(expected), "answer {nth}");
    }
}

/// The client and peer URLs of the only member.
async fn urls(local: &Local) -> [Vec<String>; 2] {
    let mut cluster = local.client().await.cluster();
    let answer = cluster.member_list(MemberListRequest {}).await.unwrap();
    let [member] = answer.into_inner().members.try_into().unwrap();
    [member.client_ur_ls, member.peer_ur_ls]
}

/// Clients in Go replace their endpoints by these URLs.
#[tokio::test]
async fn members_have_urls_that_the_client_can_reach() {
    let local = Local::start(1000, |builder| builder).await;
    let used = vec![format!("http://{}", local.address())];
    assert_eq!(urls(&local).await, [used.clone(), used]);

    let mut identity = Identity::default();
    identity.client_urls = vec!["http://db.example:2379".to_owned()];
    let configured = identity.client_urls.clone();
    let local = Local::start(1000, |builder| builder.identity(identity)).await;
    assert_eq!(urls(&local).await, [configured.clone(), configured]);
}

/// A store that does not know its size.
struct Sizeless(Arc<Store>);

impl kvwatch_etcd::Store for Sizeless {
    async fn read(&self, query: Query) -> Result<Answer, StoreError> {
        self.0.read(query).await
    }

    async fn write(&self, operation: Operation) -> Result<Answer, StoreError> {
        self.0.write(operation).await
    }

    fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event {
        kvwatch_etcd::record::event(event)
    }
}

#[tokio::test]
async fn clients_can_divide_by_an_unknown_size() {
    let local = Local::with_store(Sizeless).await;
    let mut maintenance = local.client().await.maintenance();
    let status = maintenance.status(StatusRequest {}).await.unwrap();
    let status = status.into_inner();
    assert_eq!((status.db_size, status.db_size_in_use), (1, 1));
}
