//! What is refused, with the codes and messages that etcd's clients compare.

use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{
    AuthenticateRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvwatch_tests::etcd::{Client, Local};
use tonic::{Code, Status};

/// Revisions 2 to 4 are puts of the key `a`, and the store is compacted up to revision 3.
async fn local() -> (Local, Client) {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    for _ in 0..3 {
        client.put("a", "1").await.unwrap();
    }
    compact(&client, 3).await.unwrap();
    (local, client)
}

async fn compact(client: &Client, revision: i64) -> Result<(), Status> {
    let request = CompactionRequest {
        revision,
        physical: true,
    };
    client.kv().compact(request).await.map(drop)
}

async fn call(client: &Client, request: Request) -> Result<(), Status> {
    let mut kv = client.kv();
    match request {
        Request::RequestRange(request) => kv.range(request).await.map(drop),
        Request::RequestPut(request) => kv.put(request).await.map(drop),
        Request::RequestDeleteRange(request) => kv.delete_range(request).await.map(drop),
        Request::RequestTxn(request) => kv.txn(request).await.map(drop),
    }
}

fn then(request: Request) -> Request {
    let operation = RequestOp {
        request: Some(request),
    };
    Request::RequestTxn(TxnRequest {
        success: vec![operation],
        ..TxnRequest::default()
    })
}

fn assert_refused(answer: Result<(), Status>, code: Code, message: &str) {
    let status = answer.expect_err(message);
    assert_eq!((status.code(), status.message()), (code, message));
}

#[tokio::test]
async fn operations_are_refused_alone_and_in_a_transaction() {
    let (_local, client) = local().await;
    let put = |key: &'static str| PutRequest {
        key: key.into(),
        ..PutRequest::default()
    };
    let ignore_value = |key: &'static str, value: &'static str| PutRequest {
        ignore_value: true,
        value: value.into(),
        ..put(key)
    };
    let ignore_lease = |key: &'static str, lease: i64| PutRequest {
        ignore_lease: true,
        lease,
        ..put(key)
    };
    let range = |key: &'static str, revision: i64| {
        Request::RequestRange(RangeRequest {
            key: key.into(),
            revision,
            ..RangeRequest::default()
        })
    };
    let with_lease = PutRequest {
        lease: 7,
        ..put("a")
    };
    let invalid = Code::InvalidArgument;
    let puts = [
        (put(""), invalid, "etcdserver: key is not provided"),
        (
            ignore_value("a", "1"),
            invalid,
            "etcdserver: value is provided",
        ),
        (
            ignore_lease("a", 7),
            invalid,
            "etcdserver: lease is provided",
        ),
        (ignore_value("b", ""), invalid, "etcdserver: key not found"),
        (ignore_lease("b", 0), invalid, "etcdserver: key not found"),
        (
            with_lease,
            Code::NotFound,
            "etcdserver: requested lease not found",
        ),
    ];
    let puts = puts.map(|(put, code, message)| (Request::RequestPut(put), code, message));
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    let future = "etcdserver: mvcc: required revision is a future revision";
    let delete = Request::RequestDeleteRange(DeleteRangeRequest::default());
    let others = [
        (range("", 0), invalid, "etcdserver: key is not provided"),
        (delete, invalid, "etcdserver: key is not provided"),
        (range("a", 2), Code::OutOfRange, compacted),
        (range("a", 5), Code::OutOfRange, future),
    ];
    for (request, code, message) in puts.into_iter().chain(others) {
        assert_refused(call(&client, request.clone()).await, code, message);
        assert_refused(call(&client, then(request)).await, code, message);
    }
    for allowed in [ignore_value("a", ""), ignore_lease("a", 0)] {
        let allowed = Request::RequestPut(allowed);
        call(&client, allowed.clone()).await.unwrap();
        call(&client, then(allowed)).await.unwrap();
    }
    for revision in [3, 4] {
        call(&client, range("a", revision)).await.unwrap();
        call(&client, then(range("a", revision))).await.unwrap();
    }
}

#[tokio::test]
async fn leases_compactions_and_logins_are_refused() {
    let (_local, client) = local().await;
    let grant = async |id: i64, ttl: i64| {
        let request = LeaseGrantRequest { ttl, id };
        client.lease().lease_grant(request).await.map(drop)
    };
    grant(7, 9_000_000_000).await.unwrap();
    let exists = "etcdserver: lease already exists";
    assert_refused(grant(7, 60).await, Code::FailedPrecondition, exists);
    let too_long = "etcdserver: too large lease TTL";
    assert_refused(grant(8, 9_000_000_001).await, Code::OutOfRange, too_long);
    for id in [0, 8] {
        let revoked = client.lease().lease_revoke(LeaseRevokeRequest { id }).await;
        let missing = "etcdserver: requested lease not found";
        assert_refused(revoked.map(drop), Code::NotFound, missing);
    }
    for revision in [-1, 0, 3] {
        let compacted = "etcdserver: mvcc: required revision has been compacted";
        assert_refused(
            compact(&client, revision).await,
            Code::OutOfRange,
            compacted,
        );
    }
    let future = "etcdserver: mvcc: required revision is a future revision";
    assert_refused(compact(&client, 5).await, Code::OutOfRange, future);
    compact(&client, 4).await.unwrap();
    let mut auth = client.auth();
    let login = auth.authenticate(AuthenticateRequest::default()).await;
    let no_users = "etcdserver: authentication is not enabled";
    assert_refused(login.map(drop), Code::FailedPrecondition, no_users);
}
