//! What the change log costs: `cargo bench -p kvwatch-redb --bench cost -- [commits] [latency] [retention] [memory]`.
//!
//! Prints the commits a second of plain redb and of a watched database, synced to disk; the time from the end of
//! the sync to the event; what removing old transactions costs the writers; and, on Linux, the memory that one large
//! transaction takes. The files are in the target directory.

use std::error::Error;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use kvwatch::{Selector, WatchOptions};
use kvwatch_redb::{Options, Retention, WatchedDatabase};
use redb::backends::FileBackend;
use redb::{BackendError, Builder, Database, StorageBackend, TableDefinition};

type AnyError = Box<dyn Error + Send + Sync>;

const DATA: TableDefinition<u64, &[u8]> = TableDefinition::new("data");
const KEYS: u64 = 100_000;
const VALUE: [u8; 100] = [b'v'; 100];
/// The two databases take turns, so that both meet the same disk.
const TURN: Duration = Duration::from_millis(250);
const TURNS: u32 = 12;

fn main() -> Result<(), AnyError> {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let parts = ["commits", "latency", "retention", "memory"];
    let chosen: Vec<String> = std::env::args()
        .skip(1)
        .filter(|arg| arg != "--bench")
        .collect();
    if let Some(unknown) = chosen.iter().find(|arg| !parts.contains(&arg.as_str())) {
        return Err(format!("{unknown:?} is none of {parts:?}").into());
    }
    for (part, run) in parts.into_iter().zip([commits, latency, retention, memory]) {
        if chosen.is_empty() || chosen.iter().any(|arg| arg == part) {
            run(folder.path())?;
        }
    }
    Ok(())
}

/// The next keys of one writer, spread over the table.
struct Keys(u64);

impl Keys {
    fn next(&mut self) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33) % KEYS
    }
}

fn write_plain(database: &Database, keys: &mut Keys, rows: u32) -> Result<(), AnyError> {
    let write = database.begin_write()?;
    let mut data = write.open_table(DATA)?;
    for _ in 0..rows {
        data.insert(keys.next(), &VALUE[..])?;
    }
    drop(data);
    Ok(write.commit()?)
}

fn write_watched(database: &WatchedDatabase, keys: &mut Keys, rows: u32) -> Result<u64, AnyError> {
    let write = database.begin_write()?;
    let mut data = write.open_watched_table(DATA)?;
    for _ in 0..rows {
        data.insert(keys.next(), &VALUE[..])?;
    }
    drop(data);
    Ok(write.commit()?)
}

/// Repeats `write` for one turn. Returns how often, and how long it took.
fn take_turn(mut write: impl FnMut() -> Result<(), AnyError>) -> Result<(u32, Duration), AnyError> {
    let (start, mut commits) = (Instant::now(), 0);
    while start.elapsed() < TURN {
        write()?;
        commits += 1;
    }
    Ok((commits, start.elapsed()))
}

fn commits(folder: &Path) -> Result<(), AnyError> {
    println!(
        "| rows a commit | redb, commits/s | with the log | ratio |\n| --- | --- | --- | --- |"
    );
    for rows in [1, 10, 100, 1_000] {
        let plain = Database::create(folder.join(format!("plain-{rows}")))?;
        let watched = Database::create(folder.join(format!("watched-{rows}")))?;
        let (watched, hub) = WatchedDatabase::open(watched, Options::new())?;
        let mut watcher = hub.watch(Selector::all())?;
        let watching = thread::spawn(move || watcher.iter().count());
        let (mut plain_keys, mut watched_keys) = (Keys(1), Keys(1));
        write_plain(&plain, &mut plain_keys, KEYS as u32)?;
        write_watched(&watched, &mut watched_keys, KEYS as u32)?;
        let mut totals = [(0, Duration::ZERO); 2];
        for _ in 0..TURNS {
            let turns = [
                take_turn(|| write_plain(&plain, &mut plain_keys, rows))?,
                take_turn(|| write_watched(&watched, &mut watched_keys, rows).map(drop))?,
            ];
            for (total, turn) in totals.iter_mut().zip(turns) {
                total.0 += turn.0;
                total.1 += turn.1;
            }
        }
        let [plain, with_log] =
            totals.map(|(commits, time)| f64::from(commits) / time.as_secs_f64());
        println!(
            "| {rows} | {plain:.0} | {with_log:.0} | {:.2} |",
            with_log / plain
        );
        drop(watched);
        watching.join().expect("the watcher does not panic");
    }
    Ok(())
}

/// A file that notes when it was synced.
#[derive(Debug)]
struct TimedFile {
    file: FileBackend,
    synced: Arc<Mutex<Instant>>,
}

impl StorageBackend for TimedFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        self.file.set_len(length)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.file.sync_data()?;
        *self.synced.lock().expect("nobody panics") = Instant::now();
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.file.write(offset, data)
    }
}

