//! The revision at which a restored store continues, and what its clients see.

use std::io::Read;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::UNIX_EPOCH;

use kvwatch::Selector;
use kvwatch_etcd::wire::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kvwatch_etcd::wire::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest, WatchCreateRequest,
};
use kvwatch_tests::etcd::{
    Client, EtcdProcess, Etcdctl, ServerProcess, patient_source, until_answered,
};
use kvwatch_tests::link::Link;
use kvwatch_tests::{HANG, eventually};
use tempfile::TempDir;

use super::{SERVER, fail, hash, keys, replace_store, restore, restore_with, text};
use crate::etcdctl::Running;

fn save(address: &str, directory: &TempDir) -> PathBuf {
    let snapshot = directory.path().join("snapshot");
    let _log = Etcdctl::new(address).run(&["snapshot", "save", text(&snapshot)]);
    snapshot
}

/// The time since 1970, in units of 32 µs.
fn clock() -> i64 {
    (UNIX_EPOCH.elapsed().unwrap().as_micros() / 32) as i64
}

/// Returns a server's revision, and its compacted revision.
async fn revisions(server: &ServerProcess) -> (i64, i64) {
    let client = Client::connect(server.address()).await;
    (
        client.revision().await.unwrap(),
        hash(&client, 0).await.unwrap().1,
    )
}

/// The second round restores the same backup again, which a fixed bump would not survive.
#[tokio::test(flavor = "multi_thread")]
async fn every_restore_cancels_running_watches() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = ServerProcess::start(SERVER, &[]);
    let etcdctl = Etcdctl::new(server.address());
    let _answer = etcdctl.run(&["put", "a", "saved"]);
    let snapshot = save(server.address(), &directory);
    for _ in 0..2 {
        let client = Client::connect(server.address()).await;
        let start = format!("--rev={}", client.revision().await.unwrap() + 1);
        let mut watch = etcdctl.command(&["watch", "a", &start]);
        let mut watch = watch
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        for _ in 0..10 {
            client.put("a", "lost").await.unwrap();
        }
        let expected = "PUT\na\nlost\n".repeat(10);
        let mut seen = vec![0; expected.len()];
        watch
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut seen)
            .unwrap();
        assert_eq!(seen, expected.as_bytes());

        replace_store(&mut server, &snapshot, &[]);
        // A watch that runs on prints the last of these writes, and is then ended here.
        let client = Client::connect(server.address()).await;
        for _ in 0..15 {
            client.put("a", "new").await.unwrap();
        }
        if watch.stdout.as_mut().unwrap().read(&mut seen).unwrap() > 0 {
            watch.kill().unwrap();
        }
        let errors = String::from_utf8(watch.wait_with_output().unwrap().stderr).unwrap();
        assert!(
            errors.contains("has been compacted"),
            "the watch ran on: {errors}"
        );
    }
}

#[tokio::test]
async fn keys_and_leases_keep_their_revisions() {
    let directory = tempfile::tempdir().unwrap();
    let original = ServerProcess::start(SERVER, &[]);
    let client = Client::connect(original.address()).await;
    let grant = LeaseGrantRequest { id: 7, ttl: 36_000 };
    client.lease().lease_grant(grant).await.unwrap();
    for (key, lease) in [("a", 0), ("a", 0), ("leased", 7)] {
        let put = PutRequest {
            key: key.into(),
            lease,
            ..PutRequest::default()
        };
        client.kv().put(put).await.unwrap();
    }
    let saved = keys(&client, 0).await.unwrap();

    let before = clock();
    let server = restore(&save(original.address(), &directory));
    let (revision, compacted) = revisions(&server).await;
    assert!((before..=clock()).contains(&revision), "{revision}");
    assert_eq!(compacted, revision);

    // etcd takes the large revision over.
    let etcd = EtcdProcess::restore(&save(server.address(), &directory));
    for address in [server.address(), etcd.address()] {
        let client = Client::connect(address).await;
        assert_eq!(until_answered(async || keys(&client, 0).await).await, saved);
        client
            .lease()
            .lease_revoke(LeaseRevokeRequest { id: 7 })
            .await
            .unwrap();
        assert_eq!(keys(&client, 0).await.unwrap(), saved[..1]);
        assert_eq!(client.revision().await.unwrap(), revision + 1);
    }
}

#[tokio::test]
async fn flags_choose_the_revision_and_the_history() {
    let directory = tempfile::tempdir().unwrap();
    let original = ServerProcess::start(SERVER, &[]);
    let _answer = Etcdctl::new(original.address()).run(&["put", "a", "1"]);
    let snapshot = save(original.address(), &directory);
    for (flags, expected) in [
        (&["--bump-revision=0"][..], (2, -1)),
        (&["--bump-revision=0", "--mark-compacted"], (2, 2)),
        (&["--bump-revision=9"], (11, 11)),
        (
            &["--bump-revision", "9", "--mark-compacted", "--name", "m1"],
            (11, 11),
        ),
    ] {
        assert_eq!(
            revisions(&restore_with(&snapshot, flags)).await,
            expected,
            "{flags:?}"
        );
    }
}

