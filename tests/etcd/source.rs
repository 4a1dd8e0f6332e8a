//! A hub that follows etcd: its own 3.4 in clusters whose members fail, and our server.

mod backups;
mod bulk;
mod chains;
mod chaos;
mod choices;
mod compaction;
mod fragments;
mod fresh;
mod grpc_proxy;
mod history;
mod lagging;
mod large;
mod logins;
mod quiet;
mod reads;
pub(super) mod relay;
mod slow_link;
mod stalls;
mod strangers;
pub(super) mod versions;

use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use futures::future::join_all;
use kvwatch::{EndReason, Hub, Mirror, Selector, Watcher};
use kvwatch_etcd::source::{ConnectError, EtcdSource, SourceDriver, SourceEnd, SourceHandle};
use kvwatch_etcd::wire::etcdserverpb::WatchCreateRequest;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{
    Client, Cluster, Etcdctl, ServerProcess, free_port, patient_source, until_answered,
};
use kvwatch_tests::link::Link;
use tonic::transport::ClientTlsConfig;

/// An event: revision, key, and value unless it is a delete.
pub(super) type Seen = (u64, Vec<u8>, Option<Vec<u8>>);

/// Receives up to this revision. Lags are errors.
async fn receive_up_to(mut events: Watcher, last: u64) -> Vec<Seen> {
    let mut seen = Vec::new();
    while seen.last().is_none_or(|seen: &Seen| seen.0 < last) {
        let next = tokio::time::timeout(HANG, futures::StreamExt::next(&mut events)).await;
        let event = next
            .expect("it arrives")
            .expect("it goes on")
            .expect("no lag");
        let value = event.value().map(|value| value.to_vec());
        seen.push((event.revision(), event.key().to_vec(), value));
    }
    seen
}

