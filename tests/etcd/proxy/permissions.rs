//! A client may do the same through a proxy as at etcd itself.

use std::time::{Duration, Instant};

use futures::future::join_all;
use kvwatch_etcd::wire::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, Cluster, Etcdctl, ServerProcess};
use tokio::time::{sleep, timeout};

use super::super::permissions::{Side, add_users, etcd, etcds_table, log_in, table};
use super::super::source::relay::{Answers, Relay};
use super::super::source::versions::add_reader;

#[tokio::test]
async fn every_call_is_permitted_to_the_same_callers_as_without_the_proxy() {
    let (etcd, _client) = etcd().await;
    let program = env!("CARGO_BIN_EXE_server");
    let proxy = ServerProcess::start_proxy_as("root:secret", program, &etcd.url(), &[]);
    let client = Client::connect(proxy.address()).await;
    let found = table(&[Side::new(&client).await]).await;
    assert_same(&found, &etcds_table());
}

/// Shows only the rows that differ.
pub(super) fn assert_same(found: &[String], expected: &[String]) {
    assert_eq!(found.len(), expected.len());
    let rows = found.iter().zip(expected);
    let wrong: Vec<_> = rows.filter(|(found, expected)| found != expected).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Uses a new token for longer than it lives unused, and then watches with it. Returns whether it may.
async fn may_watch(client: &Client) -> bool {
    let client = client.with_token(&log_in(client, "reader", "secret").await.unwrap());
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(3) {
        let read = RangeRequest {
            key: "p/a".into(),
            ..RangeRequest::default()
        };
        if client.kv().range(client.request(read)).await.is_err() {
            // On a busy machine it has run out all the same.
            return false;
        }
        sleep(Duration::from_millis(100)).await;
    }
    let watch = WatchCreateRequest {
        key: "p/a".into(),
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(watch).await.unwrap();
    !watch.next().await.unwrap().canceled
}

/// Each member of etcd counts for itself when a token was used last.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_is_in_use_permits_watches_whatever_member_a_client_has() {
    let cluster = Cluster::start(2);
    let endpoints = cluster.endpoints().join(",");
    add_users(&Etcdctl::new(&endpoints));
    let program = env!("CARGO_BIN_EXE_server");
    let proxy = ServerProcess::start_proxy_as("root:secret", program, &endpoints, &[]);
    let clients = (0..8).map(async |_| {
        let client = Client::connect(proxy.address()).await;
        while !may_watch(&client).await {}
    });
    let permitted = timeout(HANG, join_all(clients)).await;
    permitted.expect("no client is refused for ever");
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_etcd_as_a_user_who_may_only_read() {
    let cluster = Cluster::start(1);
    let endpoint = &cluster.endpoints()[0];
    add_reader(&Etcdctl::new(endpoint), "");
    let relay = Relay::to(endpoint, Answers::GuardedStatus).await;
    let program = env!("CARGO_BIN_EXE_server");
    let proxy = ServerProcess::start_proxy_as("watcher:secret", program, &relay.url(), &[]);
    let etcdctl = Etcdctl::new(proxy.address()).with(&["--user=root:secret"]);
    let _put = etcdctl.run(&["put", "a", "1"]);
    let client = Client::connect(proxy.address()).await;
    let client = client.with_token(&log_in(&client, "root", "secret").await.unwrap());
    let watch = WatchCreateRequest {
        key: "a".into(),
        start_revision: 2,
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(watch).await.unwrap();
    assert!(watch.next().await.unwrap().created);
    assert_eq!(watch.next().await.unwrap().events.len(), 1);
}
