//! How often a follower makes the application fail with `database is locked`.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use rusqlite::{Connection, ErrorCode};

use crate::database::{INSERT, Result, connect, create};
use crate::follower::{ALONE, Follower, READ_ONLY, SHORT_LOG, SUBSCRIPTION, WATCHER};

const TRANSACTIONS: usize = 20_000;
const INSERTS: i64 = 1_000;

pub(crate) fn transactions(directory: &Path) -> Result<()> {
    println!(
        "\n{TRANSACTIONS} times BEGIN, SELECT, 1 ms of work, UPDATE, COMMIT (WAL, busy timeout 5 s)\n"
    );
    println!("| beside | failed |\n| --- | ---: |");
    // All at once, each on a file of its own: load makes failures more likely.
    thread::scope(|scope| {
        let start = |setting| {
            (
                setting,
                scope.spawn(move || count_failures(directory, setting)),
            )
        };
        for (setting, thread) in [ALONE, WATCHER, SHORT_LOG, SUBSCRIPTION, READ_ONLY].map(start) {
            println!(
                "| {setting} | {} |",
                thread.join().expect("it does not panic")?
            );
        }
        Ok(())
    })
}

fn count_failures(directory: &Path, setting: &str) -> Result<usize> {
    let (mut connection, path) = create(directory.join(format!("{setting}.db")))?;
    connection.busy_timeout(Duration::from_secs(5))?;
    connection.execute(INSERT, [0, 0])?;
    let follower = Follower::start(&path, setting)?;
    let mut failed = 0;
    for _ in 0..TRANSACTIONS {
        match read_then_write(&mut connection) {
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => failed += 1,
            result => result?,
        }
    }
    follower.finish().map(|()| failed)
}

fn read_then_write(connection: &mut Connection) -> rusqlite::Result<()> {
    let transaction = connection.transaction()?;
    let value: i64 = transaction.query_row("SELECT value FROM t", [], |row| row.get(0))?;
    thread::sleep(Duration::from_millis(1));
    transaction.execute("UPDATE t SET value = ?1", [value + 1])?;
    transaction.commit()
}

pub(crate) fn shell(directory: &Path) -> Result<()> {
    println!("\nfailures among {INSERTS} inserts of the `sqlite3` shell, without a busy timeout\n");
    println!(
        "| journal | beside | one script | one process per insert |\n| --- | --- | ---: | ---: |"
    );
    let inserts: Vec<_> = (0..INSERTS)
        .map(|id| format!("INSERT INTO t VALUES({id}, 'name', 0);\n"))
        .collect();
    for journal in ["DELETE", "WAL"] {
        for setting in [ALONE, WATCHER, SUBSCRIPTION, READ_ONLY] {
            let count = |scripts: &[String]| count_missing(directory, journal, setting, scripts);
            println!(
                "| {journal} | {setting} | {} | {} |",
                count(&[inserts.concat()])?,
                count(&inserts)?
            );
        }
    }
    Ok(())
}

/// Runs each script in a shell of its own, and counts the rows that they have failed to insert.
fn count_missing(
    directory: &Path,
    journal: &str,
    setting: &str,
    scripts: &[String],
) -> Result<i64> {
    let directory = tempfile::tempdir_in(directory)?;
    let (connection, path) = create(directory.path().join("app.db"))?;
    connection.execute_batch(&format!("PRAGMA journal_mode = {journal}"))?;
    drop(connection);
    let follower = Follower::start(&path, setting)?;
    let input = directory.path().join("script.sql");
    for script in scripts {
        fs::write(&input, script)?;
        let status = Command::new("sqlite3")
            .arg(&path)
            .stdin(File::open(&input)?)
            .stderr(Stdio::null())
            .status();
        status.map_err(|error| format!("sqlite3: {error}; install SQLite's shell"))?;
    }
    follower.finish()?;
    let count =
        connect(&path)?.query_row("SELECT count(*) FROM t", [], |row| row.get::<_, i64>(0))?;
    Ok(INSERTS - count)
}
