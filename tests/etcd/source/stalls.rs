//! Watches that stay open but deliver nothing, and probes that must not end a healthy watch.

use std::time::Duration;

use kvwatch::{Selector, Watcher};
use kvwatch_etcd::source::SourceHandle;
use kvwatch_tests::etcd::{
    Client, Cluster, EtcdProcess, ServerProcess, patient_source, until_answered,
};
use kvwatch_tests::{HANG, eventually};

use super::relay::{Answers, Relay};
use super::{address, connect_to_cluster};

/// Twenty times as much exceeds the limit of a test, so a pause that counts a frozen member's timeout fails it.
const CALL_TIMEOUT: Duration = Duration::from_secs(7);

/// A source on one of three members, whose watch is stalled.
struct Stalling {
    cluster: Cluster,
    /// A client of the source's own member.
    client: Client,
    /// The number of the member that stall checks ask first.
    next: usize,
    handle: SourceHandle,
    watcher: Watcher,
    _relays: Vec<Relay>,
}

impl Stalling {
    async fn start() -> Self {
        let cluster = Cluster::start(3);
        let mut relays = Vec::new();
        for member in cluster.endpoints() {
            let client = Client::connect(address(&member)).await;
            until_answered(async || client.revision().await).await;
            relays.push(Relay::to(&member, Answers::SlowWatch).await);
        }
        let source = || {
            patient_source(relays.iter().map(Relay::url))
                .prefix("k/")
                .silence(Duration::from_secs(2))
                .timeouts(CALL_TIMEOUT, CALL_TIMEOUT)
        };
        let (hub, handle, driver) = connect_to_cluster(source).await;
        tokio::spawn(driver.run());
        let mut watcher = hub.watch(Selector::all()).unwrap();

        // The source shuffles the members, so only its requests show their order.
        let own = wait_for_listing(&relays);
        let client = Client::connect(address(&cluster.endpoints()[own])).await;
        put(&client, "k/first").await;
        watcher.recv_timeout(HANG).unwrap();
        relays[own].set(Answers::StalledWatch);
        put(&client, "other").await;
        let next = wait_for_listing(&relays);
        assert_ne!(next, own, "only another member exposes a divergence");

        // The leader's failure would cause an election, which ends the watch by itself.
        while cluster.leader().await == next {
            cluster.move_leader().await;
        }
        Self {
            cluster,
            client,
            next,
            handle,
            watcher,
            _relays: relays,
        }
    }

    /// Only another member's watch can deliver this change.
    async fn leaves_the_watch(&mut self) {
        put(&self.client, "k/a").await;
        assert_eq!(self.watcher.recv_timeout(HANG).unwrap().key(), "k/a");
        assert_eq!(self.handle.status().resets, 0);
    }
}

async fn put(client: &Client, key: &str) {
    until_answered(async || client.put(key, "1").await).await;
}

/// Returns the number of the first member that lists the range, since the last call.
fn wait_for_listing(relays: &[Relay]) -> usize {
    let has_listed = |relay: &Relay| relay.take_ranges().iter().any(|range| range.keys_only);
    let mut member = None;
    eventually("a member lists the range", || {
        member = relays.iter().position(has_listed);
        member.is_some()
    });
    member.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn leaves_stalled_watch_despite_a_dead_member() {
    let mut source = Stalling::start().await;
    source.cluster.kill(source.next);
    source.leaves_the_watch().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaves_stalled_watch_despite_a_frozen_member() {
    let mut source = Stalling::start().await;
    source.cluster.signal(source.next, "STOP");
    // A first survey finds nothing missing, and starts the pause.
    put(&source.client, "other").await;
    let written = std::time::Instant::now();
    eventually("a survey succeeds", || {
        let status = source.handle.status();
        status.fresh_as_of.is_some_and(|at| at > written)
    });
    source.leaves_the_watch().await;
}

/// Probes every 10 ms under constant writes. Each response is late, so events overtake it.
async fn keeps_the_watch(url: &str, client: &Client) {
    until_answered(async || client.revision().await).await;
    let relay = Relay::to(url, Answers::SlowReads).await;
    let source = patient_source([relay.url()])
        .prefix("k/")
        .silence(10 * HANG);
    let source = source.stale_after(Duration::from_millis(1));
    let (hub, handle, driver) = source.connect().await.unwrap();
    tokio::spawn(driver.run());
    let mut probes = 0;
    while probes < 50 {
        let written = client.put("k/a", "1").await.unwrap().cast_unsigned();
        hub.wait_for(written, HANG).unwrap();
        probes += relay.take_ranges().len();
    }
    assert_eq!((handle.status().reconnects, handle.status().resets), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn events_during_a_probe_cause_no_reconnect() {
    let etcd = EtcdProcess::start();
    keeps_the_watch(&etcd.url(), &Client::connect(etcd.address()).await).await;

    let program = env!("CARGO_BIN_EXE_server");
    let server = ServerProcess::start(program, &[]);
    let proxy = ServerProcess::start_proxy(program, &[etcd.url()], &[]);
    for address in [server.address(), proxy.address()] {
        let client = Client::connect(address).await;
        keeps_the_watch(&format!("http://{address}"), &client).await;
    }
}
