//! Locks, elections, alarms and the quota, as clients see them.

mod alarms;
mod cluster;
mod elections;
mod locks;
mod operating;

use std::fmt::Debug;
use std::time::Duration;

use futures::future::join;
use kvwatch_etcd::wire::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeRequest};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, EtcdProcess, Local};
use tonic::{Response, Status};

async fn local() -> (Local, Client) {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    (local, client)
}

/// What a client was told, call by call.
#[derive(Debug, Default)]
struct Transcript(Vec<String>);

impl Transcript {
    fn add<T: Debug>(
        &mut self,
        answer: Result<Response<T>, Status>,
        show: impl FnOnce(T) -> String,
    ) {
        self.0.push(match answer {
            Ok(answer) => show(answer.into_inner()),
            Err(status) => format!("{:?}: {}", status.code(), status.message()),
        });
    }
}

/// Makes the same calls to ours and to a real etcd, and requires the same answers.
async fn same_as_etcd(script: impl AsyncFn(Client) -> Transcript) -> Vec<String> {
    let etcd = EtcdProcess::start();
    let (local, client) = local().await;
    let theirs = Client::connect(etcd.address()).await;
    let (ours, theirs) = join(script(client), script(theirs)).await;
    assert_eq!(ours.0, theirs.0);
    drop(local);
    ours.0
}

async fn grant(client: &Client, id: i64) {
    let request = LeaseGrantRequest { ttl: 6000, id };
    client.lease().lease_grant(request).await.unwrap();
}

async fn revoke(client: &Client, id: i64) {
    let request = LeaseRevokeRequest { id };
    client.lease().lease_revoke(request).await.unwrap();
}

/// The keys that exist, by name.
async fn keys(client: &Client) -> Vec<String> {
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..RangeRequest::default()
    };
    let found = client.kv().range(all).await.unwrap().into_inner().kvs;
    let name = |key: &[u8]| String::from_utf8(key.to_vec()).unwrap();
    found.iter().map(|kv| name(&kv.key)).collect()
}

/// Waits until these are the keys.
async fn until_keys(client: &Client, expected: &[&str]) {
    let reached = async {
        while keys(client).await != expected {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let reached = tokio::time::timeout(HANG, reached).await;
    assert!(reached.is_ok(), "{:?}", keys(client).await);
}
