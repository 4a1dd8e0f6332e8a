//! Stored publications and SQL, checked as by `postgres/check_samples.py` in the archive. Also `--sql` and `env:`.

use serde_json::Value;

use super::{RELEASE, check_lines, follow};
use crate::cluster::Cluster;
use crate::json::parse;
use crate::run::{Directory, eventually};

const TABLES: &str = r#"--table settings --table users --table shop."Orders""#;
const WRITES: &str = r#"
    UPDATE settings SET value = 81; DELETE FROM settings; UPDATE users SET name = 'Anne';
    INSERT INTO shop."Orders" VALUES (1, 'tea')"#;

fn count(cluster: &Cluster, view: &str) -> Value {
    parse(&cluster.sql(&format!("SELECT count(*) FROM {view}")))
}

/// One test, because a cluster is slow to start.
#[test]
fn follows_and_removes_stored_publications() {
    // A follower would poll while a transaction of autovacuum delays its slot.
    let cluster = Cluster::new("autovacuum = off");
    let directory = Directory::sample(RELEASE, "postgres");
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
    let mut tail = follow(
        directory,
        &format!("DATABASE_URL={url} tail env:DATABASE_URL --state"),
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
