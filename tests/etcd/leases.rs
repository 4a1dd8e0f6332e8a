//! Leases as their clients see them: how long they last, what ends with them, and what a restart
//! leaves of them.

use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use kvwatch_etcd::wire::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, WatchCreateRequest,
};
use kvwatch_etcd::{Etcd, RequestError, Store as _};
use kvwatch_tests::etcd::{Client, Local};
use tonic::{Code, Status};

async fn local() -> (Local, Client) {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    (local, client)
}

/// Lets time pass for the leases. The store notices it with the next operation.
async fn pass(local: &Local, client: &Client, seconds: u64) {
    local.store.leases().advance(Duration::from_secs(seconds));
    drop(grant(client, 99, 1_000_000).await);
}

/// Returns the granted TTL.
async fn grant(client: &Client, id: i64, ttl: i64) -> Result<i64, Status> {
    let request = LeaseGrantRequest { ttl, id };
    let granted = client.lease().lease_grant(request).await?.into_inner();
    assert_eq!(granted.id, id);
    Ok(granted.ttl)
}

/// Returns the TTL in the answer.
async fn keep_alive(client: &Client, id: i64) -> i64 {
    let requests = stream::iter([LeaseKeepAliveRequest { id }]);
    let answers = client.lease().lease_keep_alive(requests).await.unwrap();
    let mut answers = answers.into_inner();
    let answer = answers.message().await.unwrap().unwrap();
    assert_eq!(answer.id, id);
    assert!(answers.message().await.unwrap().is_none());
    answer.ttl
}

/// The rest of a lease's time and the granted TTL, in seconds, and the keys.
async fn time_to_live(client: &Client, id: i64) -> (i64, i64, Vec<String>) {
    let request = LeaseTimeToLiveRequest { id, keys: true };
    let answer = client.lease().lease_time_to_live(request).await.unwrap();
    let answer = answer.into_inner();
    assert_eq!(answer.id, id);
    let keys = answer.keys.iter();
    let keys = keys.map(|key| String::from_utf8(key.to_vec()).unwrap());
    (answer.ttl, answer.granted_ttl, keys.collect())
}

async fn leases(client: &Client) -> Vec<i64> {
    let answer = client.lease().lease_leases(LeaseLeasesRequest {}).await;
    let leases = answer.unwrap().into_inner().leases;
    leases.into_iter().map(|lease| lease.id).collect()
}

async fn put(client: &Client, key: &'static str, lease: i64) -> Result<(), Status> {
    let request = PutRequest {
        key: key.into(),
        lease,
        ..PutRequest::default()
    };
    client.kv().put(request).await.map(drop)
}

/// The keys of the store, with their leases.
async fn keys(client: &Client) -> Vec<(String, i64)> {
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..RangeRequest::default()
    };
    let answer = client.kv().range(all).await.unwrap().into_inner();
    let kvs = answer.kvs.into_iter();
    let key = |key: &[u8]| String::from_utf8(key.to_vec()).unwrap();
    kvs.map(|kv| (key(&kv.key), kv.lease)).collect()
}

/// Whether `rest` is what a few seconds leave of `whole`: a busy machine needs some for a call.
fn is_nearly(rest: i64, whole: i64) -> bool {
    (whole - 900..=whole).contains(&rest)
}

#[tokio::test]
async fn a_lease_lasts_for_its_time_after_it_was_kept_alive_last() {
    let (local, client) = local().await;
    assert_eq!(grant(&client, 7, 10_000).await.unwrap(), 10_000);
    assert_eq!(grant(&client, 8, 10_000).await.unwrap(), 10_000);
    let exists = grant(&client, 7, 10_000).await.unwrap_err();
    assert_eq!(exists.message(), RequestError::LeaseExists.message());
    for (key, lease) in [("a", 7), ("b", 7), ("c", 8), ("d", 0)] {
        put(&client, key, lease).await.unwrap();
    }
    let (rest, granted, attached) = time_to_live(&client, 7).await;
    assert!(is_nearly(rest, 10_000), "{rest}");
    assert_eq!((granted, attached), (10_000, vec!["a".into(), "b".into()]));

    pass(&local, &client, 6000).await;
    let rest = time_to_live(&client, 7).await.0;
    assert!(is_nearly(rest, 4000), "{rest}");
    assert_eq!(keep_alive(&client, 8).await, 10_000);
    let rest = time_to_live(&client, 8).await.0;
    assert!(is_nearly(rest, 10_000), "{rest}");

    // Only the lease that was kept alive is left, and only its keys.
    let mut watch = client.watch_with(deletes()).await.unwrap();
    assert!(watch.next().await.unwrap().created);
    pass(&local, &client, 6000).await;
    assert_eq!(leases(&client).await, [8, 99]);
    assert_eq!(time_to_live(&client, 7).await, (-1, 0, vec![]));
    assert_eq!(keep_alive(&client, 7).await, 0);
    assert_eq!(keys(&client).await, [("c".into(), 8), ("d".into(), 0)]);
    let deleted = watch.next().await.unwrap().events;
    let deleted = deleted.into_iter().map(|event| event.kv.unwrap());
    let deleted: Vec<_> = deleted.map(|kv| (kv.key, kv.mod_revision)).collect();
    assert_eq!(deleted, [("a".into(), 6), ("b".into(), 6)]);
    let refused = put(&client, "a", 7).await.unwrap_err();
    assert_eq!(refused.code(), Code::NotFound);
    assert_eq!(refused.message(), RequestError::LeaseNotFound.message());
}

