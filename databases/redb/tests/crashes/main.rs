//! Programs that are killed, and disks that lose power: every committed change arrives in commit order, none is
//! missing, and each takes effect exactly once.
//!
//! `KVWATCH_CRASHES=100 cargo test -p kvwatch-redb --test crashes` crashes that often.

mod disk;
mod workload;

use std::io::{BufRead, BufReader, Write, stdout};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::time::Duration;
use std::{env, ops::Bound, process, thread};

use kvwatch::{Bookmark, EndReason, RecvError, Selector, WatchError, WatchOptions};
use kvwatch_redb::{CommitError, Options, Retention, WatchedDatabase};
use parking_lot::Mutex;
use redb::backends::FileBackend;
use redb::{BackendError, Builder, ConcurrencyMode, StorageBackend};

use self::disk::Disk;
use self::workload::{WRITERS, check, consume, decode, effects, subscribe, write};

const TIMEOUT: Duration = Duration::from_secs(60);
/// For the program that is killed: its file, and after how many syncs it kills itself.
const FILE: &str = "KVWATCH_CRASH_FILE";
const SYNCS: &str = "KVWATCH_CRASH_SYNCS";
/// In place of a number of syncs: other processes have the file open too.
const SHARED: i64 = -1;

fn crashes(default: u32) -> u32 {
    env::var("KVWATCH_CRASHES").map_or(default, |crashes| crashes.parse().unwrap())
}

fn open(backend: impl StorageBackend) -> (WatchedDatabase, kvwatch::Hub) {
    open_with(backend, Retention::unlimited())
}

fn open_with(
    backend: impl StorageBackend,
    retention: Retention,
) -> (WatchedDatabase, kvwatch::Hub) {
    let database = Builder::new().create_with_backend(backend).unwrap();
    let options = Options::new().retention(retention);
    WatchedDatabase::open(database, options).unwrap()
}

fn open_shared(path: &Path) -> (WatchedDatabase, kvwatch::Hub) {
    let mut builder = Builder::new();
    builder.set_concurrency_mode(ConcurrencyMode::MultiWriter);
    let options = Options::new()
        .retention(Retention::unlimited())
        .shared(Duration::from_millis(1));
    WatchedDatabase::open(builder.create(path).unwrap(), options).unwrap()
}

fn open_file(path: &Path) -> FileBackend {
    let mut options = std::fs::File::options();
    let file = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path);
    FileBackend::new(file.unwrap())
}

/// A file whose program dies right after a sync, which is after a commit and before its publish.
#[derive(Debug)]
struct DiesAfterSync {
    file: FileBackend,
    syncs: AtomicI64,
}

impl StorageBackend for DiesAfterSync {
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
        if self.syncs.fetch_sub(1, SeqCst) == 1 {
            process::abort();
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.file.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }
}

/// The program that is killed. It prints each commit once it knows of it.
#[test]
#[ignore = "the test of killed programs runs it"]
fn program() {
    let Some(path) = env::var_os(FILE) else {
        return;
    };
    let path = Path::new(&path);
    let syncs = env::var(SYNCS).unwrap().parse().unwrap();
    let (database, hub) = if syncs == SHARED {
        open_shared(path)
    } else {
        let file = open_file(path);
        let syncs = AtomicI64::new(syncs);
        open(DiesAfterSync { file, syncs })
    };
    let mut consumer = subscribe(&database, &hub);
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let database = &database;
            scope.spawn(move || {
                loop {
                    let (revision, count) = write(database, writer);
                    // One write for the line, so that a kill does not split it.
                    let line = format!("\ncommitted {revision} {writer} {count} .\n");
                    if stdout().write_all(line.as_bytes()).is_err() {
                        process::exit(1); // The test has ended.
                    }
                }
            });
        }
        while consume(&database, &mut consumer) {}
    });
}

