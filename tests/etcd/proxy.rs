//! A watch proxy in front of real etcds.

mod certificates;
mod chaos;
mod compacted;
mod connections;
mod earlier;
mod leader;
mod permissions;
mod quorum;
mod ready;
mod restored;
mod silent;
mod storm;
mod strangers;

use std::time::Duration;

use futures::future::join_all;
use kvwatch_etcd::wire::etcdserverpb::WatchCreateRequest;
use kvwatch_etcd::wire::etcdserverpb::watch_request::RequestUnion;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{
    Client, EtcdProcess, Etcdctl, ServerProcess, UnreadWatch, crash, until_answered,
};
use kvwatch_tests::link::Link;

use super::source::{repeats, replay};

fn proxy(members: &[String], arguments: &[&str]) -> ServerProcess {
    ServerProcess::start_proxy(env!("CARGO_BIN_EXE_server"), members, arguments)
}

/// Our own server does not have these calls, and this crate has no messages for them.
#[test]
fn every_other_call_reaches_etcd() {
    let etcd = EtcdProcess::start();
    let proxy = proxy(&[etcd.url()], &[]);
    let etcdctl = Etcdctl::new(proxy.address());
    let _put = etcdctl.run(&["put", "a", "1"]);
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    let backup = backup.to_str().unwrap();
    let _saved = etcdctl.run(&["snapshot", "save", backup]);
    let status = etcdctl.run(&["snapshot", "status", backup, "-w", "json"]);
    assert!(status.contains("\"revision\":2"), "{status}");
    assert_eq!(etcdctl.run(&["lock", "name", "echo", "locked"]), "locked\n");
    let _added = etcdctl.run(&["user", "add", "somebody:secret"]);
    assert_eq!(etcdctl.run(&["user", "list"]), "somebody\n");
    let members = etcdctl.run(&["member", "list"]);
    assert!(members.contains(&etcd.url()), "{members}");
}

#[test]
fn clients_that_follow_the_members_stay_at_the_proxy() {
    let etcd = EtcdProcess::start();
    let urls = "http://proxy-a.example:2379,http://proxy-b.example:2379";
    let proxy = proxy(&[etcd.url()], &["--advertise-client-urls", urls]);
    let etcdctl = Etcdctl::new(proxy.address());
    let members = etcdctl.run(&["member", "list"]);
    assert!(members.contains(urls), "{members}");
    // Otherwise it is etcd's own list, as needed to manage the members.
    let own = Etcdctl::new(&etcd.url()).run(&["member", "list"]);
    assert_eq!(members, own.replace(&etcd.url(), urls));
    let peer = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = format!("http://{}", peer.local_addr().unwrap());
    let added = etcdctl.run(&["member", "add", "b", "--peer-urls", &peer]);
    assert!(added.contains(&format!("b={peer}")), "{added}");
}

#[tokio::test]
async fn resumable_events_from_before_the_history_come_from_etcd() {
    let etcd = EtcdProcess::start();
    let direct = Client::connect(etcd.address()).await;
    for value in 2..=100 {
        direct.put("a", &value.to_string()).await.unwrap();
    }
    let proxy = proxy(&[etcd.url()], &["--backfill", "10"]);
    let client = Client::connect(proxy.address()).await;
    for start in [2, 50, 90, 95, 101] {
        let last = direct.put("a", "later").await.unwrap().cast_unsigned();
        let events = replay(&client, start, last).await;
        assert_eq!(events, replay(&direct, start, last).await, "from {start}");
    }
}

/// Each of these would otherwise take one of the few watches that a proxy opens for old clients.
#[tokio::test]
async fn resumable_a_hundred_clients_watch_a_new_etcd_from_the_beginning() {
    let etcd = EtcdProcess::start();
    let proxy = proxy(&[etcd.url()], &[]);
    let client = Client::connect(proxy.address()).await;
    let request = WatchCreateRequest {
        key: "a".into(),
        start_revision: 1,
        ..WatchCreateRequest::default()
    };
    let mut watches = Vec::new();
    for _ in 0..100 {
        watches.push(client.watch_with(request.clone()).await.unwrap());
    }
    let put = client.put("a", "1").await.unwrap();
    for watch in &mut watches {
        assert!(watch.next().await.unwrap().created);
        let response = watch.next().await.unwrap();
        let kv = response.events[0].kv.as_ref();
        assert_eq!(kv.unwrap().mod_revision, put, "{response:?}");
    }
}

