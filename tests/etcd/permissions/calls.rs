//! The calls of the table.

use std::slice::from_ref;

use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{
    AlarmRequest, CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest,
    LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
    MemberListRequest, PutRequest, RangeRequest, RequestOp, StatusRequest, TxnRequest,
    WatchCreateRequest,
};
use kvwatch_tests::etcd::Client;
use tonic::Status;

/// One call. Ranges are a key and a `range_end`, as on the wire.
#[derive(Clone, Debug)]
pub(super) enum Call {
    Range(&'static str, &'static str),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact,
    Watch(WatchCreateRequest),
    Grant,
    Revoke(i64),
    KeepAlive(i64),
    TimeToLive(i64, bool),
    Leases,
    Status,
    Alarms,
    Members,
}

pub(super) fn put(key: &str, lease: i64, prev_kv: bool) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        lease,
        prev_kv,
        ..PutRequest::default()
    }
}

fn delete(key: &str, range_end: &str, prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        prev_kv,
    }
}

fn watch(key: &str, range_end: &str, prev_kv: bool) -> Call {
    Call::Watch(WatchCreateRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        prev_kv,
        ..WatchCreateRequest::default()
    })
}

fn get(key: &str) -> Request {
    Request::RequestRange(RangeRequest {
        key: key.to_owned().into(),
        ..RangeRequest::default()
    })
}

/// A transaction that compares `p/a` or another key, and takes its first branch.
pub(super) fn txn(compared: (&str, &str), success: &[Request], failure: &[Request]) -> TxnRequest {
    let branch = |requests: &[Request]| {
        let operation = |request: &Request| RequestOp {
            request: Some(request.clone()),
        };
        requests.iter().map(operation).collect()
    };
    TxnRequest {
        // The revision at which a key was created is not equal to 0: this holds for existing keys.
        compare: vec![Compare {
            result: 3,
            target: 1,
            key: compared.0.to_owned().into(),
            range_end: compared.1.to_owned().into(),
            ..Compare::default()
        }],
        success: branch(success),
        failure: branch(failure),
    }
}

/// Each form of range, by its name.
const RANGES: [(&str, &str, &str); 9] = [
    ("p/a", "p/a", ""),
    ("q/a", "q/a", ""),
    ("prefix p/", "p/", "p0"),
    ("p/a to p/c", "p/a", "p/c"),
    ("p/ to p1", "p/", "p1"),
    ("p to p0", "p", "p0"),
    ("from p/a on", "p/a", "\0"),
    ("all keys", "\0", "\0"),
    ("p/c to p/a", "p/c", "p/a"),
];

pub(super) fn rows() -> Vec<(String, Call)> {
    let mut rows = Vec::new();
    let mut row = |name: &str, call: Call| rows.push((name.to_owned(), call));
    for (name, key, end) in RANGES {
        row(&format!("range {name}"), Call::Range(key, end));
    }
    for (name, key, end) in RANGES {
        row(&format!("watch {name}"), watch(key, end, false));
    }
    row("watch prefix p/, prev_kv", watch("p/", "p0", true));
    for (name, key, end) in RANGES {
        row(
            &format!("delete {name}"),
            Call::Delete(delete(key, end, false)),
        );
    }
    row("delete p/a, prev_kv", Call::Delete(delete("p/a", "", true)));
    row(
        "delete prefix p/, prev_kv",
        Call::Delete(delete("p/", "p0", true)),
    );
    row("put p/a", Call::Put(put("p/a", 0, false)));
    row("put q/a", Call::Put(put("q/a", 0, false)));
    row("put p/a, prev_kv", Call::Put(put("p/a", 0, true)));
    row("put p/new, lease of p/a", Call::Put(put("p/new", 7, false)));
    row("put p/new, lease of q/a", Call::Put(put("p/new", 8, false)));
    let [put_p, put_q] = ["p/a", "q/a"].map(|key| Request::RequestPut(put(key, 0, false)));
    let put_prev = Request::RequestPut(put("p/a", 0, true));
    let put_lease = Request::RequestPut(put("p/new", 8, false));
    let delete_p = Request::RequestDeleteRange(delete("p/a", "", false));
    let delete_prev = Request::RequestDeleteRange(delete("p/a", "", true));
    let delete_q = Request::RequestDeleteRange(delete("q/a", "", false));
    let (p, q) = (("p/a", ""), ("q/a", ""));
    let nested =
        |success: &[Request], failure: &[Request]| [Request::RequestTxn(txn(p, success, failure))];
    let mut row = |name: &str, request| row(&format!("txn {name}"), Call::Txn(request));
    row("if p/a", txn(p, &[], &[]));
    row("if q/a", txn(q, &[], &[]));
    row("if p/ to p1", txn(("p/", "p1"), &[], &[]));
    row("then get p/a", txn(p, &[get("p/a")], &[]));
    row("then get q/a", txn(p, &[get("q/a")], &[]));
    row("then put p/a", txn(p, from_ref(&put_p), &[]));
    row("then put q/a", txn(p, from_ref(&put_q), &[]));
    row("then put p/a, prev_kv", txn(p, &[put_prev], &[]));
    row("then put, lease of q/a", txn(p, from_ref(&put_lease), &[]));
    row("then delete p/a", txn(p, &[delete_p], &[]));
    row("then delete p/a, prev_kv", txn(p, &[delete_prev], &[]));
    row("else get q/a", txn(p, &[], &[get("q/a")]));
    row("else put q/a", txn(p, &[], from_ref(&put_q)));
    row("else delete q/a", txn(p, &[], from_ref(&delete_q)));
    row("else put, lease of q/a", txn(p, &[], &[put_lease]));
    row(
        "then if p/a then put p/a",
        txn(p, &nested(&[put_p], &[]), &[]),
    );
    row(
        "then if p/a then put q/a",
        txn(p, &nested(&[put_q], &[]), &[]),
    );
    row(
        "then if p/a else delete q/a",
        txn(p, &nested(&[], &[delete_q]), &[]),
    );
    for (name, call) in [
        ("compact", Call::Compact),
        ("grant a lease", Call::Grant),
        ("revoke the lease of p/a", Call::Revoke(7)),
        ("revoke the lease of q/a", Call::Revoke(8)),
        ("keep alive the lease of p/a", Call::KeepAlive(7)),
        ("keep alive the lease of q/a", Call::KeepAlive(8)),
        ("keep alive no lease", Call::KeepAlive(9)),
        ("time to live", Call::TimeToLive(7, false)),
        ("time to live, keys p/a", Call::TimeToLive(7, true)),
        ("time to live, keys q/a", Call::TimeToLive(8, true)),
        ("leases", Call::Leases),
        ("status", Call::Status),
        ("alarms", Call::Alarms),
        ("members", Call::Members),
    ] {
        rows.push((name.to_owned(), call));
    }
    rows
}

