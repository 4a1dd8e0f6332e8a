//! The server on damaged files, and on a disk that is full. `kvwatch-server` has more of them, on a
//! disk in memory.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kvwatch_etcd::wire::etcdserverpb::{StatusRequest, WatchCreateRequest};
use kvwatch_tests::etcd::{Client, Etcdctl, ServerProcess};
use tonic::Code;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

const SERVER: &str = env!("CARGO_BIN_EXE_server");

/// Puts twenty keys, under revisions 2 to 21.
async fn put_twenty(server: &ServerProcess) {
    let client = Client::connect(server.address()).await;
    for nth in 0..20 {
        client.put(&format!("k{nth}"), "value").await.unwrap();
    }
}

/// Flips a bit in the middle of the journal's frames.
fn damage_journal(journal: &Path) {
    let mut content = fs::read(journal).unwrap();
    let end = content.iter().rposition(|byte| *byte != 0).unwrap();
    let frames = 2 * 4096;
    content[frames + (end - frames) / 3] ^= 1;
    fs::write(journal, content).unwrap();
}

#[tokio::test]
async fn reliable_answered_writes_that_are_missing_are_named_until_their_loss_is_accepted() {
    let mut server = ServerProcess::start(SERVER, &[]);
    put_twenty(&server).await;
    server.kill();
    let journal = server.store().join("kvwatch.journal");
    damage_journal(&journal);
    for _ in 0..2 {
        let refused = server.fail_to_restart();
        for part in ["kvwatch.journal", "up to byte", "revision", "--accept-loss"] {
            assert!(refused.contains(part), "{part} is not in: {refused}");
        }
    }
    server.restart_with("--accept-loss");
    let client = Client::connect(server.address()).await;
    let revision = client.put("next", "value").await.unwrap();
    assert!(revision > 21, "revisions that were lost are not used again");
    // A client that has seen everything is told to start over.
    let resumed = WatchCreateRequest {
        key: "k".into(),
        start_revision: 22,
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(resumed).await.unwrap();
    assert!(watch.next().await.unwrap().created);
    let canceled = watch.next().await.unwrap();
    assert!(canceled.canceled && canceled.compact_revision > 21);
}

#[tokio::test]
async fn a_replaced_file_stops_writes() {
    for name in ["kvwatch.redb", "kvwatch.journal"] {
        let server = ServerProcess::start(SERVER, &[]);
        let (file, copy) = (server.store().join(name), server.store().join("copy"));
        fs::copy(&file, &copy).unwrap();
        fs::rename(&copy, &file).unwrap();
        let client = Client::connect(server.address()).await;
        assert!(client.put("lost", "value").await.is_err(), "{name}");
    }
}

#[tokio::test]
async fn a_journal_deleted_while_serving_loses_nothing() {
    let mut server = ServerProcess::start(SERVER, &[]);
    put_twenty(&server).await;
    fs::remove_file(server.store().join("kvwatch.journal")).unwrap();
    let client = Client::connect(server.address()).await;
    client.put("refused", "value").await.unwrap_err();
    server.kill();
    server.restart();
    let client = Client::connect(server.address()).await;
    assert_eq!(client.put("next", "value").await.unwrap(), 22);
}

#[tokio::test]
async fn defragmenting_spares_another_store_at_its_path() {
    let (server, mut other) = (
        ServerProcess::start(SERVER, &[]),
        ServerProcess::start(SERVER, &[]),
    );
    assert!(other.terminate().success());
    let etcdctl = Etcdctl::new(server.address());
    drop(etcdctl.run(&["defrag"]));
    fs::rename(server.store(), server.store().with_file_name("moved")).unwrap();
    fs::rename(other.store(), server.store()).unwrap();
    drop(etcdctl.fail(&["defrag"]));
    put_twenty(&server).await;
    fs::rename(server.store(), other.store()).unwrap();
    other.restart();
}

#[tokio::test]
async fn a_missing_journal_is_refused_only_where_writes_are_lost_with_it() {
    let mut server = ServerProcess::start(SERVER, &[]);
    put_twenty(&server).await;
    assert!(server.terminate().success());
    let journal = server.store().join("kvwatch.journal");
    fs::remove_file(&journal).unwrap();
    server.restart();
    let client = Client::connect(server.address()).await;
    assert_eq!(client.put("next", "value").await.unwrap(), 22);
    server.kill();
    fs::remove_file(&journal).unwrap();
    assert!(server.fail_to_restart().contains("is missing"));
}

/// The outcome of `kvwatch-server scrub`, and what it prints.
fn scrub(server: &ServerProcess) -> (bool, String) {
    let mut command = Command::new(SERVER);
    let command = command.arg("scrub").arg("--data").arg(server.store());
    let output = command.output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(printed).unwrap())
}

#[tokio::test]
async fn a_store_is_scrubbed_while_no_server_uses_it() {
    let mut server = ServerProcess::start(SERVER, &[]);
    put_twenty(&server).await;
    assert!(!scrub(&server).0, "the server uses it");
    server.kill();
    let (is_whole, printed) = scrub(&server);
    assert!(
        is_whole && printed.contains("20 versions, 0 damaged"),
        "{printed}"
    );
    server.restart();
    put_twenty(&server).await;
    server.kill();
    damage_journal(&server.store().join("kvwatch.journal"));
    let (is_whole, printed) = scrub(&server);
    assert!(
        !is_whole && printed.contains("kvwatch.journal"),
        "{printed}"
    );
}

async fn health(server: &ServerProcess) -> ServingStatus {
    let url = format!("http://{}", server.address());
    let channel = Endpoint::from_shared(url).unwrap().connect().await;
    let mut health = HealthClient::new(channel.unwrap());
    let answer = health.check(HealthCheckRequest::default()).await;
    answer.unwrap().into_inner().status()
}

#[tokio::test]
async fn writes_go_on_once_a_full_disk_has_room() {
    // The log is on the full disk too.
    let mut server = ServerProcess::start_with_log(SERVER, Path::new("/dev/full"));
    put_twenty(&server).await;
    let client = Client::connect(server.address()).await;
    let all = WatchCreateRequest {
        key: "k".into(),
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(all).await.unwrap();
    assert!(watch.next().await.unwrap().created);
    server.limit_files("1");
    for _ in 0..3 {
        let refused = client.put("k", "refused").await.unwrap_err();
        assert_eq!(refused.code(), Code::ResourceExhausted);
    }
    let mut maintenance = client.maintenance();
    let status = maintenance.status(StatusRequest {}).await.unwrap();
    assert!(status.into_inner().errors[0].contains("NOSPACE"));
    assert_eq!(health(&server).await, ServingStatus::NotServing);
    assert_eq!(client.revision().await.unwrap(), 21, "reads go on");
    server.limit_files("unlimited");
    // Without a write: a client may send none before the server is ready.
    while health(&server).await != ServingStatus::Serving {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(client.put("k", "accepted").await.unwrap(), 22);
    let event = watch.next().await.unwrap().events.remove(0);
    assert_eq!(event.kv.unwrap().mod_revision, 22);
    let status = maintenance.status(StatusRequest {}).await.unwrap();
    assert!(status.into_inner().errors.is_empty());
    // The data file cannot be brought up to date, which the journal makes good.
    server.limit_files("1");
    assert!(!server.terminate().success());
    server.restart();
    let client = Client::connect(server.address()).await;
    assert_eq!(client.revision().await.unwrap(), 22);
}