/// Watches as `request` says. Returns whether events come; otherwise they are compacted.
async fn is_served(client: &Client, request: &WatchCreateRequest) -> bool {
    let mut watch = client.watch_with(request.clone()).await.unwrap();
    loop {
        let response = watch.next().await.unwrap();
        if response.canceled || !response.events.is_empty() {
            return !response.canceled;
        }
    }
}

#[tokio::test]
async fn resumable_old_clients_that_do_not_read_leave_their_places_to_others() {
    let etcd = EtcdProcess::start();
    let direct = Client::connect(etcd.address()).await;
    // etcd sends a thousand revisions at a time. No client takes that many bytes without reading.
    while direct.put("a", &"x".repeat(1_000)).await.unwrap() < 2_500 {}
    let proxy = proxy(&[etcd.url()], &["--backfill", "10"]);
    let client = Client::connect(proxy.address()).await;
    let old = WatchCreateRequest {
        key: "a".into(),
        start_revision: 2,
        ..WatchCreateRequest::default()
    };
    assert!(is_served(&client, &old).await);
    // As many as the proxy serves at a time.
    let mut unread = Vec::new();
    for _ in 0..64 {
        let mut watch = UnreadWatch::open(proxy.address()).await;
        watch.send(RequestUnion::CreateRequest(old.clone()));
        unread.push(watch);
    }
    // With the proxy's own.
    while etcd.metric("etcd_debugging_mvcc_watcher_total") < 65 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(is_served(&client, &old).await);
}

/// A call that is sent while its connection ends has an outcome too. `CALL_CUTS` raises the number of
/// connections: without care for it, one in several thousand hangs.
#[tokio::test(flavor = "multi_thread")]
async fn reliable_no_call_waits_for_a_connection_that_has_ended() {
    let etcd = EtcdProcess::start();
    let mut link = Link::to(etcd.address()).await;
    let proxy = proxy(&[link.url()], &[]);
    let client = Client::connect(proxy.address()).await;
    for _ in 0..repeats("CALL_CUTS", 300) {
        // Over a connection, which is then cut.
        until_answered(async || client.revision().await).await;
        let calls = join_all((0..16).map(|_| client.revision()));
        let (calls, ()) = tokio::join!(tokio::time::timeout(HANG, calls), link.cut());
        calls.expect("an outcome of each call");
    }
}

/// Each proxy answers as the one before it.
#[tokio::test]
async fn proxies_can_be_stacked() {
    let etcd = EtcdProcess::start();
    let direct = Client::connect(etcd.address()).await;
    direct.put("a", "1").await.unwrap();
    let first = proxy(&[etcd.url()], &[]);
    let second = proxy(&[format!("http://{}", first.address())], &[]);
    let client = Client::connect(second.address()).await;
    let last = client.put("a", "2").await.unwrap().cast_unsigned();
    let events = replay(&client, 2, last).await;
    assert_eq!(events, replay(&direct, 2, last).await);
}

/// A client that is quiet sees that its watch goes on.
#[tokio::test]
async fn bookmarkable_a_quiet_watch_gets_progress() {
    let etcd = EtcdProcess::start();
    let proxy = proxy(&[etcd.url()], &[]);
    let client = Client::connect(proxy.address()).await;
    let quiet = WatchCreateRequest {
        key: "quiet".into(),
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(quiet).await.unwrap();
    assert!(watch.next().await.unwrap().created);
    let last = client.put("busy", "1").await.unwrap();
    loop {
        watch.progress();
        let header = watch.next().await.unwrap().header.unwrap();
        if header.revision == last {
            break;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reliable_no_watch_notices_that_its_proxy_was_killed() {
    let etcd = EtcdProcess::start();
    let arguments = ["--history", "2000", "--progress-interval", "0.05"];
    let proxy = proxy(&[etcd.url()], &arguments);
    let kills = std::env::var("KILLS").map_or(5, |kills| kills.parse().expect("a number"));
    crash::crash(proxy, crash::Source::Etcd, kills).await;
}