#[tokio::test]
async fn snapshot_ahead_of_the_clock_needs_a_bump() {
    let directory = tempfile::tempdir().unwrap();
    let original = ServerProcess::start(SERVER, &[]);
    let _answer = Etcdctl::new(original.address()).run(&["put", "a", "1"]);
    // An earlier release restored to the clock's microseconds.
    let bump = 32 * clock();
    let flag = format!("--bump-revision={bump}");
    let ahead = restore_with(&save(original.address(), &directory), &[&flag]);
    let client = Client::connect(ahead.address()).await;
    let last = client.put("b", "2").await.unwrap();
    let snapshot = save(ahead.address(), &directory);

    let store = directory.path().join("store");
    let error = fail(&["restore", text(&snapshot), "--data", text(&store)]);
    let remedy = format!("--bump-revision N, so that {last} + N");
    assert!(error.contains(&remedy), "{error}");
    assert!(!store.exists());

    let server = restore_with(&snapshot, &["--bump-revision=9"]);
    assert_eq!(revisions(&server).await, (last + 9, last + 9));
    let restored = keys(&Client::connect(server.address()).await, 0).await;
    assert_eq!(restored.unwrap(), keys(&client, 0).await.unwrap());
}

/// Lua's JSON library writes numbers with 14 digits.
#[tokio::test]
async fn lua_client_keeps_its_revisions_exact() {
    let rounded = |revision: i64| format!("{revision:.13e}").parse::<f64>().unwrap() as i64;
    let directory = tempfile::tempdir().unwrap();
    let original = ServerProcess::start(SERVER, &[]);
    let server = restore(&save(original.address(), &directory));
    let client = Client::connect(server.address()).await;
    for _ in 0..100 {
        let written = client.put("a", "1").await.unwrap();
        let unchanged = Compare {
            key: "a".into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(rounded(written))),
            ..Compare::default()
        };
        let swap = TxnRequest {
            compare: vec![unchanged],
            ..TxnRequest::default()
        };
        assert!(client.kv().txn(swap).await.unwrap().get_ref().succeeded);
        let request = WatchCreateRequest {
            key: "a".into(),
            start_revision: rounded(written),
            ..WatchCreateRequest::default()
        };
        let mut watch = client.watch_with(request).await.unwrap();
        assert!(watch.next().await.unwrap().created);
        let event = watch.next().await.unwrap().events.remove(0);
        assert_eq!(event.kv.unwrap().mod_revision, written);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_survive_a_migration_and_its_reversal() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = EtcdProcess::start();
    let put = |address: &str, value| _ = Etcdctl::new(address).run(&["put", "a", value]);
    put(etcd.address(), "1");
    let mut link = Link::to(etcd.address()).await;
    let mut watch = Running::start(&Etcdctl::new(link.address()), &["watch", "a", "--rev=2"]);
    assert_eq!(watch.lines(3).join(" "), "PUT a 1");

    // In each move, the client needs two events from the snapshot's history.
    link.refuse().await;
    put(etcd.address(), "2");
    put(etcd.address(), "3");
    let ours = restore_with(&save(etcd.address(), &directory), &["--bump-revision=0"]);
    put(ours.address(), "4");
    link.redirect(ours.address()).await;
    assert_eq!(watch.lines(9).join(" "), "PUT a 2 PUT a 3 PUT a 4");

    link.refuse().await;
    put(ours.address(), "5");
    put(ours.address(), "6");
    let etcd = EtcdProcess::restore(&save(ours.address(), &directory));
    put(etcd.address(), "7");
    link.redirect(etcd.address()).await;
    assert_eq!(watch.lines(9).join(" "), "PUT a 5 PUT a 6 PUT a 7");
}

#[tokio::test(flavor = "multi_thread")]
async fn source_and_proxy_follow_the_large_revisions() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = ServerProcess::start(SERVER, &[]);
    let members = [format!("http://{}", server.address())];
    let etcdctl = Etcdctl::new(server.address());
    let _answer = etcdctl.run(&["put", "saved", "1"]);
    let snapshot = save(server.address(), &directory);
    let source = patient_source(members.clone()).everything();
    let (_hub, handle, driver) = source.connect().await.unwrap();
    tokio::spawn(driver.run());
    let (mirror, driver) = handle.mirror(Selector::all()).unwrap();
    tokio::spawn(driver.run());
    let has_keys = |keys: [&str; 2]| {
        let view = mirror.view();
        view.is_some_and(|view| view.iter().map(|(key, _)| key).eq(keys))
    };
    let watch_from = |start_revision| WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision,
        ..WatchCreateRequest::default()
    };
    let running = ServerProcess::start_proxy(SERVER, &members, &[]);
    let client = Client::connect(running.address()).await;
    let mut watch = client.watch_with(watch_from(3)).await.unwrap();
    assert!(watch.next().await.unwrap().created);
    client.put("lost", "1").await.unwrap();
    assert_eq!(watch.next().await.unwrap().events.len(), 1);
    eventually("the mirror is current", || has_keys(["lost", "saved"]));

    let before = clock();
    replace_store(&mut server, &snapshot, &[]);
    let end = watch.next().await.unwrap();
    assert!(end.canceled && end.compact_revision > 0, "{end:?}");
    let started_later = ServerProcess::start_proxy(SERVER, &members, &[]);
    for proxy in [&running, &started_later] {
        let client = Client::connect(proxy.address()).await;
        let revision = until_answered(async || client.revision().await).await;
        assert!(revision >= before, "{revision}");
        let mut watch = client.watch_with(watch_from(revision + 1)).await.unwrap();
        assert!(watch.next().await.unwrap().created);
        let written = client.put("new", "1").await.unwrap();
        let event = watch.next().await.unwrap().events.remove(0);
        assert_eq!(event.kv.unwrap().mod_revision, written);

        let mut old = client.watch_with(watch_from(4)).await.unwrap();
        assert!(old.next().await.unwrap().created);
        assert!(old.next().await.unwrap().compact_revision > 0);
    }
    eventually("the mirror has the new keys", || has_keys(["new", "saved"]));
    let synced = tokio::time::timeout(HANG, handle.sync()).await.unwrap();
    assert_eq!(synced.unwrap().cast_signed(), revisions(&server).await.0);
}
