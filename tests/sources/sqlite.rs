//! A watched SQLite file, with commits through the driver and past it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures::StreamExt;
use futures::executor::block_on;
use kvwatch::mirror::{SnapshotReader, SnapshotRequest};
use kvwatch::source::Source;
use kvwatch::{Bookmark, Change, Hub, PrevValue, Revision, Selector};
use kvwatch_sqlite::rusqlite::{Connection, TransactionBehavior};
use kvwatch_sqlite::{Driver, Row, RowEvent, RowKey, Watched};
use kvwatch_tests::HANG;
use tempfile::TempDir;

use crate::files;
use crate::options::{Options, pick};
use crate::replica::{self, Receiver, Update};
use crate::runner::note;
use crate::store::{Feature, MAIN, SECOND, State, Store, entry, row_key, row_value};

pub(crate) const SCHEMA: &str = "CREATE TABLE t(k TEXT PRIMARY KEY, v TEXT NOT NULL)";
pub(crate) const POLL: Duration = Duration::from_millis(5);
/// Restores a backup into a database that is in use, as the shell's `.restore` does.
const RESTORE: &str =
    "import sqlite3, sys; sqlite3.connect(sys.argv[1]).backup(sqlite3.connect(sys.argv[2]))";

pub(crate) struct Sqlite {
    drivers: [Option<Driver>; 2],
    connection: Option<Connection>,
    directory: TempDir,
    journal: &'static str,
    /// Known only if the last commit went through a driver.
    revision: Option<Revision>,
    /// Whether the second process has lost its history to a restore, and so commits no more.
    is_second_reset: bool,
    rng: Rng,
}

impl Sqlite {
    fn path(&self) -> PathBuf {
        self.directory.path().join("app.db")
    }

    fn connect(&mut self) {
        let connection = Connection::open(self.path()).unwrap();
        connection.busy_timeout(HANG).unwrap();
        connection
            .pragma_update(None, "journal_mode", self.journal)
            .unwrap();
        (self.connection, self.revision) = (Some(connection), None);
    }

    fn connection(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("it is open")
    }

    fn driver(&self, process: usize) -> &Driver {
        self.drivers[process].as_ref().expect("it runs")
    }
}

pub(crate) fn execute(connection: &Connection, changes: &[Change]) {
    for change in changes {
        let key = row_key(change);
        let changed = match (row_value(change), change.prev_value()) {
            (None, _) => connection.execute("DELETE FROM t WHERE k = ?1", [key]),
            (Some(value), PrevValue::Absent) => {
                connection.execute("INSERT INTO t VALUES(?1, ?2)", [key, value])
            }
            (Some(value), _) => {
                connection.execute("UPDATE t SET v = ?2 WHERE k = ?1", [key, value])
            }
        };
        assert_eq!(changed.unwrap(), 1);
    }
}

fn update(event: RowEvent<serde_json::Value>) -> Update {
    let row = |key: RowKey, row: serde_json::Value| {
        (key.to_bytes(), row["v"].as_str().unwrap().to_owned().into())
    };
    match event {
        RowEvent::State(rows) => {
            Update::Content(rows.into_iter().map(|it| row(it.0, it.1)).collect())
        }
        RowEvent::Put(key, value) => {
            let (key, value) = row(key, value);
            Update::Change(Change::put(key, value))
        }
        RowEvent::Delete(key) => Update::Change(Change::delete(key.to_bytes())),
        other => panic!("{other:?}"),
    }
}

impl Store for Sqlite {
    const FEATURES: &[Feature] = &[
        Feature::Kill,
        Feature::Backups,
        Feature::LiveBackup,
        Feature::PartialMirrors,
        Feature::LiveRestore,
        Feature::SecondFollower,
        Feature::OtherWriters,
        Feature::Retention,
        Feature::Lineage,
        Feature::Sequences,
    ];

    fn create(mut rng: Rng) -> Self {
        let journal = pick(&mut rng, ["WAL", "WAL", "DELETE"]);
        note(format_args!("journal_mode {journal}"));
        let mut sqlite = Self {
            drivers: [None, None],
            connection: None,
            directory: files::directory(),
            journal,
            revision: None,
            is_second_reset: false,
            rng,
        };
        sqlite.connect();
        sqlite.connection().execute_batch(SCHEMA).unwrap();
        sqlite
    }

