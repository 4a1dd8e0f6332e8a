//! Snapshots, hashes and defragmentation.

mod kills;
mod revisions;
mod schedule;
mod serving;
mod sources;
mod targets;
mod users;

use std::path::Path;
use std::process::{Command, Output};

use futures::future::join;
use kvwatch_etcd::wire::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, HashKvRequest, LeaseGrantRequest, LeaseLeasesRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp,
    SnapshotRequest, TxnRequest, WatchCreateRequest, request_op::Request,
};
use kvwatch_etcd::wire::mvccpb::{Event, KeyValue};
use kvwatch_tests::etcd::{Client, EtcdProcess, Etcdctl, ServerProcess};
use kvwatch_tests::{Rng, scaled};
use tonic::{Code, Status};

use self::users::Users;

const SERVER: &str = env!("CARGO_BIN_EXE_server");

/// Random operations in the comparison of restored stores.
const OPERATIONS: u64 = 10_000;

fn run_server(arguments: &[&str]) -> Output {
    let output = Command::new(SERVER).args(arguments).output();
    output.expect("the program starts")
}

/// Runs a command of our program, and returns what it prints.
fn run(arguments: &[&str]) -> String {
    let output = run_server(arguments);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The error of a command of our program.
fn fail(arguments: &[&str]) -> String {
    let output = run_server(arguments);
    assert!(!output.status.success(), "{arguments:?} should fail");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain path")
}

/// A server that has put so many keys, and was shut down.
async fn stopped_store(keys: usize) -> ServerProcess {
    let mut server = ServerProcess::start(SERVER, &[]);
    let client = Client::connect(server.address()).await;
    for key in 0..keys {
        client.put(&format!("key{key}"), "value").await.unwrap();
    }
    drop(client);
    server.terminate();
    server
}

/// Restores a snapshot with our program, and starts the server on it.
fn restore(snapshot: &Path) -> ServerProcess {
    restore_with(snapshot, &[])
}

fn restore_with(snapshot: &Path, flags: &[&str]) -> ServerProcess {
    let mut server = ServerProcess::start(SERVER, &[]);
    replace_store(&mut server, snapshot, flags);
    server
}

/// Stops a server, and starts it at the same address on a restored snapshot.
fn replace_store(server: &mut ServerProcess, snapshot: &Path, flags: &[&str]) {
    server.kill();
    let store = server.store();
    std::fs::remove_dir_all(&store).unwrap();
    run(&[&["restore", text(snapshot), "--data", text(&store)], flags].concat());
    server.restart();
}

fn put(rng: &mut Rng, lease: i64) -> PutRequest {
    PutRequest {
        key: format!("key{:03}", rng.next_below(300)).into(),
        value: vec![b'v'; rng.next_below(60) as usize].into(),
        lease,
        ..PutRequest::default()
    }
}

/// Runs seeded operations. Equal servers end in equal states. Returns what became of the changes of users.
async fn operate(client: &Client, seed: u64, count: usize) -> Vec<Code> {
    let mut rng = Rng::new(seed);
    let (mut kv, mut lease) = (client.kv(), client.lease());
    let (mut leases, mut next_lease) = (vec![0, 0, 0], 1000 * (seed as i64 + 1));
    let (mut revision, mut outcomes) = (1, Vec::new());
    for _ in 0..count {
        let own = leases[rng.next_below(leases.len() as u64) as usize];
        let header = match rng.next_below(210) {
            0..120 => {
                kv.put(put(&mut rng, own))
                    .await
                    .unwrap()
                    .into_inner()
                    .header
            }
            120..150 => {
                let key = format!("key{:03}", rng.next_below(300));
                let end = if rng.next_below(20) == 0 { "key9" } else { "" };
                let request = DeleteRangeRequest {
                    key: key.into(),
                    range_end: end.into(),
                    ..DeleteRangeRequest::default()
                };
                kv.delete_range(request).await.unwrap().into_inner().header
            }
            150..185 => {
                let mut puts: Vec<_> = (0..1 + rng.next_below(6))
                    .map(|_| put(&mut rng, own))
                    .collect();
                puts.sort_by(|a, b| b.key.cmp(&a.key));
                puts.dedup_by(|a, b| a.key == b.key);
                let operation = |put| RequestOp {
                    request: Some(Request::RequestPut(put)),
                };
                let request = TxnRequest {
                    success: puts.into_iter().map(operation).collect(),
                    ..TxnRequest::default()
                };
                kv.txn(request).await.unwrap().into_inner().header
            }
            185..192 => {
                next_lease += 1;
                leases.push(next_lease);
                let request = LeaseGrantRequest {
                    ttl: 100_000 + next_lease,
                    id: next_lease,
                };
                lease.lease_grant(request).await.unwrap();
                continue;
            }
            192..198 if leases.len() > 3 => {
                let nth = 3 + rng.next_below(leases.len() as u64 - 3) as usize;
                let id = leases.remove(nth);
                let revoked = lease.lease_revoke(LeaseRevokeRequest { id }).await;
                revoked.unwrap().into_inner().header
            }
            200.. => {
                outcomes.push(users::change(client, &mut rng).await);
                continue;
            }
            _ => {
                let request = CompactionRequest {
                    revision: revision - rng.next_below(150) as i64,
                    physical: true,
                };
                // An earlier one may have gone further.
                drop(kv.compact(request).await);
                continue;
            }
        };
        revision = header.unwrap().revision;
    }
    outcomes
}

/// Everything that clients can see of a server.
#[derive(Debug, PartialEq)]
struct State {
    revision: i64,
    compacted: i64,
    /// The keys at the compacted revision, at the newest one, and at some between them.
    keys: Vec<(i64, Vec<KeyValue>)>,
    /// Every change from the compacted revision on.
    events: Vec<Event>,
    /// Id, TTL and keys of each lease.
    leases: Vec<(i64, i64, Vec<String>)>,
    users: Users,
    hashes: Vec<(i64, u32)>,
}

async fn keys(client: &Client, revision: i64) -> Result<Vec<KeyValue>, Status> {
    let request = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        ..RangeRequest::default()
    };
    Ok(client.kv().range(request).await?.into_inner().kvs)
}

