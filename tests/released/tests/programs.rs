//! Programs that end by themselves. What they print is in the folder `output`.

use crate::cluster::Cluster;
use crate::{EIGHTH, FIFTH, FIRST, FOURTH, NINTH, Release, SECOND, SEVENTH, SIXTH, TENTH, THIRD};

/// Compares what a program prints with what it printed at its release. There, `*` at the end of a line
/// stands for a message to people, which may change.
fn check(release: &Release, name: &str) {
    let folder = tempfile::tempdir().unwrap();
    let out = release.run(name, &[folder.path().to_str().unwrap()]);
    let expected = release.output(name);
    let is_same = |(line, expected): (&str, &str)| match expected.strip_suffix('*') {
        Some(start) => line.starts_with(start),
        None => line == expected,
    };
    assert!(
        out.lines().count() == expected.lines().count()
            && out.lines().zip(expected.lines()).all(is_same),
        "{name} has printed:\n{out}\nand at its release:\n{expected}"
    );
}

macro_rules! prints_the_same {
    ($release:ident: $($program:ident)*) => {$(
        #[test]
        fn $program() {
            check(&$release, stringify!($program));
        }
    )*};
}

prints_the_same! {
    FIRST:
    async_std blocking hello mirror raft replay smol tokio typed
    readme_watch readme_store
    publish watch selectors streams mirrors workers
    wire etcd_types server command_line
}

prints_the_same! {
    SECOND: tasks own_database watched_redb watched_sqlite embedded_server
}

prints_the_same! {
    THIRD: http_client http_grants sqlite_read_only sqlite_columns redb_entries hub_as_etcd iterators
}

prints_the_same! {
    FOURTH: own_source rekey replicated_log
}

prints_the_same! {
    FIFTH: freshness origins entry_zero dispatcher_task doubtful_backlog
}

prints_the_same! {
    SIXTH: view_ranges store_revisions
}

prints_the_same! {
    SEVENTH: visible_and_served range_stream
}

prints_the_same! {
    EIGHTH: drafts_and_node node_health
}

prints_the_same! {
    NINTH: rollbacks cluster_node incomplete_rows unix_url
}

prints_the_same! {
    TENTH: unpublished
}

#[test]
fn added_column() {
    let data = SIXTH.data();
    let sample = data.path().join("sqlite/widened");
    let out = SIXTH.run("added_column", &[sample.to_str().unwrap()]);
    assert_eq!(out, SIXTH.output("added_column"));
}

/// Checks a program that takes `psql` and the URL of an empty database.
fn check_with_cluster(release: &Release, name: &str) {
    let cluster = Cluster::new("");
    let psql = cluster.program("psql");
    let out = release.run(
        name,
        &[psql.get_program().to_str().unwrap(), &cluster.url()],
    );
    assert_eq!(out, release.output(name));
}

#[test]
fn postgres() {
    check_with_cluster(&FOURTH, "postgres");
}

#[test]
fn permanent_slot() {
    check_with_cluster(&SEVENTH, "permanent_slot");
}

mod postgres {
    #[test]
    fn loaded_slot() {
        super::check_with_cluster(&crate::EIGHTH, "loaded_slot");
    }

    #[test]
    fn table_load() {
        super::check_with_cluster(&crate::NINTH, "table_load");
    }
}

/// Its workers share the jobs as they like.
#[test]
fn flume() {
    let out = FIRST.run("flume", &[]);
    let jobs = out.lines().filter_map(|line| line.split_once(" does "));
    let mut jobs: Vec<&str> = jobs.map(|(_, job)| job).collect();
    jobs.sort_unstable();
    jobs.dedup();
    assert_eq!(jobs.len(), 100, "{out}");
}

/// It may see a deployment before it is gone.
#[test]
fn controller() {
    assert!(
        FIRST
            .run("controller", &[])
            .contains("deploy/mail: 1 workers\n")
    );
}

/// Dashboards know the names. New ones may come.
#[test]
fn metrics() {
    let out = FIRST.run("metrics", &[]);
    let expected = FIRST.output("metrics");
    for name in expected.lines() {
        assert!(out.contains(name), "{name} is missing:\n{out}");
    }
}
