//! Followers without a permanent slot: values, publications, `--sql`, `env:` and ledgers.

use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::directory::Directory;
use crate::support::json::parse;
use crate::support::lines::{check_lines, difference, follow, keys, lines};
use crate::support::process::eventually;

const PUBLISHED: &str = "SELECT tablename FROM pg_publication_tables";

const TABLES: &str = r#"--table settings --table users --table shop."Orders""#;

const WRITES: &str = r#"
    UPDATE settings SET value = 81; DELETE FROM settings; UPDATE users SET name = 'Anne';
    INSERT INTO shop."Orders" VALUES (1, 'tea')"#;

fn count(cluster: &Cluster, view: &str) -> Value {
    parse(&cluster.sql(&format!("SELECT count(*) FROM {view}")))
}

/// One test, because a cluster is slow to start.
#[test]
fn follows_postgres() {
    let cluster = Cluster::new("");
    encodes_values(&cluster);
    uses_a_stored_publication(&cluster);
}

fn encodes_values(cluster: &Cluster) {
    let directory = Directory::new();
    let url = cluster.url();
    cluster.sql(
        r"CREATE SCHEMA shop;
          CREATE TABLE shop.kinds(id bigint PRIMARY KEY, a boolean, b real, c real, d bytea, e numeric, f jsonb, g int[], h timestamptz, i text);
          INSERT INTO shop.kinds VALUES(9007199254740993, true, 0.5, 'NaN', '\x00ff', 1.50, '[1,2]', '{1,2}', '2020-01-01 12:00+02', NULL)",
    );
    let expected = lines(
        r#"{"type":"reset"}
           {"type":"state","key":"shop.kinds/9007199254740993","row":{"id":9007199254740993,"a":true,"b":0.5,"c":{"real":"nan"},"d":{"blob":"AP8="},"e":"1.50","f":"[1, 2]","g":"{1,2}","h":"2020-01-01 10:00:00+00","i":null}}
           {"type":"ready"}"#,
    );
    let run = |command: &str| directory.run(&format!("{command} {url} --table shop.kinds"));
    assert_eq!(lines(&run("tail --once")), expected);
    assert_eq!(cluster.sql(PUBLISHED), "");
    run("install");
    assert_eq!(cluster.sql(PUBLISHED), "kinds");
    assert!(run("status").contains("shop.kinds"));
    assert_eq!(lines(&run("tail --once")), expected);
    run("remove");
    assert_eq!(cluster.sql(PUBLISHED), "");
}

/// The publication has the form that `install` gave it. Without `--table`, only installed tables are followed.
fn uses_a_stored_publication(cluster: &Cluster) {
    let directory = Directory::new();
    let url = cluster.url();
    cluster.sql(
        "CREATE TABLE todos(id int PRIMARY KEY, user_id int); INSERT INTO todos VALUES(1, 7), (2, 8);
         CREATE PUBLICATION kvwatch_0123456789abcdef FOR TABLE todos WITH (publish_via_partition_root)",
    );
    let (server, address) = directory.serve(&format!(
        "serve {url} --key todos=user_id --where user_id=7"
    ));
    assert_eq!(
        keys(&lines(
            &directory.run(&format!("tail http://{address} --once"))
        )),
        "todos/7,1"
    );
    drop(server);

    let mut run = follow(&directory, &format!("run {url} --state -- cat"));
    while run.line()["type"] != "ready" {}
    cluster.sql("UPDATE todos SET user_id = 9 WHERE id = 1");
    // A switch from polling to the slot may bring the row in a state.
    while run.line()["row"] != json!({"id": 1, "user_id": 9}) {}
    eventually(|| (cluster.sql("SELECT count(*) FROM pg_replication_slots") != "0").then_some(()));
    drop(run);
    directory.run(&format!("remove {url}"));
    assert_eq!(cluster.sql(PUBLISHED), "");
}

/// One test, because a cluster is slow to start.
#[test]
fn follows_and_removes_stored_publications() {
    // A follower would poll while a transaction of autovacuum delays its slot.
    let cluster = Cluster::new("autovacuum = off");
    let directory = Directory::sample("6f0d603b", "postgres");
    for name in ["installed.sql", "install.sql"] {
        cluster.sql("DROP SCHEMA IF EXISTS shop CASCADE; DROP TABLE IF EXISTS settings, users");
        cluster.sql(&directory.read("schema.sql"));
        check_sample(&cluster, &directory, name);
    }
    for (command, before, after) in [("install", 0, 3), ("remove", 3, 0)] {
        let sql = directory.run(&format!("{command} {} {TABLES} --sql", cluster.url()));
        assert_eq!(count(&cluster, "pg_publication"), before);
        cluster.sql(&sql);
        assert_eq!(count(&cluster, "pg_publication"), after);
    }
}

fn check_sample(cluster: &Cluster, directory: &Directory, name: &str) {
    let expected = parse(&directory.read("expected.json"))[name].take();
    let url = cluster.url();
    cluster.sql(&directory.read(name));
    // This sample's publication hides a column with a list, so a follower must hide it too.
    let columns = match name {
        "installed.sql" => " --columns public.users=id,name",
        _ => "",
    };
    let mut tail = follow(
        directory,
        &format!("DATABASE_URL={url} tail env:DATABASE_URL --state{columns}"),
    );
    check_lines(&mut tail, &expected["lines"], 4, || {
        eventually(|| (count(cluster, "pg_replication_slots") == expected["slots"]).then_some(()));
        cluster.sql(WRITES);
    });
    drop(tail);
    eventually(|| (count(cluster, "pg_replication_slots") == 0).then_some(()));

    let check_after = |step: &str| {
        let part = format!("publications after {step}");
        assert_eq!(
            count(cluster, "pg_publication"),
            expected[&part],
            "{name}: {part}"
        );
    };
    directory.run(&format!("install {url} {TABLES}"));
    check_after("install");
    directory.run(&format!("remove {url}"));
    check_after("remove");
    directory.run(&format!("install {url} {TABLES}"));
    cluster.sql(&directory.read("remove.sql"));
    check_after("remove.sql");
}

#[test]
fn resumes_a_ledger_on_a_new_cluster() {
    let cluster = Cluster::new("");
    let url = cluster.url();
    let publications = || parse(&cluster.sql("SELECT count(*) FROM pg_publication"));
    for (is_installed, tables) in [(true, ""), (false, "--table posts --table links")] {
        let directory = Directory::sample("118482cb", "postgres");
        let expected = parse(&directory.read("expected.json"));
        cluster.sql(&directory.read("schema.sql"));
        if is_installed {
            cluster.sql(&directory.read("install.sql"));
        }
        cluster.sql(expected["sql"].as_str().unwrap());
        let output = directory.run(&format!(
            "run {url} {tables} --incremental --position job/position.json --once -- cat"
        ));
        assert_eq!(json!(difference(&output)), expected["lines"], "{tables}");
        if is_installed {
            assert_eq!(publications(), 2);
            directory.run(&format!("remove {url}"));
        }
        assert_eq!(publications(), 0);
        cluster.sql("DROP TABLE posts, links");
    }
}
