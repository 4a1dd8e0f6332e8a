//! A follower in another process, and its CPU time while nothing happens.

use std::io::{self, Read as _};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;
use std::{fs, thread};

use kvwatch::{Hub, RecvError, Subscription, WatchOptions};
use kvwatch_sqlite::{ReadOnly, Retention, SqlitePositions, Watched, table};

use crate::database::{INSERT, Result, create, run_role};

pub(crate) const ALONE: &str = "no follower";
pub(crate) const WATCHER: &str = "a watcher";
pub(crate) const SHORT_LOG: &str = "a retention of 1,000";
pub(crate) const SUBSCRIPTION: &str = "a subscription";
pub(crate) const READ_ONLY: &str = "read-only mode";

/// The process ends when this is dropped.
pub(crate) struct Follower(Child);

impl Follower {
    /// Returns once the process follows the database.
    pub(crate) fn start(path: &Path, setting: &str) -> Result<Self> {
        let mut command = run_role("--follow", path, &[setting]);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        child
            .stdout
            .as_mut()
            .expect("it is piped")
            .read_exact(&mut [0])?;
        Ok(Self(child))
    }

    /// Fails if the follower has, which would make any writer look good.
    pub(crate) fn finish(mut self) -> Result<()> {
        if self.0.wait()?.success() {
            Ok(())
        } else {
            Err("the follower has failed".into())
        }
    }

    fn cpu_time(&self) -> Result<Duration> {
        let mut total = Duration::ZERO;
        for thread in fs::read_dir(format!("/proc/{}/task", self.0.id()))? {
            let times = fs::read_to_string(thread?.path().join("schedstat"))?;
            total += Duration::from_nanos(times.split(' ').next().unwrap_or_default().parse()?);
        }
        Ok(total)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        // This closes its input first.
        _ = self.0.wait();
    }
}

/// The other process: follows until its input is closed.
pub(crate) fn follow(path: &Path, setting: &str) -> Result<()> {
    let wait = || {
        println!();
        io::stdin().read_to_end(&mut Vec::new())
    };
    if setting == ALONE {
        return Ok(wait().map(drop)?);
    }
    let (hub, _driver): (Hub, Box<dyn Send>) = if setting == READ_ONLY {
        let (hub, driver) = ReadOnly::open(path)?.table("t")?.spawn()?;
        (hub, Box::new(driver))
    } else {
        let retention = if setting == SHORT_LOG {
            Retention::new().events(1_000)
        } else {
            Retention::new()
        };
        let (hub, driver) = Watched::open(path)?
            .table("t")?
            .retention(retention)
            .spawn()?;
        (hub, Box::new(driver))
    };
    let consumer = if setting == SUBSCRIPTION {
        let positions = SqlitePositions::open(path)?;
        let mut subscription =
            Subscription::open(&hub, "measure", table("t"), WatchOptions::new(), positions)?;
        thread::spawn(move || while subscription.recv().is_ok() && subscription.ack().is_ok() {})
    } else {
        let mut watcher = hub.watch(table("t"))?;
        thread::spawn(move || while !matches!(watcher.recv(), Err(RecvError::Closed(_))) {})
    };
    wait()?;
    if consumer.is_finished() {
        Err("the consumer has ended early".into())
    } else {
        Ok(())
    }
}

pub(crate) fn idle(directory: &Path) -> Result<()> {
    const SETTLE: Duration = Duration::from_secs(3);
    const TIME: Duration = Duration::from_secs(10);
    println!(
        "\nCPU time of a follower's process in {TIME:?}, from {SETTLE:?} after the last commit (Linux)\n"
    );
    println!("| journal | follower | % of a core |\n| --- | --- | ---: |");
    for journal in ["WAL", "DELETE"] {
        for setting in [WATCHER, READ_ONLY] {
            let (connection, path) = create(directory.join(format!("{journal} {setting}.db")))?;
            connection.execute_batch(&format!("PRAGMA journal_mode = {journal}"))?;
            let follower = Follower::start(&path, setting)?;
            connection.execute(INSERT, [0, 0])?;
            thread::sleep(SETTLE);
            let before = follower.cpu_time()?;
            thread::sleep(TIME);
            let share = (follower.cpu_time()? - before).div_duration_f64(TIME);
            follower.finish()?;
            println!("| {journal} | {setting} | {:.2} |", 100.0 * share);
        }
    }
    Ok(())
}
