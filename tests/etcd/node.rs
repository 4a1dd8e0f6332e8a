//! What a node of a cluster controls: its stop, its leader and its health.

mod barrier;
mod members;
mod start;

use std::io;
use std::time::Duration;

use futures::stream;
use kvwatch::{Builder, Change, Hub, Publisher};
use kvwatch_etcd::wire::etcdserverpb::{StatusRequest, WatchCreateRequest};
use kvwatch_etcd::{Etcd, HubStore};
use kvwatch_tests::etcd::{Client, Etcdctl, PausedClock, WatchStream};
use kvwatch_tests::{HANG, put};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking, yield_now};
use tonic::Code;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

struct Node {
    publisher: Publisher,
    hub: Hub,
    etcd: Etcd<HubStore>,
    address: String,
    client: Client,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<io::Result<usize>>,
}

impl Node {
    async fn start() -> Self {
        Self::with_grace(HANG).await
    }

    async fn with_grace(grace: Duration) -> Self {
        let (publisher, hub) = Builder::new()
            .start_revision(1)
            .sparse_revisions(true)
            .spawn()
            .unwrap();
        let etcd = Etcd::for_hub(hub.clone()).build();
        Self::serve(publisher, hub, etcd, grace).await
    }

    async fn serve(publisher: Publisher, hub: Hub, etcd: Etcd<HubStore>, grace: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (stop, stopped) = oneshot::channel();
        let stopped = async { _ = stopped.await };
        let serving = tokio::spawn(etcd.clone().serve_on(
            listener,
            async |stream| Ok(stream),
            stopped,
            grace,
        ));
        let client = Client::connect(&address).await;
        Self {
            publisher,
            hub,
            etcd,
            address,
            client,
            stop,
            serving,
        }
    }

    /// Whether `etcdctl` succeeds, and what it prints.
    async fn etcdctl(&self, arguments: &'static [&str]) -> (bool, String) {
        let etcdctl = Etcdctl::new(&self.address);
        let output = spawn_blocking(move || etcdctl.output(arguments))
            .await
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.success(), text)
    }

    /// Publishes 20 events, which are more than a connection buffers.
    fn flood(&mut self) {
        for _ in 0..20 {
            self.publisher
                .publish(Change::put("k", vec![0; 1 << 19]))
                .unwrap();
        }
    }
}

fn request(key: &'static str, progress_notify: bool) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.into(),
        progress_notify,
        ..WatchCreateRequest::default()
    }
}

async fn watch(client: &Client, request: WatchCreateRequest) -> WatchStream {
    let mut stream = client.watch_with(request).await.unwrap();
    assert!(stream.next().await.unwrap().created);
    stream
}

/// The events and notifications until the stream ends with UNAVAILABLE.
async fn rest(mut stream: WatchStream) -> Vec<(&'static str, i64)> {
    let mut items = Vec::new();
    loop {
        match stream.next().await {
            Ok(response) if response.events.is_empty() => {
                items.push(("progress", response.header.unwrap().revision));
            }
            Ok(response) => items.extend(
                response
                    .events
                    .into_iter()
                    .map(|event| ("event", event.kv.unwrap().mod_revision)),
            ),
            Err(end) => {
                assert_eq!(end.code(), Code::Unavailable, "{end}");
                return items;
            }
        }
    }
}

#[tokio::test]
async fn stop_sends_progress_only_where_it_is_news() {
    for ends_hub in [true, false] {
        let mut node = Node::start().await;
        let future = WatchCreateRequest {
            start_revision: 50,
            ..request("a", true)
        };
        let mut streams = Vec::new();
        for (request, expected) in [
            (request("quiet", true), vec![("progress", 9)]),
            (request("quiet", false), vec![]),
            (request("a", true), vec![("event", 3), ("progress", 9)]),
            (request("b", true), vec![("event", 9)]),
            (future, vec![]),
        ] {
            streams.push((watch(&node.client, request).await, expected));
        }
        node.publisher
            .publish_transactions([(3, [put("a")]), (9, [put("b")])])
            .unwrap();
        if ends_hub {
            drop(node.publisher);
        } else {
            drop(node.stop);
        }
        for (stream, expected) in streams {
            assert_eq!(rest(stream).await, expected);
        }
        assert_eq!(node.serving.await.unwrap().unwrap(), 0);
    }
}

#[tokio::test]
async fn slow_client_has_the_whole_grace_period() {
    let mut node = Node::start().await;
    let _silent = TcpStream::connect(&node.address).await.unwrap();
    let stream = watch(&node.client.with_leader(), request("k", false)).await;
    let empty = node.client.watch().await.unwrap();
    let _leases = node
        .client
        .lease()
        .lease_keep_alive(stream::pending())
        .await
        .unwrap();
    let mut embedded = node.hub.watch("later").unwrap();
    node.flood();
    let clock = PausedClock::new();
    drop(node.stop);
    assert_eq!(rest(empty).await, []);
    node.etcd.set_has_leader(false);
    clock.advance(Duration::from_secs(10)).await;
    assert_eq!(rest(stream).await.len(), 20);
    assert_eq!(node.serving.await.unwrap().unwrap(), 0);
    node.publisher.publish(put("later")).unwrap();
    assert_eq!(embedded.try_recv().unwrap().revision(), 22);
}

