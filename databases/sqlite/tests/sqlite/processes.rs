//! Several processes that write, and several that follow.
//!
//! `KVWATCH_SQLITE_ROUNDS` raises the number of rounds.

#[cfg(unix)]
mod readers;

use std::env;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command};

use kvwatch::{Bookmark, WatchOptions};

use super::*;

/// What the child process of a test does.
const ROLE: &str = "KVWATCH_SQLITE_ROLE";
const COMMITS: i64 = 150;
const KILLS: usize = 8;

/// The rows of `commits` have the numbers of the commits: SQLite has one writer at a time.
const SCHEMA: &str = "
    CREATE TABLE commits(number INTEGER PRIMARY KEY AUTOINCREMENT, writer INT, n INT);
    CREATE TABLE parts(writer INT, n INT, part INT, PRIMARY KEY(writer, n, part)) WITHOUT ROWID;
";

/// A process that is killed at the latest when the test ends.
struct Process(Child);

impl Process {
    fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    fn python(path: &Path, writer: i64) -> Self {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/sqlite/writer.py");
        let mut python = Command::new("python3");
        Self::spawn(
            python
                .arg(script)
                .arg(path)
                .args([writer, COMMITS].map(|it| it.to_string())),
        )
    }

    /// This program again, in another role.
    fn test(role: &str, path: &Path) -> Self {
        let mut test = Command::new(env::current_exe().unwrap());
        let test = test.args(["--exact", "processes::other_process", "--nocapture"]);
        Self::spawn(test.env(ROLE, role).env("KVWATCH_SQLITE_PATH", path))
    }

