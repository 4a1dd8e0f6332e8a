//! The counter of resets, which alerts compare with 0, as in `run/check_samples.py` in the archive.

use std::fs;

use crate::http::send;
use crate::run::{Directory, eventually, stop};
use crate::support::Running;

const COUNTER: &str = "kvwatch_run_resets_total";
const INSTALL: &str = "install app.db --table orders";

/// Returns a directory with an empty table, and a script that prints its input unless the file `down` exists.
fn installed() -> Directory {
    let directory = Directory::new();
    directory.write("job.sh", "test -e down && { touch failed; exit 75; }; cat");
    directory.sql("PRAGMA journal_mode = WAL; CREATE TABLE orders(id INTEGER PRIMARY KEY, item)");
    directory.run(INSTALL);
    directory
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

struct Job {
    running: Running,
    address: String,
}

impl Job {
    /// Starts a job, and waits until it is ready.
    fn start(directory: &Directory, flags: &str) -> Self {
        let line = format!("run app.db --table orders {flags} --listen 127.0.0.1:0 -- sh job.sh");
        let running = Running::start(&mut directory.command(&line));
        let address = eventually(|| {
            let log = running.log();
            let (_, rest) = log.split_once("http://127.0.0.1:")?;
            let (port, _) = rest.split_once(|digit: char| !digit.is_ascii_digit())?;
            Some(format!("127.0.0.1:{port}"))
        });
        let job = Self { running, address };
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

#[test]
fn starts_and_retries_count_no_reset() {
    let directory = installed();
    for (nth, flags) in ["", "--position job.json", "--position job.json"]
        .iter()
        .enumerate()
    {
        let mut job = Job::start(&directory, flags);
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
    let mut job = Job::start(&directory, "--position job.json");
    job.handles(&directory, "tea");
    lose_a_row(&directory);
    job.counts_a_reset();
}

#[test]
fn restarted_job_counts_a_loss() {
    let directory = installed();
    let mut job = Job::start(&directory, "--position job.json");
    job.handles(&directory, "tea");
    stop(&mut job.running, "TERM");
    lose_a_row(&directory);
    Job::start(&directory, "--position job.json").counts_a_reset();
}

#[test]
fn repaired_gap_counts_no_reset() {
    for flags in ["--incremental --position job.json", "--whole-state"] {
        let directory = installed();
        let mut job = Job::start(&directory, flags);
        job.handles(&directory, "tea");
        lose_a_row(&directory);
        job.running.prints("lost");
        assert_eq!(job.resets(), 0.0, "{flags}");
    }
}