async fn hash(client: &Client, revision: i64) -> Result<(u32, i64), Status> {
    let request = HashKvRequest { revision };
    let hashed = client.maintenance().hash_kv(request).await?.into_inner();
    Ok((hashed.hash, hashed.compact_revision))
}

async fn state(client: &Client) -> State {
    let revision = client.revision().await.unwrap();
    let compacted = hash(client, 0).await.unwrap().1;
    let mut state = State {
        revision,
        compacted,
        keys: Vec::new(),
        events: Vec::new(),
        leases: Vec::new(),
        users: users::users(client).await,
        hashes: Vec::new(),
    };
    let first = compacted.max(1);
    for at in (first..revision).step_by(7).chain([revision]) {
        state.keys.push((at, keys(client, at).await.unwrap()));
        if at > compacted {
            let hash = hash(client, at).await.unwrap().0;
            state.hashes.push((at, hash));
        }
    }
    let watch = WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: first + 1,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(watch).await.unwrap();
    while state
        .events
        .last()
        .is_none_or(|last: &Event| last.kv.as_ref().unwrap().mod_revision < revision)
    {
        state.events.extend(watch.next().await.unwrap().events);
    }
    let mut lease = client.lease();
    let leases = lease.lease_leases(LeaseLeasesRequest {}).await.unwrap();
    for status in leases.into_inner().leases {
        let request = LeaseTimeToLiveRequest {
            id: status.id,
            keys: true,
        };
        let found = lease
            .lease_time_to_live(request)
            .await
            .unwrap()
            .into_inner();
        let keys = found.keys.iter();
        let mut keys: Vec<_> = keys.map(|key| key.escape_ascii().to_string()).collect();
        keys.sort();
        state.leases.push((found.id, found.granted_ttl, keys));
    }
    state.leases.sort();
    state
}

