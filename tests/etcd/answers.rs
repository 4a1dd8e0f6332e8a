//! What answers may hold in memory.

use kvwatch_etcd::wire::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use kvwatch_etcd::{Limits, RequestError, Store as _};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, Local, UnreadWatch};
use prost::Message;
use tonic::Status;

const VALUE: usize = 6000;

fn get(key: &str) -> Request {
    Request::RequestRange(RangeRequest {
        key: key.to_owned().into(),
        ..RangeRequest::default()
    })
}

fn put(key: &str) -> Request {
    Request::RequestPut(PutRequest {
        key: key.to_owned().into(),
        value: vec![7; VALUE].into(),
        ..PutRequest::default()
    })
}

/// Returns the value of a key, which stays.
fn touch(key: &str) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        ignore_value: true,
        prev_kv: true,
        ..PutRequest::default()
    }
}

/// Returns the value of a key, which goes.
fn take(key: &str) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.to_owned().into(),
        prev_kv: true,
        ..DeleteRangeRequest::default()
    }
}

async fn txn(client: &Client, operations: &[Request]) -> Result<(), Status> {
    let operation = |request: &Request| RequestOp {
        request: Some(request.clone()),
    };
    let transaction = TxnRequest {
        success: operations.iter().map(operation).collect(),
        ..TxnRequest::default()
    };
    client.kv().txn(transaction).await.map(drop)
}

/// Reads as many keys, which are there.
async fn read(client: &Client, keys: i64) -> Result<(), Status> {
    let request = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        limit: keys,
        ..RangeRequest::default()
    };
    let answer = client.kv().range(request).await?.into_inner();
    assert_eq!(answer.kvs.len() as i64, keys);
    Ok(())
}

#[tokio::test]
async fn a_transaction_that_reads_too_much_is_refused_before_it_writes() {
    let mut limits = Limits::default();
    // Enough for one value.
    limits.txn_answer_bytes = VALUE + 1000;
    let local = Local::start(1000, |builder| builder.limits(limits)).await;
    let client = local.client().await;
    txn(&client, &[put("a")]).await.unwrap();
    client.put("A", "").await.unwrap();
    let keep = Request::RequestPut(PutRequest {
        prev_kv: false,
        ..touch("a")
    });
    let range = |range_end: &'static str, limit, min_mod_revision| {
        Request::RequestRange(RangeRequest {
            key: "A".into(),
            range_end: range_end.into(),
            limit,
            min_mod_revision,
            ..RangeRequest::default()
        })
    };
    let (first, changed) = (range("b", 1, 0), range("b", 0, 4));
    let delete = |key: &'static str| {
        Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.into(),
            ..DeleteRangeRequest::default()
        })
    };
    // The put gives the small key another version, and the large one comes first.
    let mut by_version = range("b", 1, 0);
    if let Request::RequestRange(range) = &mut by_version {
        range.set_sort_target(SortTarget::Version);
        range.set_sort_order(SortOrder::Ascend);
    }
    let small = Request::RequestPut(PutRequest {
        key: "A".into(),
        ..PutRequest::default()
    });
    for operations in [
        &[get("a"), get("a")][..],
        &[small, by_version.clone(), by_version],
        &[put("b"), get("a"), get("a")],
        &[put("b"), get("b"), get("b")],
        &[put("b"), get("a"), get("b")],
        &[Request::RequestPut(touch("a")), get("a")],
        &[get("a"), Request::RequestDeleteRange(take("a"))],
        // Only the put brings the key into the bounds, and keeps its value.
        &[keep.clone(), changed.clone(), changed],
        // The large key moves up behind the one that is deleted.
        &[delete("A"), first.clone(), first],
        // An answer takes memory even if it has no key.
        &vec![get("none"); 100],
    ] {
        let refused = txn(&client, operations).await.unwrap_err();
        let error = RequestError::AnswerTooLarge;
        assert_eq!(
            (refused.code(), refused.message()),
            (error.code(), error.message())
        );
    }
    assert_eq!(client.revision().await.unwrap(), 3, "nothing was written");
    let names = Request::RequestRange(RangeRequest {
        key: "a".into(),
        keys_only: true,
        ..RangeRequest::default()
    });
    for operations in [
        &[get("a")][..],
        &[put("b"), get("b")],
        &[get("b"), put("b")],
        &[keep, names.clone(), names],
        // A key that is deleted before does not count.
        &[delete("b"), range("c", 0, 0)],
        &[Request::RequestPut(touch("a")), get("c")],
        &[Request::RequestDeleteRange(take("a")), get("c")],
    ] {
        txn(&client, operations).await.unwrap();
    }
}

/// A queue's next job is such a range: the oldest key, or the newest.
#[tokio::test]
async fn a_range_with_an_order_and_a_limit_needs_room_for_what_it_returns() {
    let mut limits = Limits::default();
    limits.txn_answer_bytes = 5 * VALUE;
    limits.answer_bytes_in_total = 5 * VALUE;
    let local = Local::start(1000, |builder| builder.limits(limits)).await;
    let client = local.client().await;
    for number in 10..50 {
        txn(&client, &[put(&number.to_string())]).await.unwrap();
    }
    for target in [SortTarget::Key, SortTarget::Mod, SortTarget::Create] {
        for (order, expected) in [(SortOrder::Ascend, "10"), (SortOrder::Descend, "49")] {
            let mut request = RangeRequest {
                key: "\0".into(),
                range_end: "\0".into(),
                limit: 1,
                ..RangeRequest::default()
            };
            request.set_sort_target(target);
            request.set_sort_order(order);
            let answer = client.kv().range(request.clone()).await.unwrap();
            let answer = answer.into_inner();
            assert_eq!(
                (&answer.kvs[0].key[..], answer.more),
                (expected.as_bytes(), true)
            );
            assert_eq!(answer.count, 40);
            txn(&client, &[Request::RequestRange(request)])
                .await
                .unwrap();
        }
    }
}

