//! Many clients return at once to a restarted proxy, with old revisions.

use std::time::{Duration, Instant};

use futures::future::join_all;
use kvwatch_etcd::wire::etcdserverpb::WatchCreateRequest;
use kvwatch_tests::etcd::{Client, EtcdProcess};

use super::proxy;

const CONNECTIONS: usize = 100;
/// etcd's last revision, and the oldest that it has.
const LAST: i64 = 1_000;
const OLDEST: i64 = 100;
/// Clients from here on are within the proxy's history.
const RECENT: i64 = LAST - 50;
/// A proxy opens 64 watches at a time for clients with old revisions. etcd counts a watch for a while after
/// its end, and longer on a busy machine. Without the proxy's limit 875 clients would have one at once.
const MOST_WATCHES: u64 = 300;

/// Receives all events from `start` on.
async fn resume(client: Client, start: i64) {
    let request = WatchCreateRequest {
        key: "a".into(),
        start_revision: start,
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(request).await.unwrap();
    let mut next = start;
    while next <= LAST {
        let response = watch.next().await.unwrap();
        assert!(!response.canceled, "etcd still has {next}: {response:?}");
        for event in response.events {
            assert_eq!(event.kv.unwrap().mod_revision, next, "from {start}");
            next += 1;
        }
    }
}

/// `STORM` sets another number of clients, and adds the bound that needs a quiet machine: `make storm`.
#[tokio::test(flavor = "multi_thread")]
async fn resumable_a_storm_of_old_clients_is_served() {
    let storm = std::env::var("STORM").map(|text| text.parse().expect("a number"));
    let etcd = EtcdProcess::start();
    let direct = Client::connect(etcd.address()).await;
    while direct.put("a", "1").await.unwrap() < LAST {}
    let compaction = kvwatch_etcd::wire::etcdserverpb::CompactionRequest {
        revision: OLDEST,
        physical: true,
    };
    direct.kv().compact(compaction).await.unwrap();
    let mut proxy = proxy(&[etcd.url()], &["--backfill", "100", "--history", "100"]);
    proxy.kill();
    proxy.restart();
    let connections = (0..CONNECTIONS).map(|_| Client::connect(proxy.address()));
    let connections = join_all(connections).await;
    resume(connections[0].clone(), LAST).await;

    let began = Instant::now();
    let client = |number: usize| {
        let connection = connections[number % CONNECTIONS].clone();
        // One in eight is recent.
        let start = match number % 8 {
            0 => RECENT + number as i64 % (LAST - RECENT),
            _ => OLDEST + 1 + number as i64 % (RECENT - 100 - OLDEST),
        };
        tokio::spawn(resume(connection, start))
    };
    let clients = (0..*storm.as_ref().unwrap_or(&1_000)).map(client);
    let answers = tokio::spawn(join_all(clients.collect::<Vec<_>>()));
    let mut most = 0;
    while !answers.is_finished() {
        most = most.max(etcd.metric("etcd_debugging_mvcc_watcher_total"));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let took = began.elapsed();
    answers.await.unwrap().into_iter().for_each(Result::unwrap);
    println!("served in {took:?}; {most} watches at etcd");
    if storm.is_ok() {
        assert!(most <= MOST_WATCHES, "{most} watches at etcd");
    }
}
