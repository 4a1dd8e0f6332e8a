//! Version 3 of the position file, the probe and `--incomplete-rows`, as in `run/check_samples.py` in the archive.

use std::fs;

use serde_json::Value;

use super::{RELEASE, lines};
use crate::http::send;
use crate::json::parse;
use crate::run::{Directory, eventually};
use crate::support::Running;

/// Hangs while the file `hang` exists, and fails while `down` does. Refuses a bad item, and prints any other input.
const SCRIPT: &str = r#"
    input=$(cat)
    while test -e hang; do sleep 0.1; done
    test -e down && exit 75
    case $input in *'"item":"bad'*) exit 65;; esac
    test -z "$input" || printf '%s\n' "$input""#;

/// Returns a copy of a directory in the archive, with `job.sh`.
fn sample(name: &str) -> Directory {
    let directory = Directory::sample(RELEASE, name);
    directory.write("job.sh", SCRIPT);
    directory
}

/// Returns the key, or else the type, of each known line.
fn names(output: &str) -> Vec<Value> {
    let name = |line: &Value| line.get("key").unwrap_or(&line["type"]).clone();
    lines(output).iter().map(name).collect()
}

fn check_position(name: &str) {
    let directory = sample(&format!("run/{name}"));
    let expected = parse(&directory.read("../expected.json"))["positions"][name].take();
    let list = |field: &str| expected[field].as_array().cloned().unwrap_or_default();
    let flags = expected["flags"].as_str().unwrap();
    let job = format!("run shop.db --table orders --position job.json {flags} --once -- sh job.sh");

    let mut passed = names(&directory.run(&job));
    assert_eq!(passed.contains(&"reset".into()), expected["reset"] == true);
    passed.retain(|name| name != "reset");
    // Delivery is at least once, so the handled rows may come again.
    let new = passed.strip_prefix(list("handled").as_slice());
    assert_eq!(new.unwrap_or(&passed), list("passed"));
    let letters = fs::read_to_string(directory.path("refused.jsonl"));
    assert_eq!(names(&letters.unwrap_or_default()), list("refused"));

    let repeated = names(&directory.run(&job));
    assert!(repeated.is_empty(), "{repeated:?}");
}

#[test]
fn resumes_within_a_transaction() {
    check_position("handled");
}

#[test]
fn resumes_the_search_for_a_refused_row() {
    check_position("search");
}

#[test]
fn passes_the_reset_that_is_due() {
    check_position("reset-due");
}

/// A job that runs `job.sh`, and serves its probe.
struct Job {
    running: Running,
    address: String,
}

impl Job {
    fn start(directory: &Directory, arguments: &str) -> Self {
        let line = format!("run {arguments} --listen 127.0.0.1:0 -- sh job.sh");
        let running = Running::start(&mut directory.command(&line));
        let address = eventually(|| {
            let log = running.log();
            let (_, rest) = log.split_once("http://127.0.0.1:")?;
            let (port, _) = rest.split_once(|digit: char| !digit.is_ascii_digit())?;
            Some(format!("127.0.0.1:{port}"))
        });
        Self { running, address }
    }

    /// Waits until `/readyz` has this status and first word, and `/metrics` has these lines.
    #[track_caller]
    fn reports(&self, status: u16, word: &str, metrics: &[&str]) {
        let get = |route| send(&self.address, &format!("GET {route}"), &[], "");
        eventually(|| {
            let ready = get("/readyz");
            let text = get("/metrics").text();
            assert!(!text.contains("orders/"), "{text}");
            let has_metrics = metrics
                .iter()
                .all(|metric| text.lines().any(|line| line == *metric));
            (ready.status == status && ready.text().starts_with(word) && has_metrics).then_some(())
        });
        assert_eq!(get("/livez").status, 200);
    }

    /// Waits until `/metrics` has each metric of this list in `expected.json`, with its type and a value.
    #[track_caller]
    fn has_metrics(&self, directory: &Directory, list: &str) {
        let expected = parse(&directory.read("expected.json"))[list].take();
        for (name, kind) in expected.as_object().unwrap() {
            let declaration = format!("# TYPE {name} {}\n", kind.as_str().unwrap());
            eventually(|| {
                let text = send(&self.address, "GET /metrics", &[], "").text();
                (text.contains(&declaration) && text.contains(&format!("\n{name} "))).then_some(())
            });
        }
    }
}

const ORDERS: &str = "app.db --table orders --position job.json";

/// Returns a directory whose `app.db` has an empty table with triggers.
fn installed() -> Directory {
    let directory = sample("run");
    directory.sql("PRAGMA journal_mode = WAL; CREATE TABLE orders(id INTEGER PRIMARY KEY, item)");
    directory.run("install app.db --table orders");
    directory
}

#[test]
fn probe_reports_a_missing_source() {
    let directory = sample("run");
    let job = Job::start(&directory, "app.db --table orders --wait-for-source");
    job.reports(503, "disconnected", &["kvwatch_run_ready 0"]);
}

#[test]
fn probe_reports_failures_and_dead_letters() {
    let directory = installed();
    let job = Job::start(
        &directory,
        &format!("{ORDERS} --dead-letters refused.jsonl"),
    );
    let idle = [
        "kvwatch_run_ready 1",
        "kvwatch_run_oldest_row_age_seconds 0",
        "kvwatch_run_dead_letters_total 0",
    ];
    job.reports(200, "live", &idle);
    job.has_metrics(&directory, "metrics");

    directory.write("down", "");
    directory.sql("INSERT INTO orders VALUES(1, 'tea'), (2, 'bad')");
    job.reports(
        503,
        "failed",
        &["kvwatch_run_ready 0", "kvwatch_run_waiting_rows 2"],
    );
    fs::remove_file(directory.path("down")).unwrap();
    let recovered = [
        "kvwatch_run_waiting_rows 0",
        "kvwatch_run_consecutive_failures 0",
        "kvwatch_run_dead_letters_total 1",
    ];
    job.reports(200, "live", &recovered);

    directory.sql("DROP TABLE orders");
    job.reports(503, "stale", &["kvwatch_run_ready 0"]);
}

#[test]
fn incomplete_rows_pass_after_an_added_column() {
    let directory = installed();
    let mut job = Job::start(&directory, &format!("{ORDERS} --incomplete-rows"));
    job.reports(200, "live", &[]);
    directory.sql("BEGIN IMMEDIATE; ALTER TABLE orders ADD note; INSERT INTO orders VALUES(1, 'tea', 'hot'); COMMIT");
    assert_eq!(parse(&job.running.prints("orders/1"))["row"]["item"], "tea");
}

mod postgres {
    use std::fs;

    use super::{Job, sample};
    use crate::cluster::Cluster;

    #[test]
    fn probe_reports_a_load_and_a_spare() {
        let cluster = Cluster::new("max_slot_wal_keep_size = 1GB");
        cluster.sql("CREATE TABLE orders(id int PRIMARY KEY); INSERT INTO orders SELECT generate_series(1, 10); ANALYZE orders");
        let directory = sample("run");
        let slot = format!("{} --slot job", cluster.url());
        directory.run(&format!("install {slot} --table orders --state"));

        directory.write("hang", "");
        let mut job = Job::start(&directory, &format!("{slot} --max-rows 4"));
        job.has_metrics(&directory, "slot metrics");
        job.reports(200, "live", &["kvwatch_slot_load_estimated_rows 10"]);
        fs::remove_file(directory.path("hang")).unwrap();
        job.running.prints(r#""ready""#);
        Job::start(&directory, &slot).reports(200, "spare", &["kvwatch_run_ready 1"]);
    }
}
