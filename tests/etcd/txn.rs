//! Transactions: which branch runs, and what becomes of a transaction that is refused.

use std::cmp::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use kvwatch_etcd::wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::response_op::Response;
use kvwatch_etcd::wire::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, TxnResponse,
};
use kvwatch_etcd::{Limits, Operation, RequestError, Store as _};
use kvwatch_tests::etcd::{Client, Local};
use tonic::Status;

fn put(key: &'static str, value: &'static str, lease: i64) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        ..PutRequest::default()
    }
}

fn operation(request: Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

async fn run(client: &Client, request: TxnRequest) -> Result<TxnResponse, Status> {
    let answer = client.kv().txn(request).await?;
    Ok(answer.into_inner())
}

/// A server with the keys `a` and `b`, at revision 5.
async fn local() -> (Local, Client) {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    let grant = LeaseGrantRequest { ttl: 3600, id: 9 };
    client.lease().lease_grant(grant).await.unwrap();
    for put in [
        put("a", "m", 0),
        put("b", "m", 9),
        put("b", "m", 9),
        put("a", "m", 9),
    ] {
        client.kv().put(put).await.unwrap();
    }
    (local, client)
}

/// Whether all these conditions hold.
async fn hold(client: &Client, compare: Vec<Compare>) -> bool {
    let request = TxnRequest {
        compare,
        ..TxnRequest::default()
    };
    run(client, request).await.unwrap().succeeded
}

/// Whether a result is what a comparison found.
type Expects = fn(Ordering) -> bool;

const RESULTS: [(CompareResult, Expects); 4] = [
    (CompareResult::Equal, Ordering::is_eq),
    (CompareResult::NotEqual, Ordering::is_ne),
    (CompareResult::Less, Ordering::is_lt),
    (CompareResult::Greater, Ordering::is_gt),
];

fn condition(
    (key, range_end): (&'static str, &'static str),
    result: CompareResult,
    operand: TargetUnion,
) -> Compare {
    let target = match operand {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        range_end: range_end.into(),
        target_union: Some(operand),
    }
}

#[tokio::test]
async fn a_condition_compares_what_it_names() {
    let (_local, client) = local().await;
    type Operand = fn(i64) -> TargetUnion;
    let numbers: [(Operand, i64, i64); 4] = [
        (TargetUnion::Version, 2, 0),
        (TargetUnion::CreateRevision, 2, 0),
        (TargetUnion::ModRevision, 5, 0),
        (TargetUnion::Lease, 9, 0),
    ];
    for (result, expects) in RESULTS {
        for (operand, of_a, of_none) in numbers {
            for (key, actual) in [("a", of_a), ("none", of_none)] {
                for given in actual - 1..=actual + 1 {
                    let condition = condition((key, ""), result, operand(given));
                    let expected = expects(actual.cmp(&given));
                    let held = hold(&client, vec![condition.clone()]).await;
                    assert_eq!(held, expected, "{condition:?}");
                }
            }
        }
        for given in ["l", "m", "n"] {
            let operand = || TargetUnion::Value(given.into());
            let held = hold(&client, vec![condition(("a", ""), result, operand())]).await;
            assert_eq!(held, expects("m".cmp(given)), "{result:?} {given}");
            // No comparison with a value that does not exist holds.
            let none = condition(("none", ""), result, operand());
            assert!(!hold(&client, vec![none]).await);
        }
    }
}

#[tokio::test]
async fn a_condition_of_a_range_holds_for_each_key_and_all_conditions_together() {
    let (_local, client) = local().await;
    let created =
        |keys, result, revision| condition(keys, result, TargetUnion::CreateRevision(revision));
    // `a` was created at revision 2 and `b` at revision 3.
    let [equal, less, greater] = [
        CompareResult::Equal,
        CompareResult::Less,
        CompareResult::Greater,
    ];
    let (both, first, none) = (("a", "c"), ("a", "b"), ("c", "d"));
    for (keys, result, revision, expected) in [
        (both, less, 4, true),
        (both, less, 3, false),
        (both, greater, 1, true),
        (both, greater, 2, false),
        (first, equal, 2, true),
        (none, equal, 0, true),
        (none, equal, 1, false),
        (("b", "a"), equal, 0, true),
    ] {
        let condition = created(keys, result, revision);
        let held = hold(&client, vec![condition.clone()]).await;
        assert_eq!(held, expected, "{condition:?}");
    }
    let (right, wrong) = (created(first, equal, 2), created(first, equal, 3));
    assert!(hold(&client, vec![]).await);
    assert!(hold(&client, vec![right.clone(), right.clone()]).await);
    assert!(!hold(&client, vec![right.clone(), wrong.clone()]).await);
    assert!(!hold(&client, vec![wrong, right]).await);
}

#[tokio::test]
async fn a_range_sees_what_its_transaction_wrote() {
    let (_local, client) = local().await;
    let range = |limit: i64, count_only: bool| {
        operation(Request::RequestRange(RangeRequest {
            key: "a".into(),
            range_end: "z".into(),
            limit,
            count_only,
            ..RangeRequest::default()
        }))
    };
    let write = operation(Request::RequestPut(put("c", "", 0)));
    let request = TxnRequest {
        success: vec![range(0, true), write, range(0, true), range(1, false)],
        ..TxnRequest::default()
    };
    let responses = run(&client, request).await.unwrap().responses;
    let ranges = responses.into_iter().filter_map(|one| match one.response {
        Some(Response::ResponseRange(range)) => Some((range.count, range.kvs.len(), range.more)),
        _ => None,
    });
    assert!(ranges.eq([(2, 0, false), (3, 0, false), (3, 1, true)]));
}

#[tokio::test]
async fn a_refused_transaction_writes_nothing() {
    let (_local, client) = local().await;
    let future = RangeRequest {
        key: "a".into(),
        revision: 6,
        ..RangeRequest::default()
    };
    let ignore_value = PutRequest {
        ignore_value: true,
        ..put("none", "", 0)
    };
    for refused in [
        Request::RequestRange(future),
        Request::RequestPut(put("c", "", 8)),
        Request::RequestPut(ignore_value),
    ] {
        let nested = Request::RequestTxn(TxnRequest {
            success: vec![operation(refused.clone())],
            ..TxnRequest::default()
        });
        for refused in [refused, nested] {
            let write = Request::RequestPut(put("written", "", 0));
            let success = vec![operation(write), operation(refused)];
            let request = TxnRequest {
                success,
                ..TxnRequest::default()
            };
            run(&client, request).await.unwrap_err();
            assert_eq!(client.revision().await.unwrap(), 5);
        }
    }
}

/// With more keys, each of these would otherwise hold up all writes for hours.
#[tokio::test]
async fn a_transaction_that_reads_for_too_long_is_refused_before_it_writes() {
    let mut limits = Limits::default();
    // A fast machine finishes these transactions within 10 ms.
    limits.txn_read_time = Duration::from_micros(100);
    let local = Local::start(1000, |builder| builder.limits(limits)).await;
    let client = local.client().await;
    // These have no limit.
    let puts = (0..1000).map(|number| {
        let put = PutRequest {
            key: number.to_string().into(),
            ..PutRequest::default()
        };
        local.store.write(Operation::put(put).unwrap())
    });
    try_join_all(puts).await.unwrap();
    let all = ("\0", "\0");
    let positive = condition(all, CompareResult::Greater, TargetUnion::Version(0));
    let conditions = TxnRequest {
        compare: vec![positive; 60],
        ..TxnRequest::default()
    };
    let count = Request::RequestRange(RangeRequest {
        key: all.0.into(),
        range_end: all.1.into(),
        revision: 100,
        count_only: true,
        ..RangeRequest::default()
    });
    let delete = Request::RequestDeleteRange(DeleteRangeRequest {
        key: all.0.into(),
        range_end: all.1.into(),
        ..DeleteRangeRequest::default()
    });
    let many = |request: Request| TxnRequest {
        success: vec![operation(request); 60],
        ..TxnRequest::default()
    };
    for part in [conditions, many(count), many(delete)] {
        let attack = many(Request::RequestTxn(part));
        let refused = run(&client, attack).await.unwrap_err();
        assert_eq!(refused.message(), RequestError::TxnTooSlow.message());
        assert_eq!(client.revision().await.unwrap(), 1001);
    }
}