/// Runs the program until it has printed so many commits, or dies by itself. Returns what it printed.
fn run_and_kill(path: &Path, commits: usize, syncs: i64) -> Vec<(u64, u32, u64)> {
    let mut program = Command::new(env::current_exe().unwrap());
    program.args(["--exact", "program", "--ignored", "--nocapture"]);
    program.env(FILE, path).env(SYNCS, syncs.to_string());
    program.stdout(Stdio::piped()).stderr(Stdio::null());
    let mut program = program.spawn().unwrap();
    let mut committed = Vec::new();
    for line in BufReader::new(program.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        let words: Vec<&str> = line.split(' ').collect();
        if let ["committed", revision, writer, count, "."] = words[..] {
            committed.push((
                revision.parse().unwrap(),
                writer.parse().unwrap(),
                count.parse().unwrap(),
            ));
        }
        if committed.len() == commits {
            program.kill().unwrap();
        }
    }
    let status = program.wait().unwrap();
    assert_eq!(
        status.code(),
        None,
        "it was not killed, but ended by itself"
    );
    committed
}

#[test]
fn killed_programs_lose_no_change_and_repeat_none() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("crash.redb");
    let mut rng = fastrand::Rng::new();
    println!("seed {}", rng.get_seed());
    let (mut events, mut position) = (Vec::new(), None::<Bookmark>);
    for round in 0..crashes(6) {
        // Every other program dies between a commit and its publish.
        let committed = if round % 2 == 0 {
            run_and_kill(&path, rng.usize(1..200), i64::MAX)
        } else {
            run_and_kill(&path, usize::MAX, rng.i64(3..200))
        };
        let (database, hub) = open(open_file(&path));
        let options = match position {
            Some(position) => WatchOptions::new().after(position),
            None => WatchOptions::new().start_revision(1),
        };
        let mut watcher = hub.watch_with(Selector::all(), options).unwrap();
        let last = hub.bookmark();
        while watcher.bookmark().revision < last.revision {
            events.push(decode(watcher.recv_timeout(TIMEOUT).unwrap().as_ref()));
        }
        position = Some(watcher.bookmark());
        for commit in committed {
            assert_eq!(
                events.get(commit.0 as usize - 1),
                Some(&commit),
                "round {round}"
            );
        }
        check(&database, &events);
    }
    println!("{} transactions", events.len());

    let (database, hub) = open(open_file(&path));
    let mut consumer = subscribe(&database, &hub);
    while effects(&database) < events.len() as u64 {
        assert!(consume(&database, &mut consumer));
    }
    check(&database, &events);
}

/// Another process has the database open all the time, and goes on.
#[cfg(target_os = "linux")]
#[test]
fn survivor_gets_what_killed_processes_have_committed() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("shared.redb");
    let mut rng = fastrand::Rng::new();
    println!("seed {}", rng.get_seed());
    let (database, hub) = open_shared(&path);
    let mut watcher = hub.watch(Selector::all()).unwrap();
    let mut events = Vec::new();
    for _ in 0..crashes(4) {
        let committed = run_and_kill(&path, rng.usize(1..100), SHARED);
        let (last, _) = write(&database, 0);
        while events.len() < last as usize {
            events.push(decode(watcher.recv_timeout(TIMEOUT).unwrap().as_ref()));
        }
        for commit in committed {
            assert_eq!(events.get(commit.0 as usize - 1), Some(&commit));
        }
        check(&database, &events);
    }
}