impl Call {
    pub(super) async fn make(&self, client: &Client) -> Result<(), Status> {
        let mut lease = client.lease();
        match self.clone() {
            Self::Range(key, range_end) => {
                let request = RangeRequest {
                    key: key.into(),
                    range_end: range_end.into(),
                    ..RangeRequest::default()
                };
                client.kv().range(client.request(request)).await.map(drop)
            }
            Self::Put(request) => client.kv().put(client.request(request)).await.map(drop),
            Self::Delete(request) => {
                let request = client.request(request);
                client.kv().delete_range(request).await.map(drop)
            }
            Self::Txn(request) => client.kv().txn(client.request(request)).await.map(drop),
            Self::Compact => {
                // A revision in the future is refused only after the permission was checked.
                let revision = i64::MAX;
                let request = CompactionRequest {
                    revision,
                    ..CompactionRequest::default()
                };
                match client.kv().compact(client.request(request)).await {
                    Err(status) if status.message().ends_with("future revision") => Ok(()),
                    answer => answer.map(drop),
                }
            }
            Self::Watch(request) => {
                let created = client.watch_with(request).await?.next().await?;
                if created.canceled {
                    return Err(Status::permission_denied(created.cancel_reason));
                }
                Ok(())
            }
            Self::Grant => {
                let request = client.request(LeaseGrantRequest { ttl: 60, id: 0 });
                lease.lease_grant(request).await.map(drop)
            }
            Self::Revoke(id) => {
                let request = client.request(LeaseRevokeRequest { id });
                lease.lease_revoke(request).await.map(drop)
            }
            Self::KeepAlive(id) => {
                let requests = futures::stream::iter([LeaseKeepAliveRequest { id }]);
                let answers = lease.lease_keep_alive(client.request(requests)).await?;
                answers.into_inner().message().await.map(drop)
            }
            Self::TimeToLive(id, keys) => {
                let request = client.request(LeaseTimeToLiveRequest { id, keys });
                lease.lease_time_to_live(request).await.map(drop)
            }
            Self::Leases => {
                let request = client.request(LeaseLeasesRequest {});
                lease.lease_leases(request).await.map(drop)
            }
            Self::Status => {
                let request = client.request(StatusRequest {});
                client.maintenance().status(request).await.map(drop)
            }
            Self::Alarms => {
                let request = client.request(AlarmRequest::default());
                client.maintenance().alarm(request).await.map(drop)
            }
            Self::Members => {
                let request = client.request(MemberListRequest::default());
                client.cluster().member_list(request).await.map(drop)
            }
        }
    }

    /// Makes the call as it is, and says who may.
    pub(super) async fn outcome(&self, client: &Client) -> String {
        let Err(status) = self.make(client).await else {
            return "ok".to_owned();
        };
        let known = [
            ("etcdserver: permission denied", "no"),
            ("etcdserver: user name is empty", "name"),
            ("invalid auth token", "token"),
            ("mvcc: watcher range is empty", "empty"),
        ];
        let known = known
            .iter()
            .find(|known| status.message().ends_with(known.0));
        known.map_or(format!("{status:?}"), |known| known.1.to_owned())
    }
}
