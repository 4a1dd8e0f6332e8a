//! `migrate`, chosen columns, waiting for a source, and freshness.

use std::os::unix::net::UnixDatagram;

use serde_json::json;

use super::{follow, installed, summaries};
use crate::http::send;
use crate::json::Known;
use crate::run::{Directory, KVWATCH, eventually};
use crate::support::{HANG, Running};

const TRIGGERS: &str =
    "SELECT name FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'users'";

#[test]
fn columns_hide_other_values_and_their_changes() {
    let directory = installed();
    let mut tail = follow(&directory, "tail app.db --state --columns users=name");
    tail.prints(
        r#"{"type":"reset"}
           {"type":"state","key":"users/7","row":{"id":7,"name":"Ann"}}
           {"type":"ready"}"#,
    );
    directory.sql("UPDATE users SET hash = 'y'; INSERT INTO users VALUES(8, 'Bo', 'z')");
    tail.prints(r#"{"type":"put","key":"users/8","row":{"id":8,"name":"Bo"}}"#);
}

#[test]
fn migrate_removes_and_restores_the_triggers() {
    let directory = installed();
    let unread = || summaries(&directory.run("tail app.db --position at.json --once"));
    unread();
    // The test migrates while the script waits.
    directory.write(
        "script",
        "echo started; while test -e script; do sleep 0.1; done",
    );
    let mut migrate = Running::start(&mut directory.command("migrate app.db -- sh script"));
    migrate.prints("started");
    assert!(directory.query(TRIGGERS).is_empty());
    directory.sql("ALTER TABLE users DROP COLUMN hash");
    std::fs::remove_file(directory.path("script")).unwrap();
    assert!(eventually(|| migrate.process.try_wait().unwrap()).success());

    directory.sql("UPDATE users SET name = 'Anne'");
    let put = json!(["put", "users/7", {"id": 7, "name": "Anne"}]);
    assert_eq!(unread(), [json!(["reset", null, null]), put]);
    assert!(
        directory
            .run("status app.db --table users")
            .contains("users: logged")
    );
}

#[test]
fn migration_reads_rows_and_sets_the_status() {
    let directory = installed();
    directory.write(
        "script",
        r#"test -n "$KVWATCH_MIGRATING" && "$1" tail app.db --table users --once && exit 7"#,
    );
    let mut migrate = Running::start(
        directory
            .command("migrate app.db -- sh script")
            .arg(KVWATCH),
    );
    migrate.prints("users/7");
    assert_eq!(
        eventually(|| migrate.process.try_wait().unwrap()).code(),
        Some(7)
    );
    assert!(!directory.query(TRIGGERS).is_empty());
}

#[test]
fn waits_for_a_missing_source() {
    let directory = Directory::new();
    let mut tail = follow(
        &directory,
        "tail app.db --table late --state --wait-for-source",
    );
    eventually(|| (!tail.running.log().is_empty()).then_some(()));
    directory.sql(
        "BEGIN; CREATE TABLE late(id INTEGER PRIMARY KEY); INSERT INTO late VALUES(1); COMMIT",
    );
    tail.prints(
        r#"{"type":"reset"}
           {"type":"state","key":"late/1","row":{"id":1}}
           {"type":"ready"}"#,
    );
}

#[test]
fn reports_readiness_to_systemd() {
    let flags = "app.db --table users --columns users=name --wait-for-source --stale-after 30s";
    for line in [
        format!("tail {flags}"),
        format!("run {flags} -- true"),
        format!("serve {flags} --listen 127.0.0.1:0"),
    ] {
        let directory = installed();
        let path = directory.path("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(HANG)).unwrap();
        let _running = Running::start(directory.command(&line).env("NOTIFY_SOCKET", path));
        let mut message = [0; 1024];
        while !String::from_utf8_lossy(&message).contains("READY=1") {
            socket.recv(&mut message).expect(&line);
        }
    }
}

#[test]
fn streams_and_metrics_report_the_age() {
    const EVENTS: Known = &[("progress", "fresh")];
    let directory = installed();
    let (_server, address) = directory.serve("serve app.db --table users --stale-after 60m");
    let mut events = send(
        &address,
        "GET /v1/watch",
        &["Kvwatch-Proof-Interval: 100"],
        "",
    )
    .events(EVENTS);
    let proof = eventually(|| {
        let proof = events.event("progress").2["fresh"].take();
        proof["age"].is_u64().then_some(proof)
    });
    assert!(proof["time"].is_u64(), "{proof}");
    // The bound includes the time between two proofs, which is 15 s without the header.
    assert!(
        (3_600_000..3_615_000).contains(&proof["stale_after"].as_u64().unwrap()),
        "{proof}"
    );
    let metrics = send(&address, "GET /metrics", &[], "").text();
    assert!(
        metrics.contains("# TYPE kvwatch_source_age_seconds "),
        "{metrics}"
    );
}

#[test]
fn readiness_can_exclude_freshness() {
    let directory = installed();
    let (_server, address) = directory.serve("serve app.db --table users");
    let responds = |request, status| {
        eventually(|| (send(&address, request, &[], "").status == status).then_some(()));
    };
    responds("GET /readyz", 200);
    directory.sql("ALTER TABLE users RENAME TO away");
    responds("GET /readyz", 503);
    responds("GET /readyz?exclude=fresh", 200);
}
