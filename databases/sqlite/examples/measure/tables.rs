//! The cost of a start and of a read-only poll, which grows with the number of tables.
//!
//! All figures are CPU time, as Linux counts it, so they leave out waits for the disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use kvwatch_sqlite::{ReadOnly, Watched, table};
use rusqlite::Connection;

use crate::database::{Result, connect};

const TURNS: usize = 3;

pub(crate) fn tables(directory: &Path) -> Result<()> {
    println!("\nCPU time in ms, by the number of tables; the fastest of {TURNS} turns\n");
    println!(
        "| tables | watched | first install | its `CREATE`s | start | its `spawn` | SQLite's parse \
         | read-only start | poll | its `SELECT`s |"
    );
    println!("|{}", " ---: |".repeat(10));
    for (count, watched) in [(30, 30), (100, 100), (300, 300), (1_000, 3)] {
        let names = Vec::from_iter((0..watched).map(|nth| format!("t{nth}")));
        let mut fastest = [f64::MAX; 8];
        for _ in 0..TURNS {
            let turn = measure(tempfile::tempdir_in(directory)?.path(), count, &names)?;
            for (fastest, time) in fastest.iter_mut().zip(turn) {
                *fastest = fastest.min(time);
            }
        }
        let cells = fastest.map(|time| format!("{time:.1}")).join(" | ");
        println!("| {count} | {watched} | {cells} |");
    }
    Ok(())
}

/// Returns the figures of one row.
fn measure(directory: &Path, count: usize, names: &[String]) -> Result<[f64; 8]> {
    let path = create(directory.join("watched.db"), count)?;
    let (install, _) = start(&path, names)?;
    let plain = create(directory.join("plain.db"), count)?;
    let (read_only, poll) = read_only(&plain, names)?;
    let (selects, ()) = timed(|| select(&plain, names))?;
    let creates = copy_objects(&path, &plain)?;
    let (whole, spawn) = start(&path, names)?;
    let (parse, ()) = timed(|| select(&path, &names[..1]))?;
    Ok([
        install, creates, whole, spawn, parse, read_only, poll, selects,
    ])
}

/// Each table has ten rows and a unique column. Every tenth table is the parent of the next nine, with cascades.
fn create(path: PathBuf, count: usize) -> Result<PathBuf> {
    let mut sql = String::new();
    for nth in 0..count {
        let parent = nth - nth % 10;
        sql += &format!(
            "CREATE TABLE t{nth}(id INTEGER PRIMARY KEY, name TEXT UNIQUE, value INTEGER, \
             parent INTEGER REFERENCES t{parent} ON DELETE CASCADE); \
             INSERT INTO t{nth}(name, value) SELECT column1, 0 FROM (VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9));"
        );
    }
    connect(&path)?.execute_batch(&format!("BEGIN; {sql} COMMIT"))?;
    Ok(path)
}

/// Returns the time of a whole start, and that of its `spawn`. Only `spawn` takes the write lock.
fn start(path: &Path, names: &[String]) -> Result<(f64, f64)> {
    let add = |watched: Watched, name: &String| watched.table(name);
    let (open, watched) = timed(|| Ok(names.iter().try_fold(Watched::open(path)?, add)?))?;
    let (spawn, _running) = timed(|| Ok(watched.spawn()?))?;
    Ok((open + spawn, spawn))
}

/// Returns the time of a start in the read-only mode, and that of the poll after one commit.
fn read_only(path: &Path, names: &[String]) -> Result<(f64, f64)> {
    let writer = connect(path)?;
    let add = |opened: ReadOnly, name: &String| opened.table(name);
    let (start, (hub, _driver)) =
        timed(|| Ok(names.iter().try_fold(ReadOnly::open(path)?, add)?.spawn()?))?;
    let mut watcher = hub.watch(table("t0"))?;
    let mut poll = f64::MAX;
    // The driver may read a file that was just written more than once.
    for _ in 0..TURNS {
        let before = cpu_of_other_threads()?;
        writer.execute("UPDATE t0 SET value = value + 1 WHERE id = 1", [])?;
        watcher.recv()?;
        poll = poll.min(cpu_of_other_threads()? - before);
    }
    Ok((start, poll))
}

/// Opens a connection, as each poll does, and reads all rows of these tables.
fn select(path: &Path, names: &[String]) -> Result<()> {
    let connection = Connection::open(path)?;
    connection.execute_batch("BEGIN")?;
    for name in names {
        let mut statement = connection.prepare(&format!("SELECT * FROM {name}"))?;
        let mut rows = statement.query([])?;
        while rows.next()?.is_some() {}
    }
    Ok(())
}

/// Returns the time that SQLite alone needs to create the tables and triggers of an installation.
fn copy_objects(installed: &Path, plain: &Path) -> Result<f64> {
    let select = "SELECT group_concat(sql, ';') FROM sqlite_master WHERE name GLOB 'kvwatch_*'";
    let sql: String = connect(installed)?.query_row(select, [], |row| row.get(0))?;
    let create = || Ok(connect(plain)?.execute_batch(&format!("BEGIN; {sql}; COMMIT"))?);
    Ok(timed(create)?.0)
}

/// Returns the milliseconds of CPU time that this thread spends on `work`, and its result.
fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<(f64, T)> {
    let own = Path::new("/proc/thread-self");
    let before = cpu_of(own)?;
    let result = work()?;
    Ok((cpu_of(own)? - before, result))
}

fn cpu_of_other_threads() -> Result<f64> {
    let own = fs::canonicalize("/proc/thread-self")?;
    let mut total = 0.0;
    for thread in fs::read_dir("/proc/self/task")? {
        let thread = thread?.path();
        if thread.file_name() != own.file_name() {
            total += cpu_of(&thread)?;
        }
    }
    Ok(total)
}

fn cpu_of(thread: &Path) -> Result<f64> {
    // Linux brings the figure up to date when a thread sleeps.
    thread::sleep(Duration::from_millis(1));
    let times = fs::read_to_string(thread.join("schedstat"))?;
    Ok(times.split(' ').next().unwrap_or_default().parse::<f64>()? / 1e6)
}