/// What etcd itself replays.
pub(super) async fn replay(client: &Client, first: u64, last: u64) -> Vec<Seen> {
    let everything = WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        start_revision: first.cast_signed(),
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(everything).await.expect("it serves");
    let mut seen: Vec<Seen> = Vec::new();
    while seen.last().is_none_or(|seen| seen.0 < last) {
        for event in watch.next().await.expect("it serves").events {
            let kv = event.kv.expect("each has a key");
            let value = (event.r#type == 0).then(|| kv.value.to_vec());
            seen.push((kv.mod_revision.cast_unsigned(), kv.key.to_vec(), value));
        }
    }
    // A write that was given up may come later.
    seen.retain(|seen| seen.0 <= last);
    seen
}

/// Connects to a cluster of several members. On a busy machine, it can lose its leader at any time.
async fn connect_to_cluster(source: impl Fn() -> EtcdSource) -> (Hub, SourceHandle, SourceDriver) {
    until_answered(async || match source().connect().await {
        Err(ConnectError::Failed { status, .. }) => Err(*status),
        connected => Ok(connected.expect("the options are valid")),
    })
    .await
}

/// How often a test repeats what `variable` may raise.
pub(super) fn repeats(variable: &str, usual: u64) -> u64 {
    std::env::var(variable).map_or(usual, |text| text.parse().expect("a number"))
}

/// Writes each key in a revision of its own, and returns those revisions in order.
async fn put_all(client: &Client, keys: &[String]) -> Vec<u64> {
    let mut revisions = Vec::new();
    // etcd refuses writes while too many wait.
    for keys in keys.chunks(500) {
        let puts = join_all(keys.iter().map(|key| client.put(key, "1"))).await;
        revisions.extend(puts.into_iter().map(|put| put.unwrap().cast_unsigned()));
    }
    revisions.sort_unstable();
    revisions
}

pub(super) fn address(url: &str) -> &str {
    url.trim_start_matches("http://")
}

/// A source behind a link, and all around it.
struct Set {
    cluster: Cluster,
    client: Client,
    link: Link,
    hub: Hub,
    handle: SourceHandle,
    watcher: Watcher,
}

/// A source of `k/` that has seen nothing but `k/a`, as it was at the start.
async fn start() -> Set {
    let cluster = Cluster::start(1);
    let client = Client::connect(address(&cluster.endpoints()[0])).await;
    client.put("k/a", "first").await.unwrap();
    let link = Link::to(address(&cluster.endpoints()[0])).await;
    let source = patient_source([link.url()]).prefix("k/");
    let source = source.backoff(Duration::ZERO, Duration::from_millis(100));
    let source = source.silence(Duration::from_secs(1));
    let (hub, handle, driver) = source.connect().await.unwrap();
    tokio::spawn(driver.run());
    let watcher = hub.watch(Selector::all()).unwrap();
    Set {
        cluster,
        client,
        link,
        hub,
        handle,
        watcher,
    }
}

/// Restores a backup while the link is refused, and writes outside of the range.
async fn restore(set: &mut Set, backup: &std::path::Path) {
    set.link.refuse().await;
    set.cluster.restore(backup);
    set.client = Client::connect(address(&set.cluster.endpoints()[0])).await;
    for _ in 0..3 {
        set.client.put("outside", "1").await.unwrap();
    }
}

#[path = "../../examples/etcd_source.rs"]
#[allow(dead_code, reason = "its main function is for its user")]
mod example;

#[tokio::test(flavor = "multi_thread")]
async fn the_example_prints_the_state_and_what_changes() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoints().remove(0);
    let client = Client::connect(address(&endpoint)).await;
    for key in ["app/a", "other", "app/b"] {
        client.put(key, "1").await.unwrap();
    }
    let source = patient_source([endpoint]).prefix("app/");
    let mut out = Vec::new();
    let changing = async {
        // What comes before the state is read is part of it.
        loop {
            client.put("app/a", "2").await.unwrap();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        followed = example::follow(source, 2, &mut out) => followed.unwrap(),
        () = changing => {}
    }
    let out = String::from_utf8(out).unwrap();
    let lines: Vec<_> = out.lines().collect();
    assert!(
        lines[0].starts_with("app/a = ") && lines[1] == "app/b = 1",
        "{out}"
    );
    assert!(
        lines[2..].iter().all(|line| line.ends_with(": app/a = 2")),
        "{out}"
    );
    assert_eq!(lines.len(), 4, "{out}");
}

#[test]
fn a_program_without_a_runtime_follows_etcd() {
    let cluster = Cluster::start(1);
    let endpoint = cluster.endpoints().remove(0);
    let etcdctl = Etcdctl::new(&endpoint);
    let _put = etcdctl.run(&["put", "app/a", "1"]);
    let source = patient_source([endpoint]).prefix("app/");
    let (hub, handle, driver) = source.connect_blocking().unwrap();
    let driving = thread::spawn(|| driver.run());
    let mut watcher = hub.watch("app/a").unwrap();
    let _put = etcdctl.run(&["put", "app/a", "2"]);
    let event = watcher.recv_timeout(HANG).unwrap();
    assert_eq!((event.revision(), event.value().unwrap()), (3, "2".into()));
    // The handle needs no runtime either.
    let (mirror, mirror_driver) = handle.mirror(Selector::all()).unwrap();
    let mirroring = thread::spawn(|| block_on(mirror_driver.run()));
    let _put = etcdctl.run(&["put", "app/a", "3"]);
    assert_eq!(block_on(handle.sync()).unwrap(), 4);
    let view = block_on(mirror.sync()).unwrap();
    assert_eq!(view.get("app/a").unwrap(), "3");
    handle.close();
    assert_eq!(driving.join().unwrap(), SourceEnd::Closed);
    // And says so once the source's own has ended.
    block_on(handle.sync()).unwrap_err();
    assert_eq!(mirroring.join().unwrap(), EndReason::ShutDown);
}

#[tokio::test(flavor = "multi_thread")]
async fn clean_a_mirror_that_cannot_read_ends_with_its_source() {
    let cluster = Cluster::start(1);
    let client = Client::connect(address(&cluster.endpoints()[0])).await;
    client.put("k/a", "1").await.unwrap();
    let mut link = Link::to(address(&cluster.endpoints()[0])).await;
    let source = patient_source([link.url()]).prefix("k/");
    let (_hub, handle, driver) = source.connect().await.unwrap();
    link.refuse().await;
    let (mirror, mirror_driver) = handle.mirror(Selector::all()).unwrap();
    let mirroring = tokio::spawn(mirror_driver.run());
    let driving = tokio::spawn(driver.run());
    handle.close();
    assert_eq!(driving.await.unwrap(), SourceEnd::Closed);
    let ended = tokio::time::timeout(HANG, mirroring).await;
    assert_eq!(ended.expect("it ends").unwrap(), EndReason::ShutDown);
    assert!(mirror.view().is_none());
    mirror.sync().await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn bookmarkable_a_quiet_range_follows_by_requested_progress() {
    let server = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]);
    let client = Client::connect(server.address()).await;
    let source = patient_source([format!("http://{}", server.address())]).prefix("quiet/");
    let (hub, _handle, driver) = source.connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let last = client.put("busy", "1").await.unwrap().cast_unsigned();
    let reached = tokio::time::timeout(HANG, hub.wait_for_async(last)).await;
    reached.expect("progress is requested").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn bookmarkable_a_mirror_is_read_linearizably_behind_a_fence() {
    // This etcd does not say reliably where a quiet watch stands.
    let cluster = Cluster::start(1);
    let client = Client::connect(address(&cluster.endpoints()[0])).await;
    client.put("app/port", "80").await.unwrap();
    client.put("other", "1").await.unwrap();
    let source = patient_source(cluster.endpoints())
        .prefix("app/")
        .fence("app/fence");
    let (hub, handle, driver) = source.connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let reader = handle.snapshot();
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), reader).unwrap();
    let _mirroring = tokio::spawn(async move { driver.run_async().await });
    for round in 0..20 {
        client.put("app/port", &round.to_string()).await.unwrap();
        let written = client.put("other", "2").await.unwrap().cast_unsigned();
        let syncs = (0..3).map(|_| handle.sync());
        for synced in join_all(syncs).await {
            let synced = synced.unwrap();
            assert!(synced >= written);
            let view = mirror.wait_for_async(synced).await.unwrap();
            assert_eq!(view.get("app/port").unwrap(), &round.to_string());
            assert!(view.get("other").is_none());
        }
    }
}

