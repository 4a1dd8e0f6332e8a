//! When a proxy says that it serves, and how it stops.

use std::time::Duration;

use kvwatch_etcd::wire::etcdserverpb::WatchCreateRequest;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, EtcdProcess, Exchange};
use kvwatch_tests::link::Link;
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::proxy;

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_serves_once_it_has_what_etcd_had() {
    let etcd = EtcdProcess::start();
    let direct = Client::connect(etcd.address()).await;
    for _ in 0..20 {
        direct.put("a", &"x".repeat(100_000)).await.unwrap();
    }
    let link = Link::to(etcd.address()).await;
    // In the middle of the events.
    link.deaf_after(1_000_000);
    let proxy = proxy(&[link.url()], &[]);
    let deaf = timeout(HANG, link.wait_for_deaf()).await;
    deaf.expect("the proxy reads the events");
    let url = format!("http://{}", proxy.address());
    let channel = Endpoint::from_shared(url).unwrap().connect().await.unwrap();
    let mut health = HealthClient::new(channel);
    let watching = health.watch(HealthCheckRequest::default());
    let watching = timeout(HANG, watching).await.expect("an answer");
    let mut statuses = watching.unwrap().into_inner();
    let first = statuses.message().await.unwrap().unwrap();
    assert_eq!(first.status(), ServingStatus::NotServing);
    link.set_deaf(false);
    let next = timeout(HANG, statuses.message()).await.expect("a change");
    assert_eq!(next.unwrap().unwrap().status(), ServingStatus::Serving);
}

/// Some clients write as soon as the stream is open, and expect the watch to see it.
#[tokio::test(flavor = "multi_thread")]
async fn exact_start_a_stream_opens_once_its_watch_is_created_however_long_it_takes() {
    let etcd = EtcdProcess::start();
    let link = Link::to(etcd.address()).await;
    let proxy = proxy(&[link.url()], &["--exact-start"]);
    let client = Client::connect(proxy.address()).await;
    client.put("a", "the proxy has reached etcd").await.unwrap();
    // From now on it cannot ask etcd whether the watch is allowed.
    link.set_deaf(true);
    let request = WatchCreateRequest {
        key: "a".into(),
        ..WatchCreateRequest::default()
    };
    let opening = client.clone();
    let opening = tokio::spawn(async move { opening.watch_with(request).await });
    // A stream without a request opens after a time. So much has passed for the first one, too.
    for _ in 0..2 {
        let _without_request = client.watch().await.unwrap();
    }
    assert!(!opening.is_finished());
    link.set_deaf(false);
    let mut watch = opening.await.unwrap().unwrap();
    let put = client.put("a", "1").await.unwrap();
    assert!(watch.next().await.unwrap().created);
    let events = watch.next().await.unwrap().events;
    assert_eq!(events[0].kv.as_ref().unwrap().mod_revision, put);
}

#[tokio::test(flavor = "multi_thread")]
async fn reliable_a_proxy_that_stops_delivers_what_was_published() {
    const EVENTS: usize = 100;
    let etcd = EtcdProcess::start();
    let mut proxy = proxy(&[etcd.url()], &["--exact-start"]);
    let client = Client::connect(proxy.address()).await;
    let mut watches = Vec::new();
    for _ in 0..2 {
        let request = WatchCreateRequest {
            key: "a".into(),
            ..WatchCreateRequest::default()
        };
        let mut watch = client.watch_with(request).await.unwrap();
        assert!(watch.next().await.unwrap().created);
        watches.push(watch);
    }
    for _ in 0..EVENTS {
        client.put("a", "1").await.unwrap();
    }
    // As soon as one watch has them, they are published to the other.
    let mut seen = 0;
    while seen < EVENTS {
        seen += watches[0].next().await.unwrap().events.len();
    }
    assert_eq!(proxy.terminate().code(), Some(0));
    let mut seen = 0;
    let end = loop {
        match watches[1].next().await {
            Ok(response) => seen += response.events.len(),
            Err(end) => break end,
        }
    };
    assert_eq!((seen, end.code()), (EVENTS, Code::Unavailable), "{end}");
    let end = watches[0].next().await.unwrap_err();
    assert_eq!(end.code(), Code::Unavailable, "{end}");
}

#[tokio::test(flavor = "multi_thread")]
async fn is_not_ready_while_it_is_stale() {
    let etcd = EtcdProcess::start();
    let link = Link::to(etcd.address()).await;
    let proxy = proxy(&[link.url()], &[]);
    let readiness = async |expected| loop {
        let exchange = Exchange::send(proxy.address(), "GET /readyz", &[], "").await;
        if exchange.response().await.0 == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    for (is_deaf, status) in [(false, 200), (true, 503), (false, 200)] {
        link.set_deaf(is_deaf);
        let reached = timeout(HANG, readiness(status)).await;
        assert!(reached.is_ok(), "/readyz never responds with {status}");
    }
}