#[tokio::test]
async fn answers_that_are_not_received_leave_room_only_for_small_ones() {
    let mut limits = Limits::default();
    limits.answer_bytes_in_total = 50 * VALUE;
    let local = Local::start(1000, |builder| builder.limits(limits)).await;
    let client = local.client().await;
    for number in 0..40 {
        txn(&client, &[put(&format!("{number}"))]).await.unwrap();
    }
    // Each answer returns its bytes once it is received.
    for _ in 0..10 {
        read(&client, 40).await.unwrap();
    }
    let mut unread = UnreadWatch::open(local.address()).await;
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..RangeRequest::default()
    };
    unread.call("KV/Range", &all.encode_to_vec()).await;
    for _ in 0..100 {
        assert_full(&client).await;
        read(&client, 2).await.unwrap();
    }
    drop(unread);
    returned(&client).await;
}

/// Requires that there is no room for twenty keys.
async fn assert_full(client: &Client) {
    let refused = read(client, 20).await.unwrap_err();
    assert_eq!(refused.message(), RequestError::TooManyRequests.message());
}

/// Waits until a closed connection has returned its bytes.
async fn returned(client: &Client) {
    let returned = tokio::time::timeout(HANG, async {
        while read(client, 40).await.is_err() {
            tokio::task::yield_now().await;
        }
    });
    returned.await.expect("there is room");
}

/// A server with these limits, and what takes much memory to return: the value of the key `many`, the
/// keys of lease 7, and the ids of all leases.
async fn with_large_answers(limits: Limits) -> (Local, Client) {
    let local = Local::start(1000, |builder| builder.limits(limits)).await;
    let client = local.client().await;
    client.put("many", &"v".repeat(40 * VALUE)).await.unwrap();
    let grant = LeaseGrantRequest { ttl: 3600, id: 7 };
    client.lease().lease_grant(grant).await.unwrap();
    for number in 0..40 {
        let attached = PutRequest {
            key: format!("lease/{number:0VALUE$}").into(),
            lease: 7,
            ..PutRequest::default()
        };
        client.kv().put(attached).await.unwrap();
    }
    for lease in 8..30_000 {
        local.store.leases().grant(lease, 3600);
    }
    (local, client)
}

#[tokio::test]
async fn answers_of_every_kind_count_until_they_are_received() {
    let mut limits = Limits::default();
    limits.answer_bytes_in_total = 50 * VALUE;
    let (local, client) = with_large_answers(limits).await;
    for number in 0..40 {
        txn(&client, &[put(&format!("{number}"))]).await.unwrap();
    }
    let in_txn = TxnRequest {
        success: vec![RequestOp {
            request: Some(Request::RequestPut(touch("many"))),
        }],
        ..TxnRequest::default()
    };
    let keys = LeaseTimeToLiveRequest { id: 7, keys: true };
    for (path, request) in [
        ("KV/Put", touch("many").encode_to_vec()),
        ("KV/Txn", in_txn.encode_to_vec()),
        ("KV/DeleteRange", take("many").encode_to_vec()),
        ("Lease/LeaseTimeToLive", keys.encode_to_vec()),
        ("Lease/LeaseLeases", LeaseLeasesRequest {}.encode_to_vec()),
    ] {
        let mut unread = UnreadWatch::open(local.address()).await;
        unread.call(path, &request).await;
        assert_full(&client).await;
        drop(unread);
        returned(&client).await;
    }
}

#[tokio::test]
async fn a_call_that_would_return_too_much_is_refused_before_it_writes() {
    let mut limits = Limits::default();
    // Small answers are always given.
    limits.answer_bytes_in_total = 0;
    let (_local, client) = with_large_answers(limits).await;
    let before = client.revision().await.unwrap();
    let (mut kv, mut lease) = (client.kv(), client.lease());
    let keys = LeaseTimeToLiveRequest { id: 7, keys: true };
    let answers = [
        kv.put(touch("many")).await.map(drop),
        kv.delete_range(take("many")).await.map(drop),
        txn(&client, &[Request::RequestPut(touch("many"))]).await,
        txn(&client, &[Request::RequestDeleteRange(take("many"))]).await,
        lease.lease_time_to_live(keys).await.map(drop),
        lease.lease_leases(LeaseLeasesRequest {}).await.map(drop),
    ];
    for answer in answers {
        let refused = answer.unwrap_err();
        assert_eq!(refused.message(), RequestError::TooManyRequests.message());
    }
    assert_eq!(client.revision().await.unwrap(), before);
    let put = |number| {
        Request::RequestPut(PutRequest {
            key: format!("{number}").into(),
            ..PutRequest::default()
        })
    };
    let puts: Vec<_> = (0..128).map(put).collect();
    txn(&client, &puts).await.unwrap();
}
