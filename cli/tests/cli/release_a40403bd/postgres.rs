//! The commands on PostgreSQL, and the encoding of its values.

use serde_json::json;

use super::{follow, keys, lines};
use crate::cluster::Cluster;
use crate::run::{Directory, eventually};

const PUBLISHED: &str = "SELECT tablename FROM pg_publication_tables";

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
