//! A SQLite file, followed through its log or read-only.

use std::any::Any;
use std::fs;
use std::path::PathBuf;

use bytes::Bytes;
use fastrand::Rng;
use kvwatch::Change;
use kvwatch::source::Source;
use kvwatch_sqlite::rusqlite::Connection;
use kvwatch_sqlite::{ReadOnly, Watched};
use kvwatch_tests::HANG;
use tempfile::TempDir;

use super::{Followed, Outage};
use crate::files;
use crate::sqlite::{POLL, SCHEMA, execute};
use crate::store::Store as _;

pub(crate) struct Sqlite<const HAS_LOG: bool> {
    _driver: Box<dyn Any>,
    /// Holds the lock of an outage.
    locker: Option<Connection>,
    path: PathBuf,
    _directory: TempDir,
}

impl<const HAS_LOG: bool> Sqlite<HAS_LOG> {
    fn connect(&self) -> Connection {
        let connection = Connection::open(&self.path).unwrap();
        connection.busy_timeout(HANG).unwrap();
        connection
    }
}

impl<const HAS_LOG: bool> Followed for Sqlite<HAS_LOG> {
    const OUTAGES: &[Outage] = &[Outage::FailingReads, Outage::NoDescriptors];
    const IS_REMOTE: bool = false;

    fn follow(_: Rng) -> (Self, Source) {
        let directory = files::directory();
        let path = directory.path().join("app.db");
        let application = Connection::open(&path).unwrap();
        application.execute_batch(SCHEMA).unwrap();
        let (source, driver): (_, Box<dyn Any>) = if HAS_LOG {
            let watched = Watched::open(&path).unwrap().table("t").unwrap();
            let (_, driver) = watched.poll_interval(POLL).spawn().unwrap();
            (driver.source(), Box::new(driver))
        } else {
            let watched = ReadOnly::open(&path).unwrap().table("t").unwrap();
            let (_, driver) = watched.poll_interval(POLL).spawn().unwrap();
            (driver.source(), Box::new(driver))
        };
        let sqlite = Self {
            _driver: driver,
            locker: None,
            path,
            _directory: directory,
        };
        (sqlite, source)
    }

    fn write(&mut self, changes: &[Change]) {
        let connection = self.connect();
        connection.execute_batch("BEGIN IMMEDIATE").unwrap();
        execute(&connection, changes);
        connection.execute_batch("COMMIT").unwrap();
    }

    fn begin(&mut self, outage: Outage) {
        if outage == Outage::FailingReads {
            let locker = self.locker.insert(self.connect());
            locker.execute_batch("BEGIN EXCLUSIVE").unwrap();
        }
    }

    fn end(&mut self, _: Outage) {
        self.locker = None;
    }

    fn save(&mut self) {
        let backup = self.path.with_extension("backup");
        let vacuum = self.connect().execute("VACUUM INTO ?1", [backup.to_str()]);
        vacuum.unwrap();
    }

    fn replace(&mut self) {
        fs::rename(self.path.with_extension("backup"), &self.path).unwrap();
    }

    fn unwrap(value: &Bytes) -> Bytes {
        crate::sqlite::Sqlite::decode(value)
    }
}
