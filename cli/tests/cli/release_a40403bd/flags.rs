//! New flags of `tail` and `install`, completions, and probes.

use super::{follow, installed, keys, lines};
use crate::http::send;
use crate::run::{Directory, eventually};

#[test]
fn once_prints_changes_since_the_position() {
    let directory = installed();
    let once = || lines(&directory.run("tail app.db --once --prev --commits --position at.json"));
    assert_eq!(once(), lines(""));
    directory.sql("BEGIN; UPDATE settings SET value = 81; DELETE FROM todos WHERE id = 1; COMMIT");
    let expected = r#"{"type":"put","key":"settings/port","row":{"name":"port","value":81},"prev":{"name":"port","value":80}}
        {"type":"delete","key":"todos/1","prev":{"id":1,"user_id":7}}
        {"type":"commit"}"#;
    assert_eq!(once(), lines(expected));
    assert_eq!(once(), lines(""));
}

#[test]
fn key_and_where_select_rows_by_owner() {
    let directory = Directory::new();
    directory.sql(
        "CREATE TABLE t(id INTEGER PRIMARY KEY, owner, team TEXT);
         INSERT INTO t VALUES(1, 7, 'red'), (2, '7', 'blue'), (3, 70, 'red'), (4, 'a,b', 'red'), (5, NULL, 'red')",
    );
    for (flags, expected) in [
        ("--key t=owner", "t/'7',2 t/7,1 t/70,3 t/NULL,5 t/a%2Cb,4"),
        ("--key t=owner --where owner=7", "t/'7',2 t/7,1"),
        (
            "--key t=owner --where t.owner=7 --where t.owner=70",
            "t/'7',2 t/7,1 t/70,3",
        ),
        ("--key t=owner --prefix t/7,", "t/7,1"),
        (
            "--key t=team,owner --where team=red --where owner=7",
            "t/red,7,1",
        ),
    ] {
        let output = directory.run(&format!("tail app.db --once --max-size 500MB {flags}"));
        assert_eq!(keys(&lines(&output)), expected, "{flags}");
    }
    assert_eq!(directory.status("tail app.db --key t=missing"), Some(1));
}

#[test]
fn where_follows_rows_between_owners() {
    let directory = installed();
    let mut tail = follow(
        &directory,
        "tail app.db --state --key todos=user_id --where user_id=7",
    );
    tail.prints(
        r#"{"type":"reset"}
           {"type":"state","key":"todos/7,1","row":{"id":1,"user_id":7}}
           {"type":"ready"}"#,
    );
    directory.sql("UPDATE todos SET user_id = 8 WHERE id = 1");
    tail.prints(r#"{"type":"delete","key":"todos/7,1"}"#);
    directory.sql("UPDATE todos SET user_id = 7 WHERE id = 2");
    tail.prints(r#"{"type":"put","key":"todos/7,2","row":{"id":2,"user_id":7}}"#);
}

#[test]
fn install_accepts_limits_of_the_log() {
    let directory = installed();
    for flags in [
        "--keep-changes 500 --keep-size 2MiB --keep-age 7d",
        "--keep-changes unlimited --keep-size unlimited --keep-age unlimited",
    ] {
        assert_eq!(
            directory.status(&format!("install app.db {flags}")),
            Some(0)
        );
    }
}

#[test]
fn prints_completions() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = Directory::new().run(&format!("completions {shell}"));
        assert!(script.contains("kvwatch"), "{shell}");
    }
}

#[test]
fn metrics_need_the_token_unlike_probes() {
    let directory = installed();
    directory.write("token", "the-token-of-the-operator");
    let (_server, address) = directory.serve("serve app.db --table settings --token-file token");
    for probe in ["GET /livez", "GET /readyz"] {
        eventually(|| {
            (send(&address, probe, &["Host: pod.example"], "").status == 200).then_some(())
        });
    }
    assert_eq!(send(&address, "GET /metrics", &[], "").status, 401);
    let login = ["Authorization: Bearer the-token-of-the-operator"];
    let metrics = send(&address, "GET /metrics", &login, "").text();
    for name in [
        "source_live",
        "source_stale_seconds",
        "events_published_total",
        "lags_total",
    ] {
        assert!(
            metrics.contains(&format!("# TYPE kvwatch_{name} ")),
            "{name} is missing:\n{metrics}"
        );
    }
}