fn deletes() -> WatchCreateRequest {
    WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..WatchCreateRequest::default()
    }
}

#[tokio::test]
async fn a_key_belongs_to_the_lease_that_it_was_put_with_last() {
    let (local, client) = local().await;
    grant(&client, 7, 10_000).await.unwrap();
    grant(&client, 8, 20_000).await.unwrap();
    for (key, lease) in [("a", 7), ("b", 7), ("c", 8), ("d", 7), ("e", 7)] {
        put(&client, key, lease).await.unwrap();
    }
    for (key, lease) in [("a", 0), ("b", 8), ("c", 7), ("d", 7)] {
        put(&client, key, lease).await.unwrap();
    }
    let delete = DeleteRangeRequest {
        key: "e".into(),
        ..DeleteRangeRequest::default()
    };
    client.kv().delete_range(delete).await.unwrap();
    put(&client, "e", 0).await.unwrap();
    assert_eq!(time_to_live(&client, 7).await.2, ["c", "d"]);
    assert_eq!(time_to_live(&client, 8).await.2, ["b"]);
    pass(&local, &client, 10_000).await;
    let left = [("a".into(), 0), ("b".into(), 8), ("e".into(), 0)];
    assert_eq!(keys(&client).await, left);
}

/// The store revokes an expired lease a moment later. Until then the lease must not come back.
#[tokio::test]
async fn a_lease_that_has_expired_cannot_be_kept_alive() {
    let (local, client) = local().await;
    grant(&client, 7, 10_000).await.unwrap();
    local.store.leases().advance(Duration::from_secs(10_000));
    assert_eq!(keep_alive(&client, 7).await, 0);
    assert_eq!(keep_alive(&client, 7).await, 0);
    assert!(time_to_live(&client, 7).await.0 <= 0);
}

#[tokio::test]
async fn leases_have_their_whole_time_again_after_a_restart() {
    let (local, client) = local().await;
    for (lease, ttl) in [(7, 10_000), (8, 20_000), (9, 30_000)] {
        grant(&client, lease, ttl).await.unwrap();
    }
    put(&client, "a", 7).await.unwrap();
    put(&client, "b", 8).await.unwrap();
    pass(&local, &client, 12_000).await;
    drop(client);

    let local = local.restart().await;
    let client = local.client().await;
    assert_eq!(leases(&client).await, [8, 9, 99]);
    let (rest, granted, attached) = time_to_live(&client, 8).await;
    assert!(is_nearly(rest, 20_000), "{rest}");
    assert_eq!((granted, attached), (20_000, vec!["b".into()]));
    assert_eq!(keep_alive(&client, 9).await, 30_000);
    // It ends with its keys all the same.
    pass(&local, &client, 20_000).await;
    assert_eq!(leases(&client).await, [9, 99]);
    assert!(keys(&client).await.is_empty());
}

#[tokio::test]
async fn saved_times_of_leases_outlive_a_restart() {
    let (local, client) = local().await;
    for lease in [7, 8, 9] {
        grant(&client, lease, 10_000).await.unwrap();
    }
    put(&client, "a", 7).await.unwrap();
    let etcd = Etcd::builder(local.hub(), Arc::clone(&local.store)).build();
    let late = Duration::from_secs(3000);
    pass(&local, &client, 6000).await;
    assert_eq!(keep_alive(&client, 9).await, 10_000);
    etcd.save_lease_times(late).await.unwrap();
    // The store forgets the time that it has saved of this one.
    assert_eq!(keep_alive(&client, 8).await, 10_000);
    drop((client, etcd));

    let local = local.restart().await;
    let client = local.client().await;
    let rest = time_to_live(&client, 7).await;
    assert!(is_nearly(rest.0, 4000), "{rest:?}");
    assert_eq!((rest.1, rest.2), (10_000, vec!["a".into()]));
    for lease in [8, 9] {
        let rest = time_to_live(&client, lease).await.0;
        assert!(is_nearly(rest, 10_000), "{lease}: {rest}");
    }
    // It can be kept alive for its whole time again, and a new lease of the same id has its own.
    assert_eq!(keep_alive(&client, 7).await, 10_000);
    pass(&local, &client, 6000).await;
    let etcd = Etcd::builder(local.hub(), Arc::clone(&local.store)).build();
    etcd.save_lease_times(late).await.unwrap();
    client
        .lease()
        .lease_revoke(LeaseRevokeRequest { id: 7 })
        .await
        .unwrap();
    grant(&client, 7, 20_000).await.unwrap();
    drop((client, etcd));
    let local = local.restart().await;
    let client = local.client().await;
    let rest = time_to_live(&client, 7).await.0;
    assert!(is_nearly(rest, 20_000), "{rest}");
}
