//! Sources behind `etcd grpc-proxy`, which keeps their watches open while etcd restarts.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use kvwatch::{RecvError, RecvTimeoutError, Selector, Watcher};
use kvwatch_etcd::source::{EtcdSource, SourceHandle};
use kvwatch_etcd::wire::etcdserverpb::{CompactionRequest, WatchCreateRequest};
use kvwatch_tests::etcd::{Client, Cluster, Etcdctl, free_port, patient_source, until_answered};
use kvwatch_tests::{HANG, eventually};
use tokio::time::timeout;

use super::relay::{Answers, Relay};
use super::{address, connect_to_cluster, put_all};

/// etcd's own proxy.
pub(super) struct GrpcProxy {
    process: Child,
    address: String,
}

impl GrpcProxy {
    /// Returns once the proxy reaches its server.
    pub(super) async fn start(server: &str) -> Self {
        Self::start_at(format!("127.0.0.1:{}", free_port()), server).await
    }

    async fn start_at(address: String, server: &str) -> Self {
        let mut etcd = Command::new("etcd");
        etcd.args(["grpc-proxy", "start", "--endpoints", server]);
        etcd.args(["--listen-addr", &address]);
        let quiet = etcd.stdout(Stdio::null()).stderr(Stdio::null());
        let process = quiet.spawn().expect("etcd is installed");
        let proxy = Self { process, address };
        let client = Client::connect(&proxy.address).await;
        until_answered(async || client.revision().await).await;
        proxy
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

impl Drop for GrpcProxy {
    fn drop(&mut self) {
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// One member of etcd behind its proxy.
struct Proxied {
    cluster: Cluster,
    proxy: GrpcProxy,
}

impl Proxied {
    async fn start() -> Self {
        // On a busy machine, a short-lived token expires before its watch opens, and these sources make no stall checks.
        let cluster = Cluster::start_with(&[&["--auth-token-ttl=3600"]]);
        let endpoint = cluster.endpoints().remove(0);
        // A proxy that starts before etcd fails its first calls.
        let _it_listens = Client::connect(address(&endpoint)).await;
        let proxy = GrpcProxy::start(address(&endpoint)).await;
        Self { cluster, proxy }
    }

    /// Follows `k/` without stall checks, which could hide a stuck watch.
    fn source(&self) -> EtcdSource {
        patient_source([self.proxy.url()])
            .prefix("k/")
            .silence(10 * HANG)
    }

    /// Connects directly to etcd, once it is up. An earlier connection would fail after a restart.
    async fn client(&self) -> Client {
        let client = Client::connect(address(&self.cluster.endpoints()[0])).await;
        until_answered(async || client.revision().await).await;
        client
    }

    async fn put(&self, key: &str, value: &str) -> u64 {
        let written = self.client().await.put(key, value).await;
        written.unwrap().cast_unsigned()
    }

    /// Compacts past the last event in `k/`.
    async fn compact(&self) {
        self.put("other", "1").await;
        let compaction = CompactionRequest {
            revision: self.put("other", "2").await.cast_signed(),
            physical: true,
        };
        self.client().await.kv().compact(compaction).await.unwrap();
    }

    async fn restart_proxy(&mut self) {
        self.proxy.process.kill().unwrap();
        self.proxy.process.wait().unwrap();
        let server = self.cluster.endpoints().remove(0);
        self.proxy = GrpcProxy::start_at(self.proxy.address.clone(), address(&server)).await;
    }

    /// The number of watches at etcd, including those that the proxy has for itself.
    fn watches(&self) -> u64 {
        self.cluster.metric(0, "etcd_debugging_mvcc_watcher_total")
    }

    fn restart(&mut self) {
        self.cluster.kill(0);
        self.cluster.restart(0);
    }
}

pub(super) async fn follow(source: impl Fn() -> EtcdSource) -> (SourceHandle, Watcher) {
    let (hub, handle, driver) = connect_to_cluster(source).await;
    tokio::spawn(driver.run());
    (handle, hub.watch(Selector::all()).unwrap())
}

fn is_live(handle: &SourceHandle) -> bool {
    handle.source().status().is_live()
}

pub(super) fn next_revision(watcher: &mut Watcher) -> u64 {
    watcher.recv_timeout(HANG).unwrap().revision()
}

/// After the restart, the proxy resumes at a compacted revision, and cancels the watch. While that watch is open, the proxy
/// would add new watches to it.
#[tokio::test(flavor = "multi_thread")]
async fn quiet_range_resumes_after_compaction_and_restart() {
    let mut etcd = Proxied::start().await;
    let (handle, mut watcher) = follow(|| etcd.source()).await;
    let first = etcd.put("k/a", "1").await;
    assert_eq!(next_revision(&mut watcher), first);

    for round in 1..=3 {
        etcd.compact().await;
        etcd.restart();
        eventually("the lag is healed", || handle.status().resyncs == round);
        let written = [etcd.put("k/a", "2").await, etcd.put("k/b", "3").await];
        let healed = watcher.recv();
        assert!(
            matches!(healed, Err(RecvError::Lagged(lag)) if lag.heals),
            "{healed:?}"
        );
        assert_eq!(written.map(|_| next_revision(&mut watcher)), written);
    }
    assert_eq!(handle.status().resets, 0);
}

/// The revision of the next event, after any lags that heal.
fn revision_after_lags(watcher: &mut Watcher) -> u64 {
    loop {
        match watcher.recv_timeout(HANG) {
            Err(RecvTimeoutError::Lagged(lag)) if lag.heals => {}
            received => return received.unwrap().revision(),
        }
    }
}

/// Without an event, a new connection reads at the cursor. The proxy passes that error on without its code.
#[tokio::test(flavor = "multi_thread")]
async fn quiet_range_resumes_after_the_proxys_restart() {
    let mut etcd = Proxied::start().await;
    etcd.put("k/a", "1").await;
    let (handle, mut watcher) = follow(|| etcd.source()).await;
    eventually("the watch is open", || is_live(&handle));
    etcd.compact().await;
    etcd.restart_proxy().await;
    let written = etcd.put("k/b", "2").await;
    assert_eq!(revision_after_lags(&mut watcher), written);
    assert_eq!(handle.status().resets, 0);
}

/// Another client keeps its cancelled watch open, and the proxy adds every new watch of that range to it. The test
/// needs an etcd with that bug: <https://github.com/etcd-io/etcd/issues/21813>.
async fn leaves_a_stuck_watch(range_end: &'static str, select: fn(EtcdSource) -> EtcdSource) {
    let mut etcd = Proxied::start().await;
    let create = WatchCreateRequest {
        key: "k/".into(),
        range_end: range_end.into(),
        ..WatchCreateRequest::default()
    };
    let other = Client::connect(&etcd.proxy.address).await;
    let mut held = other.watch_with(create).await.unwrap();
    assert!(held.next().await.unwrap().created);
    let silence = Duration::from_millis(200);
    let (handle, mut watcher) = follow(|| select(etcd.source()).silence(silence)).await;
    let first = etcd.put("k/", "1").await;
    assert_eq!(next_revision(&mut watcher), first);

    etcd.compact().await;
    etcd.restart();
    eventually("the lag is healed", || handle.status().resyncs == 1);
    while held.next().await.unwrap().compact_revision == 0 {}
    let written = etcd.put("k/", "2").await;
    assert_eq!(revision_after_lags(&mut watcher), written);
    eventually("the source is live", || is_live(&handle));

    // Without another stall, the source does not reconnect.
    let reconnects = handle.status().reconnects;
    for _ in 0..3 {
        let written = etcd.put("k/", "3").await;
        assert_eq!(next_revision(&mut watcher), written);
    }
    assert_eq!(handle.status().reconnects, reconnects);
}

#[tokio::test(flavor = "multi_thread")]
async fn prefix_leaves_a_stuck_watch() {
    leaves_a_stuck_watch("k0", |source| source).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_key_leaves_a_stuck_watch() {
    leaves_a_stuck_watch("", |source| source.key("k/")).await;
}

/// etcd sends a backlog in batches of 1,000 revisions. After the first batch, the proxy would move a late source to the
/// watch of a current source.
async fn gets_a_whole_backlog(keys: &[String], select: fn(EtcdSource) -> EtcdSource) {
    let etcd = Proxied::start().await;
    let (current, _) = follow(|| select(etcd.source())).await;
    let (early_hub, _early, early) = connect_to_cluster(|| select(etcd.source())).await;
    let (hub, _late, driver) = connect_to_cluster(|| select(etcd.source())).await;
    let mut watcher = hub.watch(Selector::all()).unwrap();
    let mut backlog = put_all(&etcd.client().await, keys).await;
    etcd.put("other", "1").await;
    eventually("the first source is current", || {
        Some(&current.source().hub().revision()) >= backlog.last()
    });

    // This source catches up first, so the proxy has a second watch that is current.
    tokio::spawn(early.run());
    eventually("the second source is current", || {
        Some(&early_hub.revision()) >= backlog.last()
    });
    tokio::spawn(driver.run());
    assert_eq!(next_revision(&mut watcher), backlog[0]);
    backlog.push(etcd.put("k/a", "2").await);
    for &written in &backlog[1..] {
        assert_eq!(next_revision(&mut watcher), written);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prefix_gets_its_whole_backlog() {
    let keys = Vec::from_iter((0..10_000).map(|number| format!("k/{number}")));
    gets_a_whole_backlog(&keys, |source| source).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_key_gets_its_whole_backlog() {
    let keys = vec!["k/a".to_owned(); 2_500];
    gets_a_whole_backlog(&keys, |source| source.key("k/a")).await;
}

async fn assert_own_watches(etcd: &Proxied, source: impl Fn() -> EtcdSource) {
    let mut watchers = Vec::new();
    let mut counts = Vec::new();
    for _ in 0..3 {
        let (handle, watcher) = follow(&source).await;
        watchers.push((handle, watcher));
        // The proxy merges watches only when they get a response.
        for _ in 0..20 {
            let written = etcd.put("k/a", "1").await;
            for (_, watcher) in &mut watchers {
                assert_eq!(next_revision(watcher), written);
            }
        }
        counts.push(etcd.watches());
    }
    assert_eq!(counts, [counts[0], counts[0] + 1, counts[0] + 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_source_has_its_own_watch() {
    let etcd = Proxied::start().await;
    assert_own_watches(&etcd, || etcd.source()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_lookups_cause_no_sharing() {
    let etcd = Proxied::start().await;
    let relay = Relay::to(&etcd.proxy.url(), Answers::FailingLookups).await;
    let source = || patient_source([relay.url()]).key("k/a").silence(10 * HANG);
    assert_own_watches(&etcd, source).await;
}

/// The proxy merges the watches of one range although some are behind, which can move a current client past events.
#[tokio::test(flavor = "multi_thread")]
async fn other_clients_backlogs_cause_no_loss() {
    let etcd = Proxied::start().await;
    let writer = etcd.client().await;
    let old = put_all(&writer, &vec!["k/old".to_owned(); 12_000]).await;
    let (handle, mut watcher) = follow(|| etcd.source()).await;
    let other = Client::connect(&etcd.proxy.address).await;
    let watch_from = async |start: u64| {
        let create = WatchCreateRequest {
            key: "k/".into(),
            range_end: "k0".into(),
            start_revision: start.cast_signed(),
            ..WatchCreateRequest::default()
        };
        let mut watch = other.watch_with(create).await.unwrap();
        tokio::spawn(async move { while watch.next().await.is_ok() {} });
    };

    let mut written = Vec::new();
    for number in 0..600 {
        let revision = writer.put(&format!("k/{number}"), "1").await.unwrap();
        written.push(revision.cast_unsigned());
        match number % 200 {
            50 => watch_from(old[0]).await,
            75 | 100 | 125 => watch_from(written[number - 20]).await,
            _ => {}
        }
        // The writes must last while etcd sends the backlogs, a batch every 100 ms.
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    written.push(etcd.put("k/last", "1").await);
    for revision in written {
        assert_eq!(next_revision(&mut watcher), revision);
    }
    assert_eq!((handle.status().resets, handle.status().resyncs), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_need_only_their_own_keys() {
    let etcd = Proxied::start().await;
    let etcdctl = Etcdctl::new(&etcd.cluster.endpoints()[0]);
    for command in [
        "user add root:secret",
        "user add prefix:secret",
        "role add prefix",
        "role grant-permission prefix read k/ --prefix",
        "user grant-role prefix prefix",
        "user add key:secret",
        "role add key",
        "role grant-permission key read k/a",
        "user grant-role key key",
        "auth enable",
    ] {
        let _answer = etcdctl.run(&Vec::from_iter(command.split(' ')));
    }
    // The proxy opens all watches at etcd with the token of the first. So the wider role must be watching first.
    let mut sources = Vec::new();
    for user in ["prefix", "key"] {
        let source = || match user {
            "key" => etcd.source().key("k/a").user(user, "secret"),
            _ => etcd.source().user(user, "secret"),
        };
        let (handle, mut watcher) = follow(source).await;
        eventually("root writes", || {
            let put = etcdctl.output(&["--user=root:secret", "put", "k/a", "1"]);
            put.status.success()
        });
        assert_eq!(watcher.recv_timeout(HANG).unwrap().key(), "k/a");
        sources.push((handle, watcher));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leaves_its_own_stalled_watch() {
    let etcd = Proxied::start().await;
    let relay = Relay::to(&etcd.proxy.url(), Answers::SlowWatch).await;
    let source = || patient_source([relay.url()]).prefix("k/");
    let (handle, mut watcher) = follow(|| source().silence(Duration::from_secs(1))).await;
    let first = etcd.put("k/a", "1").await;
    assert_eq!(next_revision(&mut watcher), first);

    relay.set(Answers::StalledWatch);
    let watches = relay.watches();
    let written = etcd.put("k/a", "2").await;
    eventually("it opens another watch", || relay.watches() > watches);
    relay.set(Answers::Etcd);
    assert_eq!(next_revision(&mut watcher), written);
    assert_eq!(handle.status().resets, 0);
}

/// Replaces etcd's history by a shorter one, and compares a mirror with the new keys.
async fn follows_new_history(replace: impl FnOnce(&mut Cluster, &std::path::Path)) {
    let mut etcd = Proxied::start().await;
    let backup = etcd.cluster.save();
    let (mut handle, mut watcher) =
        follow(|| etcd.source().stale_after(Duration::from_secs(1))).await;
    let (mirror, driver) = handle.mirror(Selector::all()).unwrap();
    tokio::spawn(driver.run());
    for _ in 0..5 {
        let written = etcd.put("k/old", "1").await;
        assert_eq!(next_revision(&mut watcher), written);
    }

    replace(&mut etcd.cluster, &backup);
    etcd.put("k/new", "1").await;
    timeout(HANG, handle.hub_changed()).await.expect("a reset");
    etcd.put("k/newer", "1").await;
    eventually("the mirror has only the new keys", || {
        let view = mirror.view();
        view.is_some_and(|view| view.iter().map(|(key, _)| key).eq(["k/new", "k/newer"]))
    });
    assert_eq!(handle.status().resets, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_etcd_causes_a_reset() {
    follows_new_history(Cluster::restore).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_etcd_causes_a_reset() {
    follows_new_history(|cluster, _| cluster.wipe(0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_restart_causes_no_reset() {
    let mut etcd = Proxied::start().await;
    let source = || etcd.source().stale_after(Duration::from_millis(50));
    let (handle, mut watcher) = follow(source).await;
    for _ in 0..3 {
        let written = etcd.put("k/a", "1").await;
        assert_eq!(next_revision(&mut watcher), written);
        etcd.restart();
    }
    let written = etcd.put("k/a", "2").await;
    assert_eq!(next_revision(&mut watcher), written);
    assert_eq!((handle.status().resets, handle.status().resyncs), (0, 0));
}