    fn finish(mut self) {
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

/// The tests start this in processes of its own. As a test, it does nothing.
#[test]
fn other_process() {
    let Ok(role) = env::var(ROLE) else { return };
    let path = env::var("KVWATCH_SQLITE_PATH").unwrap();
    match &*role {
        "write" => {
            let mut connection = Connection::open(path).unwrap();
            connection.busy_timeout(HANG).unwrap();
            for n in 1..=COMMITS {
                let transaction =
                    connection.transaction_with_behavior(rusqlite::TransactionBehavior::Immediate);
                let transaction = transaction.unwrap();
                write(&transaction, 1, n);
                transaction.commit().unwrap();
            }
        }
        "follow" => {
            let (hub, _driver) = loop {
                match Watched::open(&path).and_then(Watched::spawn) {
                    // SQLite's lock is not fair, so four writers can outlast the timeout of a start.
                    Err(kvwatch_sqlite::Error::Sqlite { source, .. })
                        if source.to_string().contains("database is locked") => {}
                    started => break started.unwrap(),
                }
            };
            let output = Path::new(&path).with_extension("log");
            follow(&hub, &output, || false);
        }
        #[cfg(unix)]
        role if role.starts_with("readers::") => readers::play(role, &path),
        role => panic!("no role is called {role}"),
    }
}

fn write(connection: &Connection, writer: i64, n: i64) {
    let insert = "INSERT INTO commits(writer, n) VALUES(?1, ?2)";
    connection.execute(insert, [writer, n]).unwrap();
    for part in 0..=n % 4 {
        connection
            .execute("INSERT INTO parts VALUES(?1, ?2, ?3)", [writer, n, part])
            .unwrap();
    }
}

/// Writes each revision that it receives as a line. It goes on after the last whole line.
fn follow(hub: &Hub, output: &Path, is_done: impl Fn() -> bool) {
    let mut text = fs::read_to_string(output).unwrap_or_default();
    text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
    let last: Option<Bookmark> = text
        .lines()
        .last()
        .map(|line| line.split('\t').next().unwrap().parse().unwrap());
    fs::write(output, &text).unwrap();
    let mut file = File::options().append(true).open(output).unwrap();
    let options = match last {
        Some(last) => WatchOptions::new().after(last),
        None => WatchOptions::new().start_revision(1),
    };
    let mut watcher = hub.watch_with(Selector::all(), options).unwrap();
    loop {
        match watcher.recv_batch_timeout(Duration::from_millis(20)) {
            Ok(batch) => {
                let mut lines = String::new();
                for transaction in batch.transactions() {
                    let keys: Vec<_> = transaction
                        .iter()
                        .map(|event| event.key().to_string())
                        .collect();
                    let bookmark = Bookmark {
                        epoch: hub.epoch(),
                        revision: transaction.revision(),
                    };
                    lines += &format!("{bookmark}\t{}\n", keys.join(" "));
                }
                file.write_all(lines.as_bytes()).unwrap();
            }
            Err(RecvTimeoutError::Timeout) if is_done() => return,
            Err(RecvTimeoutError::Timeout) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// How many commits of this writer there are.
fn written(database: &Database, writer: i64) -> i64 {
    let sql = "SELECT count(*) FROM commits WHERE writer = ?1";
    let connection = database.connect();
    connection
        .query_row(sql, [writer], |row| row.get(0))
        .unwrap()
}

/// Four processes write, of which two are in Python and one is killed again and again. Two processes follow, of
/// which one is killed too.
fn round(journal: &str) {
    let database = Database::new(SCHEMA);
    let mut connection = database.connect();
    connection
        .execute_batch(&format!("PRAGMA journal_mode = {journal}"))
        .unwrap();
    let (hub, driver) = database.watch(&["commits", "parts"]);
    let own = database.path.with_extension("own");
    let (done, is_done) = std::sync::mpsc::channel::<u64>();
    let following = thread::spawn({
        let own = own.clone();
        move || {
            let last = std::cell::Cell::new(None);
            follow(&hub, &own, || {
                last.set(last.get().or(is_done.try_recv().ok()));
                last.get().is_some_and(|last| hub.dispatched() >= last)
            });
        }
    });
    let mut follower = Process::test("follow", &database.path);
    let steady = [
        Process::python(&database.path, 2),
        Process::test("write", &database.path),
    ];
    thread::scope(|scope| {
        scope.spawn(|| {
            for n in 1..=COMMITS {
                let transaction = driver.begin(&mut connection).unwrap();
                write(&transaction, 0, n);
                transaction.commit().unwrap();
            }
        });
        for kill in 0..KILLS {
            let killed = Process::python(&database.path, 3);
            let wanted = (kill as i64 + 1) * COMMITS / (2 * KILLS as i64);
            eventually("the writer writes", || written(&database, 3) >= wanted);
            thread::sleep(Duration::from_micros(fastrand::u64(..2_000)));
            drop(killed);
            if kill % 4 == 3 {
                follower = Process::test("follow", &database.path);
            }
        }
        Process::python(&database.path, 3).finish();
    });
    steady.into_iter().for_each(Process::finish);
    let last = driver.begin(&mut connection).unwrap().commit().unwrap();
    done.send(last).unwrap();
    following.join().unwrap();
    let own = fs::read_to_string(own).unwrap();
    let other = database.path.with_extension("log");
    eventually("the other follower is as far", || {
        fs::read_to_string(&other).is_ok_and(|it| it.len() >= own.len())
    });
    assert_eq!(fs::read_to_string(other).unwrap(), own);
    drop(follower);
    assert_eq!(check(&connection, &own), 4 * COMMITS);
}

/// Every commit is there once, whole, and in order. Returns their number.
fn check(connection: &Connection, received: &str) -> i64 {
    let mut statement = connection
        .prepare("SELECT writer, n FROM commits ORDER BY number")
        .unwrap();
    let commits = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)));
    let commits: Vec<(i64, i64)> = commits.unwrap().map(Result::unwrap).collect();
    let mut expected = commits.iter().zip(1..).map(|((writer, n), number)| {
        let parts = (0..=n % 4).map(|part| format!("parts/{writer},{n},{part}"));
        let keys = [format!("commits/{number}")].into_iter().chain(parts);
        keys.collect::<Vec<_>>().join(" ")
    });
    let mut revisions = 0;
    for line in received.lines() {
        let keys = line.split('\t').nth(1).unwrap();
        let mut found = String::new();
        while found.len() < keys.len() {
            let space = if found.is_empty() { "" } else { " " };
            found += &format!("{space}{}", expected.next().expect("no commit comes twice"));
        }
        assert_eq!(found, keys, "a revision is not whole transactions in order");
        revisions += 1;
    }
    assert_eq!(expected.next(), None, "commits are missing");
    println!("{} commits in {revisions} revisions", commits.len());
    commits.len() as i64
}

fn rounds() -> usize {
    env::var("KVWATCH_SQLITE_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap())
}

/// Nobody else knows where the last revisions of a killed follower have ended.
#[test]
fn killed_follower_misses_and_repeats_nothing() {
    for _ in 0..rounds() {
        let database = Database::new(SCHEMA);
        drop(database.watch(&["commits", "parts"]));
        let output = database.path.with_extension("log");
        let received = || fs::read_to_string(&output).unwrap_or_default();
        let is_done = std::sync::atomic::AtomicBool::new(false);
        thread::scope(|scope| {
            let writing = scope.spawn(|| {
                let mut connection = database.connect();
                let is_next = |_: &i64| !is_done.load(std::sync::atomic::Ordering::Relaxed);
                for n in (1..).take_while(is_next) {
                    let transaction = connection.transaction().unwrap();
                    write(&transaction, 1, n);
                    transaction.commit().unwrap();
                }
            });
            for _ in 0..KILLS {
                let before = received().len();
                let killed = Process::test("follow", &database.path);
                eventually("the follower receives", || {
                    assert!(!writing.is_finished());
                    received().len() > before + 200
                });
                thread::sleep(Duration::from_micros(fastrand::u64(..2_000)));
                drop(killed);
            }
            is_done.store(true, std::sync::atomic::Ordering::Relaxed);
        });
        let connection = database.connect();
        let sql = "SELECT max(seq) FROM kvwatch_log";
        let last: i64 = connection.query_row(sql, [], |row| row.get(0)).unwrap();
        let _follower = Process::test("follow", &database.path);
        eventually("the follower is done", || {
            received().contains(&format!("-{last}\t"))
        });
        check(&connection, &received());
    }
}

#[test]
fn every_commit_arrives_once_in_order_with_a_wal() {
    (0..rounds()).for_each(|_| round("WAL"));
}

#[test]
fn every_commit_arrives_once_in_order_with_a_rollback_journal() {
    (0..rounds()).for_each(|_| round("DELETE"));
}