fn assert_equal(ours: &State, etcds: &State) {
    assert_eq!(
        (ours.revision, ours.compacted),
        (etcds.revision, etcds.compacted)
    );
    assert_eq!(ours.leases, etcds.leases);
    assert_eq!(ours.users, etcds.users);
    for (ours, etcds) in ours.keys.iter().zip(&etcds.keys) {
        assert_eq!(ours, etcds);
    }
    for (ours, etcds) in ours.events.iter().zip(&etcds.events) {
        assert_eq!(ours, etcds);
    }
    assert_eq!(ours.hashes, etcds.hashes);
    assert!(ours == etcds);
}

/// `OPERATIONS=n` takes any number of operations, and `SEED=n` other ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_snapshots_equal_their_stores_both_ways() {
    let number = |name, default| {
        std::env::var(name).map_or(default, |number| number.parse().expect("a number"))
    };
    let count = number("OPERATIONS", scaled(OPERATIONS)) as usize;
    let seed = number("SEED", 1);
    let folder = tempfile::tempdir().unwrap();
    let (ours, etcd) = (ServerProcess::start(SERVER, &[]), EtcdProcess::start());
    let save = |address: &str, name: &str| {
        let snapshot = folder.path().join(name);
        let _log = Etcdctl::new(address).run(&["snapshot", "save", text(&snapshot)]);
        let _table = Etcdctl::new("").run(&["snapshot", "status", text(&snapshot)]);
        snapshot
    };
    let clients = join(
        Client::connect(ours.address()),
        Client::connect(etcd.address()),
    );
    let (client, etcd_client) = clients.await;
    let (outcomes, etcds) = join(
        operate(&client, seed, count),
        operate(&etcd_client, seed, count),
    )
    .await;
    assert_eq!(outcomes, etcds);

    let restored = EtcdProcess::restore(&save(ours.address(), "ours"));
    let restored = Client::connect(restored.address()).await;
    let ours = state(&client).await;
    assert!(ours.compacted > 1 && ours.keys.len() > 1);
    assert_equal(&ours, &state(&restored).await);

    let server = restore_with(&save(etcd.address(), "etcds"), &["--bump-revision=0"]);
    let restored = Client::connect(server.address()).await;
    let etcds = state(&etcd_client).await;
    assert_equal(&state(&restored).await, &etcds);
    assert_equal(&ours, &etcds);

    // The hashes stay equal when both go on.
    let (outcomes, etcds) = join(
        operate(&restored, seed + 1, count / 10),
        operate(&etcd_client, seed + 1, count / 10),
    )
    .await;
    assert_eq!(outcomes, etcds);
    let _log = Etcdctl::new(server.address()).run(&["defrag"]);
    assert_equal(&state(&restored).await, &state(&etcd_client).await);
}

#[tokio::test]
async fn users_and_roles_are_carried_both_ways() {
    let folder = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| folder.path().join(name));
    let etcd = EtcdProcess::start();
    let etcdctl = Etcdctl::new(etcd.address());
    for command in [
        &["user", "add", "root:secret"][..],
        &["role", "add", "reader"],
        &["role", "grant-permission", "reader", "read", "a", "c"],
        &["user", "add", "ann:pass"],
        &["user", "grant-role", "ann", "reader"],
        &["put", "a", "1"],
        &["auth", "enable"],
    ] {
        let _answer = etcdctl.run(command);
    }
    let root = |address: &str| Etcdctl::new(address).with(&["--user=root:secret"]);
    let save = |address: &str, file: &Path| {
        let _log = root(address).run(&["snapshot", "save", text(file)]);
    };
    save(etcd.address(), &first);
    assert!(run(&["check", text(&first)]).contains("2 users"));
    let ours = restore(&first);
    save(ours.address(), &second);
    let restored = EtcdProcess::restore(&second);
    for address in [ours.address(), restored.address()] {
        let ann = Etcdctl::new(address).with(&["--user=ann:pass"]);
        assert_eq!(ann.run(&["get", "a"]), "a\n1\n");
        assert!(ann.fail(&["put", "a", "2"]).contains("permission denied"));
        let refused = ann.fail(&["snapshot", "save", text(&first)]);
        assert!(refused.contains("permission denied"), "{refused}");
        assert!(
            Etcdctl::new(address)
                .fail(&["get", "a"])
                .contains("user name is empty")
        );
        let commands = [&["user", "list"][..], &["role", "get", "reader"]];
        for command in commands {
            assert_eq!(
                root(address).run(command),
                root(etcd.address()).run(command)
            );
        }
    }
}