#[tokio::test]
async fn what_cannot_work_is_refused_at_once() {
    let refused = |source: EtcdSource| async { source.connect().await.map(drop).unwrap_err() };
    let none: [&str; 0] = [];
    let no_endpoint = refused(EtcdSource::to(none).everything()).await;
    assert!(matches!(no_endpoint, ConnectError::NoEndpoint));
    let no_url = refused(EtcdSource::to(["no url"]).everything()).await;
    assert!(
        no_url.to_string().contains("\"no url\" is no endpoint"),
        "{no_url}"
    );
    // Each scheme where the other one belongs. Nothing is sent.
    let https = EtcdSource::to(["https://127.0.0.1:9"]).everything();
    let http = EtcdSource::to(["http://127.0.0.1:9"]).everything();
    let http = http.tls(ClientTlsConfig::new());
    for (wrong_scheme, missing) in [
        (https, "needs certificates: set them with `tls`"),
        (http, "name the member as https://"),
    ] {
        let error = refused(wrong_scheme).await;
        assert!(matches!(error, ConnectError::InvalidEndpoint { .. }));
        assert!(error.to_string().contains(missing), "{error}");
    }
    for empty in [
        EtcdSource::to(["http://[::1]:9"]),
        EtcdSource::to(["http://[::1]:9"]).range("b", "a"),
    ] {
        assert!(matches!(refused(empty).await, ConnectError::NoRange));
    }
    let folder = tempfile::tempdir().unwrap();
    let users = folder.path().join("users");
    std::fs::write(&users, "root:secret\n").unwrap();
    let arguments = ["--user-file", users.to_str().unwrap()];
    let server = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &arguments);
    let url = format!("http://{}", server.address());
    let wrong = refused(patient_source([&url]).everything().user("root", "guess")).await;
    assert!(
        wrong.to_string().contains("invalid user ID or password"),
        "{wrong}"
    );
    let right = patient_source([&url]).everything().user("root", "secret");
    assert!(right.connect().await.is_ok());
    let no_scheme = patient_source([server.address()]).everything();
    assert!(no_scheme.user("root", "secret").connect().await.is_ok());
    drop(server);
    let outside = EtcdSource::to([&url]).prefix("a/").fence("b");
    assert!(
        refused(outside)
            .await
            .to_string()
            .contains("choose a key within it")
    );
    let gone = refused(EtcdSource::to([&url]).everything()).await;
    assert!(matches!(gone, ConnectError::Failed { endpoint, .. } if endpoint == url));
}

#[tokio::test]
async fn messages_repeat_no_secret_of_an_endpoint() {
    let closed = format!("127.0.0.1:{}", free_port());
    for endpoint in [
        format!("http://root:secret@{closed}"),
        format!("https://root:secret@{closed}"),
        format!("root:secret@{closed}"),
        format!("{closed}?password=secret"),
        format!("http://{closed}/secret"),
    ] {
        let source = EtcdSource::to([endpoint]).everything();
        let options = format!("{source:?}");
        let error = source.connect().await.unwrap_err();
        assert!(!error.to_string().contains("transport error"), "{error}");
        for message in [options, error.to_string(), format!("{error:?}")] {
            assert!(message.contains(&closed), "{message}");
            assert!(!message.contains("secret"), "{message}");
        }
    }
}
