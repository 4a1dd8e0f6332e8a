//! Streams that ask for a leader: while etcd is away, and when the proxy ends.

use std::net::TcpStream;
use std::time::{Duration, Instant};

use kvwatch_etcd::wire::etcdserverpb::WatchCreateRequest;
use kvwatch_tests::etcd::{Client, Cluster, Exchange, WatchStream};
use kvwatch_tests::{HANG, eventually};
use tonic::Code;

use super::super::source::address;
use super::super::source::relay::{Answers, Relay};
use super::proxy;

/// So long streams wait for a leader.
const TIMEOUT: Duration = Duration::from_secs(5);

async fn watch(client: &Client) -> WatchStream {
    let request = WatchCreateRequest {
        key: "a".into(),
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(request).await.unwrap();
    assert!(watch.next().await.unwrap().created);
    watch
}

async fn read_up_to(watch: &mut WatchStream, revision: i64) {
    let mut seen = 0;
    while seen < revision {
        let events = watch.next().await.unwrap().events;
        seen = events.last().unwrap().kv.as_ref().unwrap().mod_revision;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reliable_only_streams_that_ask_for_a_leader_end_without_one() {
    let mut cluster = Cluster::start(1);
    let proxy = proxy(&cluster.endpoints(), &["--exact-start"]);
    let client = Client::connect(proxy.address()).await;
    let mut asking = watch(&client.with_leader()).await;
    let mut patient = watch(&client).await;
    let direct = Client::connect(address(&cluster.endpoints()[0])).await;
    let mut written = vec![direct.put("a", "before").await.unwrap()];
    assert_eq!(asking.next().await.unwrap().events.len(), 1);

    let killed = Instant::now();
    cluster.kill(0);
    let end = asking.next().await.unwrap_err();
    assert_eq!(end.code(), Code::Unavailable);
    assert_eq!(end.message(), "etcdserver: no leader");
    assert!(killed.elapsed() >= TIMEOUT, "{:?}", killed.elapsed());

    cluster.restart(0);
    let direct = Client::connect(address(&cluster.endpoints()[0])).await;
    for value in ["one", "two"] {
        written.push(direct.put("a", value).await.unwrap());
    }
    let mut seen = Vec::new();
    while seen.len() < written.len() {
        let events = patient.next().await.unwrap().events.into_iter();
        seen.extend(events.map(|event| event.kv.unwrap().mod_revision));
    }
    assert_eq!(seen, written);
}

/// Clients in Go take "no leader" for the end of their watch.
#[tokio::test(flavor = "multi_thread")]
async fn reliable_streams_that_ask_for_a_leader_have_every_event_when_the_proxy_ends() {
    let cluster = Cluster::start(1);
    let mut proxy = proxy(&cluster.endpoints(), &[]);
    let client = Client::connect(proxy.address()).await;
    let mut slow = watch(&client.with_leader()).await;
    let direct = Client::connect(address(&cluster.endpoints()[0])).await;
    let large = "x".repeat(100_000);
    for _ in 0..10 {
        direct.put("a", &large).await.unwrap();
    }
    // Once another client has the last one, the proxy has them all. It may get earlier ones first.
    let mut own = watch(&Client::connect(proxy.address()).await).await;
    let last = direct.put("a", "last").await.unwrap();
    read_up_to(&mut own, last).await;
    drop(own);

    let proxy_address = proxy.address().to_owned();
    let ending = tokio::task::spawn_blocking(move || proxy.terminate());
    eventually("the proxy ends", || {
        TcpStream::connect(&proxy_address).is_err()
    });
    read_up_to(&mut slow, last).await;
    assert!(ending.await.unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn proxy_that_is_only_behind_keeps_its_leader() {
    let cluster = Cluster::start(1);
    let relay = Relay::to(&cluster.endpoints()[0], Answers::SlowWatch).await;
    let proxy = proxy(&[relay.url()], &[]);
    let client = Client::connect(proxy.address()).await;
    let mut asking = watch(&client.with_leader()).await;
    let direct = Client::connect(address(&cluster.endpoints()[0])).await;
    for _ in 0..100 {
        direct.put("other", &"x".repeat(20_000)).await.unwrap();
    }
    let last = direct.put("a", "last").await.unwrap();

    let get = async |line| {
        Exchange::send(proxy.address(), line, &[], "")
            .await
            .response()
            .await
    };
    let age = async || {
        let (_, metrics) = get("GET /metrics").await;
        let mut lines = metrics.lines();
        let age = lines.find_map(|line| line.strip_prefix("kvwatch_source_age_seconds "));
        Duration::from_secs_f64(age.unwrap().parse().unwrap())
    };
    let began = Instant::now();
    // The proxy's bound is as long as the wait for a leader.
    while age().await < 3 * TIMEOUT {
        assert!(began.elapsed() < HANG);
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    assert_eq!(get("GET /readyz").await.0, 503);
    assert_eq!(get("GET /readyz?exclude=fresh").await.0, 200);
    relay.set(Answers::Etcd);
    read_up_to(&mut asking, last).await;
}