#[tokio::test]
async fn snapshots_count_down_to_their_end() {
    let server = ServerProcess::start(SERVER, &[]);
    let client = Client::connect(server.address()).await;
    for key in 0..20 {
        let value = "v".repeat(20_000);
        client.put(&format!("key{key}"), &value).await.unwrap();
    }
    let mut maintenance = client.maintenance();
    let parts = maintenance.snapshot(SnapshotRequest {}).await;
    let mut parts = parts.unwrap().into_inner();
    let mut last = None;
    while let Some(part) = parts.message().await.unwrap() {
        let before = last.replace(part.remaining_bytes);
        let sent = part.blob.len() as u64;
        assert!(before.is_none_or(|before| before == part.remaining_bytes + sent));
    }
    assert_eq!(last, Some(0));
}

#[tokio::test]
async fn hashes_of_unreadable_revisions_are_refused() {
    let server = ServerProcess::start(SERVER, &[]);
    let client = Client::connect(server.address()).await;
    for _ in 0..5 {
        client.put("a", "1").await.unwrap();
    }
    assert_eq!(hash(&client, 0).await.unwrap().1, -1);
    let compaction = CompactionRequest {
        revision: 4,
        physical: false,
    };
    client.kv().compact(compaction).await.unwrap();
    assert_eq!(hash(&client, 5).await.unwrap().1, 4);
    for (revision, said) in [(4, "compacted"), (7, "future")] {
        let refused = hash(&client, revision).await.unwrap_err();
        assert_eq!(refused.code(), Code::OutOfRange);
        assert!(refused.message().contains(said), "{refused}");
    }
}

#[tokio::test]
async fn damaged_snapshots_leave_no_store() {
    let folder = tempfile::tempdir().unwrap();
    let [snapshot, damaged, store] =
        ["snapshot", "damaged", "store"].map(|name| folder.path().join(name));
    let server = stopped_store(200).await;
    run(&["backup", "--data", text(&server.store()), text(&snapshot)]);
    let content = std::fs::read(&snapshot).unwrap();
    let length = content.len();
    let mut wrong = content.clone();
    wrong[3 * 4096 + 100] ^= 1;
    for (content, said) in [
        (&wrong[..], "its hash is wrong"),
        (&content[..length / 2], "it is truncated"),
        (&content[..length - 4096 - 32], "it is truncated"),
        (&content[..100], "it is truncated"),
        (&[], "does not begin as a database"),
    ] {
        std::fs::write(&damaged, content).unwrap();
        let refused = fail(&["restore", text(&damaged), "--data", text(&store)]);
        assert!(refused.contains(said), "{refused}");
        assert!(refused.contains("take another one"), "{refused}");
        assert!(!store.exists());
        assert!(fail(&["check", text(&damaged)]).contains(said));
    }
    // Without its hash, as etcd keeps it in its own folder.
    std::fs::write(&damaged, &content[..length - 32]).unwrap();
    let data = ["--data-dir", text(&store)];
    let flags = ["--skip-hash-check", "--name", "m1"];
    let restore = [&["restore", text(&damaged)], &data[..], &flags].concat();
    let output = run_server(&restore);
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && warnings.contains("--name ignored"));
    assert!(run(&["check", text(&store)]).contains("200 keys, 200 versions"));
    assert!(fail(&restore).contains("has a store already"));
}
