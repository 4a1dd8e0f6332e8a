//! The probe and the metrics of a job. Alerts compare its counter of resets with 0.

use std::fs;

use crate::support::directory::Directory;
use crate::support::http::send;
use crate::support::json::parse;
use crate::support::process::{Running, eventually, stop};

/// Hangs while the file `hang` exists, and fails while `down` does, which leaves the file `failed`.
/// Refuses a bad item, and prints any other input.
const SCRIPT: &str = r#"
    input=$(cat)
    while test -e hang; do sleep 0.1; done
    test -e down && { touch failed; exit 75; }
    case $input in *'"item":"bad'*) exit 65;; esac
    test -z "$input" || printf '%s\n' "$input""#;

const ORDERS: &str = "app.db --table orders --position job.json";

const COUNTER: &str = "kvwatch_run_resets_total";

const INSTALL: &str = "install app.db --table orders";

/// Returns a directory with `job.sh`, and the names of the metrics in `expected.json`.
fn job_directory() -> Directory {
    let directory = Directory::sample("9cf17826", "run");
    directory.write("job.sh", SCRIPT);
    directory
}

/// Returns a directory whose `app.db` has an empty table with triggers.
fn installed() -> Directory {
    let directory = job_directory();
    directory.sql("PRAGMA journal_mode = WAL; CREATE TABLE orders(id INTEGER PRIMARY KEY, item)");
    directory.run(INSTALL);
    directory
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

    /// Starts a job on the table `orders`, and waits until it is ready.
    fn ready(directory: &Directory, flags: &str) -> Self {
        let job = Self::start(directory, &format!("app.db --table orders {flags}"));
        eventually(|| {
            job.metrics()
                .contains("\nkvwatch_run_ready 1")
                .then_some(())
        });
        job
    }

    fn metrics(&self) -> String {
        send(&self.address, "GET /metrics", &[], "").text()
    }

    fn resets(&self) -> f64 {
        let metrics = self.metrics();
        assert!(
            metrics.contains(&format!("# TYPE {COUNTER} counter\n")),
            "{metrics}"
        );
        let value = metrics.lines().find_map(|line| line.strip_prefix(COUNTER));
        value.unwrap().trim().parse().unwrap()
    }

    fn counts_a_reset(&self) {
        eventually(|| (self.resets() > 0.0).then_some(()));
    }

    fn handles(&mut self, directory: &Directory, item: &str) {
        order(directory, item);
        self.running.prints(item);
    }
}

fn order(directory: &Directory, item: &str) {
    directory.sql(&format!("INSERT INTO orders(item) VALUES('{item}')"));
}

/// Rebuilds the table, and inserts a row while it has no triggers.
fn lose_a_row(directory: &Directory) {
    directory.sql(
        "BEGIN IMMEDIATE; CREATE TABLE new(id INTEGER PRIMARY KEY, item, note); INSERT INTO new SELECT *, NULL FROM orders;
         DROP TABLE orders; ALTER TABLE new RENAME TO orders; INSERT INTO orders(item) VALUES('lost'); COMMIT",
    );
    directory.run(INSTALL);
}

#[test]
fn probe_reports_a_missing_source() {
    let directory = job_directory();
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

#[test]
fn starts_and_retries_count_no_reset() {
    let directory = installed();
    // The position comes first, because a missing file counts once the log has had a change.
    for (nth, flags) in ["--position job.json", "--position job.json", ""]
        .iter()
        .enumerate()
    {
        let mut job = Job::ready(&directory, flags);
        job.handles(&directory, &format!("tea{nth}"));
        directory.write("down", "");
        order(&directory, "late");
        eventually(|| directory.path("failed").exists().then_some(()));
        fs::remove_file(directory.path("down")).unwrap();
        job.handles(&directory, &format!("milk{nth}"));
        fs::remove_file(directory.path("failed")).unwrap();
        assert_eq!(job.resets(), 0.0, "{flags}");
        stop(&mut job.running, "TERM");
    }
}

#[test]
fn running_job_counts_a_loss() {
    let directory = installed();
    let mut job = Job::ready(&directory, "--position job.json");
    job.handles(&directory, "tea");
    lose_a_row(&directory);
    job.counts_a_reset();
}

#[test]
fn restarted_job_counts_a_loss() {
    let directory = installed();
    let mut job = Job::ready(&directory, "--position job.json");
    job.handles(&directory, "tea");
    stop(&mut job.running, "TERM");
    lose_a_row(&directory);
    Job::ready(&directory, "--position job.json").counts_a_reset();
}

#[test]
fn repaired_gap_counts_no_reset() {
    for flags in ["--incremental --position job.json", "--whole-state"] {
        let directory = installed();
        let mut job = Job::ready(&directory, flags);
        job.handles(&directory, "tea");
        lose_a_row(&directory);
        job.running.prints("lost");
        assert_eq!(job.resets(), 0.0, "{flags}");
    }
}

mod postgres {
    use std::fs;

    use super::{Job, job_directory};
    use crate::support::cluster::Cluster;

    #[test]
    fn probe_reports_a_load_and_a_spare() {
        let cluster = Cluster::new("max_slot_wal_keep_size = 1GB");
        cluster.sql("CREATE TABLE orders(id int PRIMARY KEY); INSERT INTO orders SELECT generate_series(1, 10); ANALYZE orders");
        let directory = job_directory();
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
