//! Clients that read events from before the proxy's history, and read them late.

use futures::future::join_all;
use kvwatch_etcd::wire::etcdserverpb::{PutRequest, WatchCreateRequest};
use kvwatch_tests::etcd::{Client, EtcdProcess, Etcdctl, ServerProcess, WatchStream};
use tonic::transport::Endpoint;

use super::super::permissions::{etcd, log_in};
use super::proxy;

const MIB: u64 = 1024 * 1024;

/// One that the user `reader` may read.
const KEY: &str = "p/a";

/// A connection whose streams take few bytes that are not read.
async fn slow_client(proxy: &ServerProcess) -> Client {
    let configure = |endpoint: Endpoint| endpoint.initial_stream_window_size(65_535);
    Client::connect_with(proxy.address(), configure).await
}

/// Puts a key, this many times with this many bytes.
async fn write(client: &Client, times: usize, bytes: usize) {
    let put = PutRequest {
        key: KEY.into(),
        value: vec![b'x'; bytes].into(),
        ..PutRequest::default()
    };
    for _ in 0..times {
        let put = client.request(put.clone());
        client.kv().put(put).await.unwrap();
    }
}

fn from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: KEY.into(),
        start_revision,
        fragment: true,
        ..WatchCreateRequest::default()
    }
}

/// Receives the first event.
async fn begin(watch: &mut WatchStream) {
    while watch.next().await.unwrap().events.is_empty() {}
}

/// As many as a proxy reads old events for at a time. Each is sent a thousand of them in one response of etcd.
#[tokio::test(flavor = "multi_thread")]
async fn old_events_do_not_wait_in_the_proxy_for_clients_that_stop_reading() {
    let etcd = EtcdProcess::start();
    write(&Client::connect(etcd.address()).await, 1_100, 12_000).await;
    let proxy = proxy(&[etcd.url()], &["--backfill", "10"]);
    let client = slow_client(&proxy).await;
    client.revision().await.unwrap();
    let before = proxy.memory("VmRSS");
    let opening = (0..64).map(|_| client.watch_with(from(2)));
    let mut watches = join_all(opening).await;
    join_all(watches.iter_mut().flatten().map(begin)).await;
    let held = proxy.memory("VmRSS").saturating_sub(before) / MIB;
    // The responses have 800 together.
    assert!(held < 200, "{held} MiB");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_holds_few_old_events_for_a_client_that_reads() {
    let etcd = EtcdProcess::start();
    write(&Client::connect(etcd.address()).await, 300, 256 * 1024).await;
    let proxy = proxy(&[etcd.url()], &["--backfill", "10"]);
    let client = Client::connect(proxy.address()).await;
    client.revision().await.unwrap();
    let before = proxy.memory("VmHWM");
    let mut watch = client.watch_with(from(2)).await.unwrap();
    let mut next = 2;
    while next < 302 {
        for event in watch.next().await.unwrap().events {
            assert_eq!(event.kv.unwrap().mod_revision, next);
            next += 1;
        }
    }
    let held = proxy.memory("VmHWM").saturating_sub(before) / MIB;
    // The events have 75 together, and etcd sends them in one response, or in its fragments.
    assert!(held < 50, "{held} MiB");
}

/// etcd itself would go on with the watch. A proxy reads what it no longer has with the client's own token.
#[tokio::test(flavor = "multi_thread")]
async fn clean_a_slow_watch_whose_token_has_run_out_is_told_to_read_again() {
    let (etcd, _client) = etcd().await;
    let program = env!("CARGO_BIN_EXE_server");
    let arguments = ["--history", "10", "--backfill", "10"];
    let proxy = ServerProcess::start_proxy_as("root:secret", program, &etcd.url(), &arguments);
    let client = slow_client(&proxy).await;
    let mut users = Vec::new();
    for name in ["reader", "all"] {
        users.push(client.with_token(&log_in(&client, name, "secret").await.unwrap()));
    }
    write(&users[1], 1, 1).await;
    let mut watch = users[0].watch_with(from(0)).await.unwrap();
    assert!(watch.next().await.unwrap().created);
    write(&users[1], 100, 100_000).await;
    // Its tokens end too.
    let etcdctl = Etcdctl::new(etcd.address()).with(&["--user=root:secret"]);
    let _deleted = etcdctl.run(&["user", "delete", "reader"]);

    let mut next = None;
    let end = loop {
        let response = watch.next().await.unwrap();
        if response.canceled {
            break response;
        }
        for event in response.events {
            let revision = event.kv.unwrap().mod_revision;
            assert!(next.is_none_or(|next| next == revision), "{revision}");
            next = Some(revision + 1);
        }
    };
    assert_eq!(Some(end.compact_revision), next, "{end:?}");
    // Whoever may watch goes on there.
    let mut watch = users[1]
        .watch_with(from(end.compact_revision))
        .await
        .unwrap();
    assert!(watch.next().await.unwrap().created);
    let event = watch.next().await.unwrap().events.remove(0);
    assert_eq!(Some(event.kv.unwrap().mod_revision), next);
}

/// etcd says its version to everybody, and our own server does not.
#[tokio::test(flavor = "multi_thread")]
async fn resumable_old_events_come_from_a_server_that_wants_a_token_for_every_call() {
    let program = env!("CARGO_BIN_EXE_server");
    let folder = tempfile::tempdir().unwrap();
    let users = folder.path().join("users");
    std::fs::write(&users, "root:secret\n").unwrap();
    let server = ServerProcess::start(program, &["--user-file", users.to_str().unwrap()]);
    let direct = Client::connect(server.address()).await;
    let root = log_in(&direct, "root", "secret").await.unwrap();
    write(&direct.with_token(&root), 100, 1).await;
    let url = format!("http://{}", server.address());
    let proxy = ServerProcess::start_proxy_as("root:secret", program, &url, &["--backfill", "10"]);
    let client = Client::connect(proxy.address()).await.with_token(&root);
    let mut watch = client.watch_with(from(2)).await.unwrap();
    begin(&mut watch).await;
}

/// Quiet watches never learn from this etcd that they have caught up, and must not hold up the others.
#[tokio::test(flavor = "multi_thread")]
async fn resumable_old_watches_wait_their_turn() {
    let etcd = EtcdProcess::start();
    write(&Client::connect(etcd.address()).await, 30, 1).await;
    let proxy = proxy(&[etcd.url()], &["--backfill", "10"]);
    let client = Client::connect(proxy.address()).await;
    let mut quiet = Vec::new();
    for _ in 0..100 {
        let key = "quiet".into();
        let request = WatchCreateRequest { key, ..from(2) };
        let mut watch = client.watch_with(request).await.unwrap();
        assert!(watch.next().await.unwrap().created);
        quiet.push((watch, 32));
    }
    let mut busy = client.watch_with(from(2)).await.unwrap();
    assert!(busy.next().await.unwrap().created);
    client.put("quiet", "1").await.unwrap();
    for (mut watch, revision) in [(busy, 2)].into_iter().chain(quiet) {
        let response = watch.next().await.unwrap();
        let first = response.events.first().and_then(|it| it.kv.as_ref());
        let first = first.map(|kv| kv.mod_revision);
        assert_eq!(first, Some(revision), "{response:?}");
    }
}