/// The power fails at any access to the disk, which keeps any part of what was not synced.
#[test]
fn power_failures_undo_nothing_that_was_published() {
    let disk = Disk::default();
    // The accesses before each revision was delivered, or known to its writer.
    let known = Mutex::new(Vec::new());
    let (database, hub) = open(disk.clone());
    let first_commit = disk.accesses();
    let mut watcher = hub.watch(Selector::all()).unwrap();
    let mut consumer = subscribe(&database, &hub);
    const COMMITS: u64 = 30;
    let total = u64::from(WRITERS) * COMMITS;
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (database, known, disk) = (&database, &known, &disk);
            scope.spawn(move || {
                for _ in 0..COMMITS {
                    let (revision, _) = write(database, writer);
                    known.lock().push((disk.accesses(), revision));
                }
            });
        }
        scope.spawn(|| {
            for _ in 0..total {
                let revision = watcher.recv_timeout(TIMEOUT).unwrap().revision();
                known.lock().push((disk.accesses(), revision));
            }
        });
        while effects(&database) < total {
            assert!(consume(&database, &mut consumer));
        }
    });
    let known = known.into_inner();
    let epoch = hub.epoch();
    drop((database, consumer));

    let mut rng = fastrand::Rng::new();
    println!("seed {}", rng.get_seed());
    for _ in 0..crashes(40) {
        let at = rng.usize(first_commit..=disk.accesses());
        let (database, hub) = open(disk.after_power_failure(at, &mut rng));
        let last = hub.bookmark().revision;
        let known = known.iter().filter(|(accesses, _)| *accesses <= at);
        let known = known.map(|(_, revision)| *revision).max().unwrap_or(0);
        assert!(
            known <= last,
            "revision {known} was known, and the disk has {last}"
        );

        // A consumer that knew of it goes on there, without a gap.
        let after = |revision| WatchOptions::new().after(Bookmark { epoch, revision });
        drop(hub.watch_with(Selector::all(), after(known)).unwrap());
        let mut watcher = hub.watch_with(Selector::all(), after(0)).unwrap();
        let events = (0..last).map(|_| decode(watcher.recv_timeout(TIMEOUT).unwrap().as_ref()));
        check(&database, &events.collect::<Vec<_>>());
        let mut consumer = subscribe(&database, &hub);
        while effects(&database) < last {
            assert!(consume(&database, &mut consumer));
        }
    }
}

/// Removing old transactions does not wait for the disk.
#[test]
fn power_failures_leave_no_gap_in_a_log_that_is_shortened() {
    let disk = Disk::default();
    let retention = Retention::unlimited().events(20);
    let (database, _hub) = open_with(disk.clone(), retention);
    let first_commit = disk.accesses();
    let mut known = Vec::new();
    for _ in 0..100 {
        let (revision, _) = write(&database, 0);
        known.push((disk.accesses(), revision));
        if revision % 7 == 0 {
            database.remove_old().unwrap();
        }
    }
    drop(database);

    let mut rng = fastrand::Rng::new();
    println!("seed {}", rng.get_seed());
    for _ in 0..crashes(40) {
        let at = rng.usize(first_commit..=disk.accesses());
        // From now on, nothing is removed.
        let (database, hub) = open(disk.after_power_failure(at, &mut rng));
        let last = hub.bookmark().revision;
        let known = known.iter().rfind(|(accesses, _)| *accesses <= at);
        assert!(known.is_none_or(|(_, revision)| *revision <= last));
        let from = |revision| WatchOptions::new().start_revision(revision);
        let oldest = match hub.watch_with(Selector::all(), from(1)) {
            Err(WatchError::Compacted { oldest, .. }) => oldest,
            watched => watched.map(|_| 1).unwrap(),
        };
        let mut watcher = hub.watch_with(Selector::all(), from(oldest)).unwrap();
        for revision in oldest..=last {
            let event = watcher.recv_timeout(TIMEOUT).unwrap();
            assert_eq!(decode(event.as_ref()), (revision, 0, revision));
        }
        assert_eq!(write(&database, 0), (last + 1, last + 1));
    }
}

#[test]
fn full_disk_publishes_nothing() {
    let disk = Disk::default();
    let (database, hub) = open(disk.clone());
    write(&database, 0);
    let mut watcher = hub.watch(Selector::all()).unwrap();
    disk.fill();
    let refused = database.begin_write().unwrap();
    refused
        .open_watched_table(workload::COUNTS)
        .unwrap()
        .insert(0, 2)
        .unwrap();
    let Err(CommitError::Database(_)) = refused.commit() else {
        panic!()
    };
    assert!(watcher.try_recv().is_err());
    drop(database);
    let end = watcher.recv().unwrap_err();
    assert_eq!(end, RecvError::Closed(EndReason::Unpublished));

    // There is room again.
    let disk = disk.after_power_failure(disk.accesses(), &mut fastrand::Rng::new());
    let (database, _hub) = open(disk);
    assert_eq!(write(&database, 0), (2, 2));
}