    fn start(&mut self, process: usize, options: &Options, _: &[Bookmark]) -> Hub {
        self.is_second_reset &= process == MAIN;
        let watched = Watched::open(self.path()).unwrap().table("t").unwrap();
        let watched = watched
            .retention(options.retention)
            .engine(options.engine());
        let (hub, driver) = watched.poll_interval(POLL).spawn().unwrap();
        self.drivers[process] = Some(driver);
        hub
    }

    fn stop(&mut self, process: usize) {
        let driver = self.drivers[process].take().expect("it runs");
        if self.rng.bool() {
            driver.shutdown(HANG).unwrap();
        }
    }

    fn commit(&mut self, changes: &[Change], _: bool) {
        // Two of the four choices stand for another program.
        let through = self.rng.usize(..4);
        let connection = self.connection.as_mut().expect("it is open");
        if let Some(Some(driver)) = self.drivers.get(through)
            && !(through == SECOND && self.is_second_reset)
        {
            note(format_args!("  through driver {through}"));
            let transaction = driver.begin(connection).unwrap();
            execute(&transaction, changes);
            self.revision = Some(transaction.commit().unwrap());
            return;
        }
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate);
        let transaction = transaction.unwrap();
        execute(&transaction, changes);
        transaction.commit().unwrap();
        self.revision = None;
    }

    fn fail(&mut self) {
        let driver = self.drivers[MAIN].as_ref().expect("it runs");
        let transaction = driver
            .begin(self.connection.as_mut().expect("it is open"))
            .unwrap();
        let insert = "INSERT INTO t VALUES('aborted', 'v')";
        match self.rng.u8(..3) {
            0 => return transaction.execute_batch(insert).unwrap(),
            1 => {
                let undone = format!("SAVEPOINT s; {insert}; ROLLBACK TO s");
                transaction.execute_batch(&undone).unwrap();
            }
            _ => {
                let violation = format!("{insert}, ('second', NULL)");
                transaction.execute_batch(&violation).unwrap_err();
            }
        }
        transaction.commit().unwrap();
    }

    /// A read ends a revision, so each commit has one of its own.
    fn revision(&mut self) -> Revision {
        let revision = self.revision.unwrap_or_else(|| {
            let request = SnapshotRequest::new(Selector::exact("none/"), 0);
            let snapshot = block_on(self.driver(MAIN).reader().read(request));
            snapshot.unwrap().revision()
        });
        *self.revision.insert(revision)
    }

    fn read_all(&mut self) -> State {
        let mut select = self.connection().prepare("SELECT k, v FROM t").unwrap();
        let rows = select.query_map([], |row| {
            Ok(entry(&row.get::<_, String>(0)?, &row.get::<_, String>(1)?))
        });
        rows.unwrap().map(Result::unwrap).collect()
    }

    fn source(&self, process: usize) -> Source {
        self.driver(process).source()
    }

    fn typed(&mut self, process: usize, _: Option<Bookmark>) -> Option<Box<dyn Receiver>> {
        let rows = self.driver(process).rows("t").unwrap();
        let updates = StreamExt::map(rows, |event| event.map_or_else(Update::error, update));
        Some(replica::from_stream(updates))
    }

    fn kill(&mut self) {
        let image = files::crash_image(self.directory.path());
        (self.drivers, self.connection) = Default::default();
        self.directory = image;
        self.connect();
    }

    fn back_up(&mut self) {
        let backup = self.path().with_extension("backup");
        _ = fs::remove_file(&backup);
        let vacuum = self
            .connection()
            .execute("VACUUM INTO ?1", [backup.to_str()]);
        vacuum.unwrap();
    }

    fn restore(&mut self) {
        let (backup, path) = (self.path().with_extension("backup"), self.path());
        (self.revision, self.is_second_reset) = (None, true);
        if self.drivers[SECOND].is_some() {
            let python = Command::new("python3")
                .args(["-c", RESTORE])
                .args([backup, path])
                .status();
            return assert!(python.expect("this test needs python3").success());
        }
        self.connection = None;
        for ending in ["db-wal", "db-shm"] {
            _ = fs::remove_file(self.path().with_extension(ending));
        }
        fs::copy(backup, path).unwrap();
        self.connect();
    }

    fn decode(value: &Bytes) -> Bytes {
        Row::parse(value)
            .unwrap()
            .get::<String>("v")
            .unwrap()
            .into()
    }

    /// SQLite does not tell whether an insert has replaced a row.
    fn keeps_prev_value(_: &Options, change: &Change) -> bool {
        *change.prev_value() != PrevValue::Absent
    }
}
