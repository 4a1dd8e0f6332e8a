//! A stored ledger and stored SQL, checked as by `postgres/check_samples.py` in the archive.

use serde_json::json;

use super::{RELEASE, difference};
use crate::cluster::Cluster;
use crate::json::parse;
use crate::run::Directory;

/// One test, because a cluster is slow to start.
#[test]
fn resumes_a_ledger_on_a_new_cluster() {
    let cluster = Cluster::new("");
    let url = cluster.url();
    let publications = || parse(&cluster.sql("SELECT count(*) FROM pg_publication"));
    for (is_installed, tables) in [(true, ""), (false, "--table posts --table links")] {
        let directory = Directory::sample(RELEASE, "postgres");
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
