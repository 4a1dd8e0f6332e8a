//! Snapshots that are incomplete or unusual.

use std::fs;
use std::path::Path;

use kvwatch_etcd::wire::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use kvwatch_tests::etcd::{Client, EtcdProcess, Etcdctl, ServerProcess};

use super::{SERVER, fail, restore, run, run_server, stopped_store, text};

/// The snapshot of a stopped server.
fn snapshot_of(server: &ServerProcess) -> Vec<u8> {
    let file = server.store().with_file_name("snapshot");
    run(&["backup", "--data", text(&server.store()), text(&file)]);
    fs::read(file).unwrap()
}

fn find(content: &[u8], part: &[u8]) -> usize {
    let found = content.windows(part.len()).position(|it| it == part);
    found.expect("the snapshot has it")
}

/// What a command that succeeds warns of.
fn warnings(arguments: &[&str]) -> String {
    let output = run_server(arguments);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Both `check` and `restore` refuse a file.
fn assert_refused(file: &Path, said: &str) {
    let folder = tempfile::tempdir().unwrap();
    let store = folder.path().join("store");
    let restore = ["restore", text(file), "--data", text(&store)];
    for refused in [fail(&["check", text(file)]), fail(&restore)] {
        assert!(refused.contains(said), "{refused}");
    }
    assert!(!store.exists());
}

#[tokio::test]
async fn extra_bytes_do_not_hide_the_hash() {
    let server = stopped_store(3).await;
    let mut content = snapshot_of(&server);
    let value = find(&content, b"value");
    content[value] = b'V';
    let file = server.store().with_file_name("damaged");
    for extra in [1, 2, 512 - 32, 4096 - 32] {
        fs::write(&file, [&content[..], &vec![b'\n'; extra]].concat()).unwrap();
        assert_refused(&file, "extra bytes");
    }
    fs::write(&file, &content[..content.len() - 1]).unwrap();
    assert_refused(&file, "truncated");
}

#[tokio::test]
async fn later_storage_versions_are_refused() {
    let server = stopped_store(3).await;
    let mut content = snapshot_of(&server);
    content.truncate(content.len() - 32);
    let file = server.store().with_file_name("other");
    // The only key of its node: the lengths of its name and value are just before it.
    let at = find(&content, b"consistent_index");
    content[at - 8..at].copy_from_slice(&[14, 0, 0, 0, 5, 0, 0, 0]);
    for version in ["3.6.0", "3.7.0", "3.8.0", "4.0.0"] {
        content[at..at + 19].copy_from_slice(format!("storageVersion{version}").as_bytes());
        fs::write(&file, &content).unwrap();
        if version <= "3.7.0" {
            run(&["check", text(&file)]);
        } else {
            assert_refused(&file, &format!("storage version {version:?}"));
        }
    }
}

#[tokio::test]
async fn writes_left_in_etcds_wal_are_reported() {
    let folder = tempfile::tempdir().unwrap();
    let [data, store, saved] = ["etcd", "store", "saved"].map(|name| folder.path().join(name));
    let flags = ["--data-dir", text(&data), "--backend-batch-interval=1h"];
    let etcd = EtcdProcess::start_with("http", &flags);
    let client = Client::connect(etcd.address()).await;
    for key in 0..30 {
        client.put(&format!("key{key}"), "value").await.unwrap();
        if key == 16 {
            // This brings `db` up to date.
            let _log = Etcdctl::new(etcd.address()).run(&["snapshot", "save", text(&saved)]);
        }
    }
    drop(etcd);
    let db = data.join("member/snap/db");
    assert_refused(&db, "13 writes are only in etcd's WAL");
    let forced = [
        "restore",
        text(&db),
        "--data",
        text(&store),
        "--skip-hash-check",
    ];
    assert!(warnings(&forced).contains("13 writes"));
    fs::copy(&db, &saved).unwrap();
    assert!(warnings(&["check", text(&saved)]).contains("WAL"));
    assert!(fail(&["--data", text(&data), "--listen=127.0.0.1:0"]).contains("restore"));

    let etcd = EtcdProcess::start_with("http", &flags);
    let etcdctl = Etcdctl::new(etcd.address());
    assert_eq!(etcdctl.run(&["get", "key29"]), "key29\nvalue\n");
    let _log = etcdctl.run(&["snapshot", "save", text(&saved)]);
    drop(etcd);
    assert!(run(&["check", text(&db)]).contains("30 keys"));
}

#[test]
fn ignores_wal_entries_that_changed_nothing() {
    let create = |key| format!("create(\"{key}\") = \"0\"\n\nput {key} v\n\nget {key}\n\n");
    let swap = |old| format!("value(\"a\") = \"{old}\"\n\ndel a\n\n\n");
    for (last, input, is_lost) in [
        (&["del", "b", "--prefix"][..], String::new(), false),
        (&["del", "a", "--prefix"], String::new(), true),
        (&["txn"], create("gone"), true),
        (&["txn"], swap("new"), true),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let [data, saved] = ["etcd", "saved"].map(|name| folder.path().join(name));
        let flags = ["--data-dir", text(&data), "--backend-batch-interval=1h"];
        let etcd = EtcdProcess::start_with("http", &flags);
        let etcdctl = Etcdctl::new(etcd.address());
        for line in ["put a old", "put a new", "put gone v", "del gone"] {
            let _output = etcdctl.run(&line.split(' ').collect::<Vec<_>>());
        }
        let _log = etcdctl.run(&["snapshot", "save", text(&saved)]);
        // etcd 3.4 does not record in `db` that it has applied these, even when it shuts down.
        let _output = etcdctl.run(&["del", "gone"]);
        let _output = etcdctl.fail(&["put", "a", "v", "--lease=7"]);
        let _output = etcdctl.feed(&["txn"], &create("a"));
        let _output = etcdctl.feed(&["txn"], &swap("old"));
        // A later release writes `db` after a delete, so copy it before.
        let db = data.join("member/snap/db");
        fs::copy(&db, &saved).unwrap();
        let _output = etcdctl.feed(last, &input);
        drop(etcd);
        fs::copy(&saved, &db).unwrap();
        if is_lost {
            assert_refused(&db, "only in etcd's WAL");
        } else {
            assert!(run(&["check", text(&db)]).contains("1 key"));
        }
    }
}

#[tokio::test]
async fn leases_and_users_left_in_the_wal_count() {
    // The snapshot has lease 1.
    for (lines, is_lost) in [
        (&["grant 2"][..], true),
        (&["lease revoke 1"], true),
        (&["lease revoke 1", "grant 1"], true),
        (&["grant 2", "put b v --lease=2", "lease revoke 2"], true),
        (&["user add name:password"], true),
        (&["grant 2", "lease revoke 2", "user list"], false),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let [data, saved] = ["etcd", "saved"].map(|name| folder.path().join(name));
        let flags = ["--data-dir", text(&data), "--backend-batch-interval=1h"];
        let etcd = EtcdProcess::start_with("http", &flags);
        let (etcdctl, client) = (
            Etcdctl::new(etcd.address()),
            Client::connect(etcd.address()).await,
        );
        let send = async |line: &str| match line.strip_prefix("grant ") {
            Some(id) => {
                let grant = LeaseGrantRequest {
                    id: id.parse().unwrap(),
                    ttl: 3600,
                };
                client.lease().lease_grant(grant).await.unwrap();
            }
            None => drop(etcdctl.run(&line.split(' ').collect::<Vec<_>>())),
        };
        send("grant 1").await;
        send("put a v --lease=1").await;
        let _log = etcdctl.run(&["snapshot", "save", text(&saved)]);
        let db = data.join("member/snap/db");
        fs::copy(&db, &saved).unwrap();
        for line in lines {
            send(line).await;
        }
        drop(etcd);
        fs::copy(&saved, &db).unwrap();
        if is_lost {
            assert_refused(&db, "only in etcd's WAL");
        } else {
            assert!(run(&["check", text(&db)]).contains("1 key"));
        }
    }
}

#[tokio::test]
async fn saved_lease_times_are_carried_both_ways() {
    let mut server = ServerProcess::start(SERVER, &[]);
    let mut lease = Client::connect(server.address()).await.lease();
    let grant = LeaseGrantRequest { id: 7, ttl: 36_000 };
    lease.lease_grant(grant).await.unwrap();
    server.terminate();
    let mut content = snapshot_of(&server);
    content.truncate(content.len() - 32);
    // Adds `remaining_ttl` of 3,600 to the only lease, and raises the length of its value.
    let at = find(&content, &[8, 7, 16, 0xa0, 0x99, 2]);
    content[at + 6..at + 9].copy_from_slice(&[24, 0x90, 0x1c]);
    content[at - 12] += 3;
    let file = server.store().with_file_name("saved");
    fs::write(&file, content).unwrap();

    let ours = restore(&file);
    let _log = Etcdctl::new(ours.address()).run(&["snapshot", "save", text(&file)]);
    let etcd = EtcdProcess::restore(&file);
    // A lease has no time before there is a leader.
    let _answer = Etcdctl::new(etcd.address()).run(&["put", "key", "value"]);
    for address in [ours.address(), etcd.address()] {
        let mut lease = Client::connect(address).await.lease();
        let request = LeaseTimeToLiveRequest { id: 7, keys: false };
        let time = lease
            .lease_time_to_live(request)
            .await
            .unwrap()
            .into_inner();
        assert_eq!(time.granted_ttl, 36_000);
        assert!((3000..3700).contains(&time.ttl), "{time:?}");
    }
}

#[tokio::test]
async fn snapshots_without_a_root_say_so() {
    let folder = tempfile::tempdir().unwrap();
    let [users, file, store] = ["users", "file", "store"].map(|name| folder.path().join(name));
    fs::write(&users, "root:secret").unwrap();
    let fixed = format!("--user-file={}", text(&users));
    let root = |address: &str| Etcdctl::new(address).with(&["--user=root:secret"]);
    let mut server = ServerProcess::start(SERVER, &[&fixed]);
    let _answer = root(server.address()).run(&["put", "key", "value"]);
    let _answer = root(server.address()).run(&["auth", "enable"]);
    server.terminate();
    for command in [
        &["backup", "--data", text(&server.store()), text(&file)][..],
        &["check", text(&file)],
        &["restore", text(&file), "--data", text(&store)],
    ] {
        assert!(warnings(command).contains("no stored user has the role root"));
    }

    // Both remedies work.
    let mut ours = restore(&file);
    ours.terminate();
    ours.restart_with(&fixed);
    for command in [
        &["user", "add", "admin:pass"][..],
        &["user", "grant-role", "admin", "root"],
        &["snapshot", "save", text(&file)],
    ] {
        let _answer = root(ours.address()).run(command);
    }
    assert_eq!(warnings(&["check", text(&file)]), "");
    let etcd = EtcdProcess::restore(&file);
    let admin = Etcdctl::new(etcd.address()).with(&["--user=admin:pass"]);
    assert_eq!(admin.run(&["get", "key"]), "key\nvalue\n");
}

#[tokio::test]
async fn only_a_kept_revision_warns_about_watches() {
    let server = stopped_store(2).await;
    let [file, plain, bumped] =
        ["file", "plain", "bumped"].map(|name| server.store().with_file_name(name));
    fs::write(&file, snapshot_of(&server)).unwrap();
    let data = text(&plain);
    let output = run_server(&["restore", text(&file), "--data", data, "--bump-revision=0"]);
    assert!(output.status.success());
    let printed =
        format!("{data} has 2 keys at revision 3. Start it: kvwatch-server --data {data}\n");
    assert_eq!(String::from_utf8(output.stdout).unwrap(), printed);
    let warning = String::from_utf8(output.stderr).unwrap();
    assert!(warning.contains("after 3 can miss events"), "{warning}");
    let by_default = ["restore", text(&file), "--data", text(&bumped)];
    assert_eq!(warnings(&by_default), "");
}