#[tokio::test]
async fn unpublished_commit_is_an_ordinary_shutdown() {
    let mut node = Node::start().await;
    let stream = watch(&node.client.with_leader(), request("k", true)).await;
    node.flood();
    let entry = [(22, [put("k")])];
    drop(node.publisher.publish_transactions_async(entry));
    node.publisher.close(HANG).unwrap();
    node.etcd.set_has_leader(false);
    let events = (2..=21).map(|revision| ("event", revision));
    assert_eq!(rest(stream).await, Vec::from_iter(events));
    assert_eq!(node.serving.await.unwrap().unwrap(), 0);
}

#[tokio::test]
async fn stop_counts_the_clients_that_it_cuts() {
    let mut node = Node::with_grace(Duration::from_millis(50)).await;
    let _unread = watch(&node.client, request("k", false)).await;
    node.flood();
    drop(node.stop);
    assert_eq!(node.serving.await.unwrap().unwrap(), 1);
}

#[tokio::test]
async fn lost_leader_ends_watches_that_require_one() {
    let mut node = Node::start().await;
    let strict = node.client.with_leader();
    let moving = watch(&strict, request("k", true)).await;
    let leases = strict
        .lease()
        .lease_keep_alive(strict.request(stream::pending()))
        .await;
    let mut staying = watch(&node.client, request("k", false)).await;
    node.publisher.publish(put("other")).unwrap();
    node.etcd.set_has_leader(false);
    assert_eq!(rest(moving).await, [("progress", 2)]);
    assert_eq!(
        leases
            .unwrap()
            .get_mut()
            .message()
            .await
            .unwrap_err()
            .message(),
        "etcdserver: no leader"
    );
    // It has no other endpoint, and must not wait in silence.
    let (_, text) = node.etcdctl(&["watch", "k"]).await;
    assert!(text.contains("canceled (etcdserver: no leader)"), "{text}");
    let refused = strict
        .maintenance()
        .status(strict.request(StatusRequest {}))
        .await;
    assert_eq!(refused.unwrap_err().message(), "etcdserver: no leader");
    // A client that arrives this late may still have other endpoints.
    let late = strict.watch().await.err().unwrap();
    assert!(late.message().ends_with("try another endpoint"), "{late}");

    node.etcd.set_has_leader(true);
    let mut returned = watch(&strict, request("k", false)).await;
    node.publisher.publish(put("k")).unwrap();
    for stream in [&mut staying, &mut returned] {
        assert_eq!(stream.next().await.unwrap().events.len(), 1);
    }
}

#[tokio::test]
async fn short_outages_do_not_add_up() {
    let node = Node::start().await;
    let strict = node.client.with_leader();
    // Each refusal takes 100 ms.
    for _ in 0..55 {
        node.etcd.set_has_leader(false);
        let refusal = strict.watch().await.err().unwrap();
        assert!(
            refusal.message().ends_with("try another endpoint"),
            "{refusal}"
        );
        node.etcd.set_has_leader(true);
    }
}

#[tokio::test]
async fn health_and_status_follow_the_leader() {
    let node = Node::start().await;
    let endpoint = Endpoint::from_shared(format!("http://{}", node.address)).unwrap();
    let mut health = HealthClient::new(endpoint.connect().await.unwrap());
    let mut health = health
        .watch(HealthCheckRequest::default())
        .await
        .unwrap()
        .into_inner();
    for has_leader in [true, false, true] {
        node.etcd.set_has_leader(has_leader);
        let serving = health.message().await.unwrap().unwrap().status();
        assert_eq!(serving == ServingStatus::Serving, has_leader);
        assert_eq!(node.etcdctl(&["endpoint", "health"]).await.0, has_leader);
        let (_, status) = node.etcdctl(&["endpoint", "status"]).await;
        assert_eq!(status.contains("no leader"), !has_leader, "{status}");
        let (has_read, refusal) = node.etcdctl(&["get", "k", "--consistency=s"]).await;
        assert!(!has_read && refusal.contains("for_mirror"), "{refusal}");
    }
    assert!(!node.etcdctl(&["get", "health"]).await.0);
    drop(node.stop);
    assert_eq!(
        health.message().await.unwrap().unwrap().status(),
        ServingStatus::NotServing
    );
    assert_eq!(node.serving.await.unwrap().unwrap(), 0);
}

#[tokio::test]
async fn large_window_lets_a_tonic_client_pause() {
    const EVENTS: usize = 30_000;
    let mut node = Node::start().await;
    let configure = |endpoint: Endpoint| endpoint.initial_connection_window_size(i32::MAX as u32);
    let client = Client::connect_with(&node.address, configure).await;
    let stream = watch(&client, request("k", false)).await;
    for _ in 0..EVENTS {
        let revision = node.publisher.publish(put("k")).unwrap();
        // Each event gets a frame of its own.
        node.hub.wait_for_async(revision).await.unwrap();
        yield_now().await;
    }
    client.maintenance().status(StatusRequest {}).await.unwrap();
    drop(node.stop);
    assert_eq!(rest(stream).await.len(), EVENTS);
}