fn latency(folder: &Path) -> Result<(), AnyError> {
    let path = folder.join("latency");
    let file = std::fs::File::create_new(&path)?;
    drop(file);
    let file = std::fs::File::options()
        .read(true)
        .write(true)
        .open(&path)?;
    let synced = Arc::new(Mutex::new(Instant::now()));
    let backend = TimedFile {
        file: FileBackend::new(file),
        synced: Arc::clone(&synced),
    };
    let database = Builder::new().create_with_backend(backend)?;
    let (database, hub) = WatchedDatabase::open(database, Options::new())?;
    let mut watcher = hub.watch(Selector::all())?;
    let (received, arrivals) = std::sync::mpsc::channel();
    thread::spawn(move || {
        while watcher.recv().is_ok() {
            _ = received.send(Instant::now());
        }
    });
    let mut keys = Keys(1);
    let mut latencies = Vec::new();
    for _ in 0..5_000 {
        write_watched(&database, &mut keys, 1)?;
        let arrived = arrivals.recv()?;
        latencies.push(arrived - *synced.lock().expect("nobody panics"));
    }
    latencies.sort_unstable();
    let [half, most] = [50, 99].map(|percent| latencies[latencies.len() * percent / 100]);
    println!("\nfrom the end of the sync to the event: p50 {half:?}, p99 {most:?}");
    Ok(())
}

/// A million changes, of which the log keeps 100,000.
fn retention(folder: &Path) -> Result<(), AnyError> {
    const CHANGES: u32 = 1_000_000;
    const ROWS: u32 = 20;
    println!("\n| changes | file, MiB | longest wait to write, ms | longest commit, ms |");
    println!("| --- | --- | --- | --- |");
    let path = folder.join("retention");
    let options = Options::new().retention(Retention::unlimited().events(100_000));
    let (database, _hub) = WatchedDatabase::open(Database::create(&path)?, options)?;
    let mut keys = Keys(1);
    let (mut wait, mut commit) = (Duration::ZERO, Duration::ZERO);
    for number in 1..=CHANGES / ROWS {
        let start = Instant::now();
        let write = database.begin_write()?;
        wait = wait.max(start.elapsed());
        let mut data = write.open_watched_table(DATA)?;
        for _ in 0..ROWS {
            data.insert(keys.next(), &VALUE[..])?;
        }
        drop(data);
        write.commit()?;
        commit = commit.max(start.elapsed());
        if number % (CHANGES / ROWS / 10) == 0 {
            let size = std::fs::metadata(&path)?.len() >> 20;
            let [longest_wait, longest] = [wait, commit].map(|time| time.as_secs_f64() * 1e3);
            println!(
                "| {} | {size} | {longest_wait:.1} | {longest:.1} |",
                number * ROWS
            );
            (wait, commit) = (Duration::ZERO, Duration::ZERO);
        }
    }
    Ok(())
}

/// Prints the resident memory now and at its peak since the last call.
fn print_memory(after: &str) -> Result<(), AnyError> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let mebibytes = |field: &str| -> Option<u64> {
        let line = status.lines().find_map(|line| line.strip_prefix(field))?;
        Some(line.split_whitespace().next()?.parse::<u64>().ok()? >> 10)
    };
    let (now, peak) = mebibytes("VmRSS:")
        .zip(mebibytes("VmHWM:"))
        .ok_or("no metrics")?;
    println!("| {after} | {now} | {peak} |");
    Ok(std::fs::write("/proc/self/clear_refs", "5")?)
}

/// One transaction of 1.1 million rows, and watchers that resume before it after a restart.
fn memory(folder: &Path) -> Result<(), AnyError> {
    if !cfg!(target_os = "linux") {
        return Ok(());
    }
    println!("| after | MiB resident | MiB at the peak |\n| --- | --- | --- |");
    let file = Builder::new()
        .set_cache_size(16 << 20)
        .create(folder.join("large.redb"))?;
    let (database, _) = WatchedDatabase::open(file, Options::new())?;
    let write = database.begin_write()?;
    let mut table = write.open_watched_table(DATA)?;
    for key in 0..1_100_000 {
        table.insert(key, &VALUE[..])?;
    }
    drop(table);
    print_memory("the inserts")?;
    database.hub().wait_for(write.commit()?, Duration::MAX)?;
    print_memory("the commit")?;

    let file = database.into_database().ok_or("it was not followed")?;
    let (_database, hub) = WatchedDatabase::open(file, Options::new())?;
    print_memory("a restart")?;
    let mut watchers = Vec::new();
    for count in 1..=3 {
        let mut watcher = hub.watch_with(Selector::all(), WatchOptions::new().start_revision(1))?;
        watcher.recv()?;
        watchers.push(watcher);
        print_memory(&format!("resuming watcher {count}"))?;
    }
    Ok(())
}
