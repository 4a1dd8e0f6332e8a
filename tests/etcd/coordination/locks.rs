//! `v3lockpb.Lock`.

use std::time::Duration;

use kvwatch_etcd::wire::etcdserverpb::LeaseTimeToLiveRequest;
use kvwatch_etcd::wire::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::Client;
use tonic::{Code, Response, Status};

use super::{Transcript, grant, keys, local, revoke, same_as_etcd, until_keys};

async fn lock(client: &Client, lease: i64) -> Result<Response<LockResponse>, Status> {
    let name = "l".into();
    let mut service = client.lock();
    let locked = service.lock(LockRequest { name, lease });
    tokio::time::timeout(HANG, locked)
        .await
        .expect("a lock in time")
}

async fn unlock(client: &Client, key: &'static str) -> Result<(), Status> {
    let key = key.into();
    client.lock().unlock(UnlockRequest { key }).await.map(drop)
}

fn shown(response: LockResponse) -> String {
    let revision = response.header.unwrap().revision;
    format!("{} at {revision}", response.key.escape_ascii())
}

/// A handle of a call that waits, and that its client can cancel.
fn waiting(
    client: &Client,
    lease: i64,
) -> tokio::task::JoinHandle<Result<Response<LockResponse>, Status>> {
    let client = client.clone();
    tokio::spawn(async move { lock(&client, lease).await })
}

#[tokio::test]
async fn answers_locks_as_etcd() {
    let told = same_as_etcd(async |client| {
        let mut told = Transcript::default();
        told.add(lock(&client, 7).await, shown);
        for lease in [7, 8, -9] {
            grant(&client, lease).await;
        }
        told.add(lock(&client, 7).await, shown);
        told.add(lock(&client, 7).await, shown);
        let next = waiting(&client, 8);
        until_keys(&client, &["l/7", "l/8"]).await;
        let last = waiting(&client, -9);
        until_keys(&client, &["l/-9", "l/7", "l/8"]).await;
        told.add(unlock(&client, "l/7").await.map(Response::new), |()| {
            "unlocked".into()
        });
        told.add(next.await.unwrap(), shown);
        revoke(&client, 8).await;
        told.add(last.await.unwrap(), shown);
        for key in ["l/-9", "l/-9", ""] {
            told.add(unlock(&client, key).await.map(Response::new), |()| {
                "unlocked".into()
            });
        }
        told
    });
    let told = told.await;
    assert_eq!(told[1], "l/7 at 2", "{told:#?}");
}

#[tokio::test]
async fn grants_a_lease_for_a_lock_without_one() {
    let (_local, client) = local().await;
    let locked = lock(&client, 0).await.unwrap().into_inner().key;
    let lease = std::str::from_utf8(&locked[2..]).unwrap();
    let id = i64::from_str_radix(lease, 16).unwrap();
    let request = LeaseTimeToLiveRequest { id, keys: true };
    let lease = client.lease().lease_time_to_live(request).await.unwrap();
    let lease = lease.into_inner();
    assert_eq!((lease.granted_ttl, lease.keys), (60, vec![locked]));
}

#[tokio::test]
async fn cancelled_lock_leaves_no_key() {
    let (_local, client) = local().await;
    for lease in [7, 8, 9] {
        grant(&client, lease).await;
    }
    lock(&client, 7).await.unwrap();
    let cancelled = waiting(&client, 8);
    until_keys(&client, &["l/7", "l/8"]).await;
    let next = waiting(&client, 9);
    until_keys(&client, &["l/7", "l/8", "l/9"]).await;
    cancelled.abort();
    until_keys(&client, &["l/7", "l/9"]).await;
    unlock(&client, "l/7").await.unwrap();
    assert_eq!(next.await.unwrap().unwrap().into_inner().key, "l/9");
    assert_eq!(keys(&client).await, ["l/9"], "a held lock stays");
}

/// The server may notice the end of a request only after the retry has arrived.
#[tokio::test]
async fn cancelled_request_spares_the_key_of_its_retry() {
    let (local, client) = local().await;
    // A request watches its own key and the one before it.
    let until_waiting = async |requests: usize| {
        let reached = async {
            while local.hub().stats().watchers.total != 2 * requests {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(HANG, reached).await.unwrap();
    };
    for lease in [7, 8] {
        grant(&client, lease).await;
    }
    lock(&client, 7).await.unwrap();
    let (first, retry) = (waiting(&client, 8), waiting(&client, 8));
    until_waiting(2).await;
    first.abort();
    until_waiting(1).await;
    unlock(&client, "l/7").await.unwrap();
    retry.await.unwrap().unwrap();
    assert_eq!(keys(&client).await, ["l/8"]);
}

#[tokio::test]
async fn lock_fails_once_its_lease_ends() {
    let (_local, client) = local().await;
    for lease in [7, 8] {
        grant(&client, lease).await;
    }
    lock(&client, 7).await.unwrap();
    let waiting = waiting(&client, 8);
    until_keys(&client, &["l/7", "l/8"]).await;
    revoke(&client, 8).await;
    let refused = waiting.await.unwrap().unwrap_err();
    assert_eq!(refused.code(), Code::Unknown);
    assert_eq!(refused.message(), "mutex: session is expired");
}

/// Everybody who holds the lock adds one to a number that they read before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_client_at_a_time_holds_a_lock() {
    let (_local, client) = local().await;
    let add = |lease| {
        let client = client.clone();
        async move {
            grant(&client, lease).await;
            for _ in 0..5 {
                let key = lock(&client, lease).await.unwrap().into_inner().key;
                let number = number(&client).await;
                client
                    .put("number", &(number + 1).to_string())
                    .await
                    .unwrap();
                client.lock().unlock(UnlockRequest { key }).await.unwrap();
            }
        }
    };
    let adding: Vec<_> = (1..=20).map(|lease| tokio::spawn(add(lease))).collect();
    for added in adding {
        added.await.unwrap();
    }
    assert_eq!(number(&client).await, 100);
}

async fn number(client: &Client) -> u64 {
    let read = kvwatch_etcd::wire::etcdserverpb::RangeRequest {
        key: "number".into(),
        ..Default::default()
    };
    let found = client.kv().range(read).await.unwrap().into_inner().kvs;
    found.first().map_or(0, |kv| {
        std::str::from_utf8(&kv.value).unwrap().parse().unwrap()
    })
}
