//! A SQLite file in either journal mode: followed through its log, read-only, or keyed by owner.

use std::any::Any;
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use kvwatch::source::Source;
use kvwatch_rows::Rekey;
use kvwatch_sqlite::rusqlite::Connection;
use kvwatch_sqlite::{ReadOnly, Watched};
use tempfile::TempDir;

use super::table::{Commit, Row, create};
use super::{Proven, engine};
use crate::files;
use crate::options::pick;
use crate::runner::{PATIENCE, note};

const POLL: Duration = Duration::from_millis(20);

pub(crate) struct Sqlite<const HAS_LOG: bool> {
    _driver: Box<dyn Any>,
    writer: Connection,
    _directory: TempDir,
}

impl<const HAS_LOG: bool> Sqlite<HAS_LOG> {
    pub(super) fn with_bound(bound: Duration, rng: &mut Rng) -> (Self, Vec<Source>) {
        let directory = files::directory();
        let path = directory.path().join("app.db");
        let writer = Connection::open(&path).unwrap();
        writer.busy_timeout(*PATIENCE).unwrap();
        let journal = pick(rng, ["WAL", "DELETE"]);
        note(format_args!("the journal mode is {journal}"));
        writer
            .execute_batch(&format!("PRAGMA journal_mode = {journal}; {}", create("t")))
            .unwrap();
        let (source, driver): (_, Box<dyn Any>) = if HAS_LOG {
            let watched = Watched::open(&path).unwrap().table("t").unwrap();
            // The longest delay outlasts the pauses between writes.
            let delay = Duration::from_millis(pick(rng, [0, 50, 200]));
            let watched = watched.repair_delay(delay).poll_interval(POLL);
            let (_, driver) = watched.engine(engine()).stale_after(bound).spawn().unwrap();
            (driver.source(), Box::new(driver))
        } else {
            let opened = ReadOnly::open(&path).unwrap().table("t").unwrap();
            let (_, driver) = opened.engine(engine()).stale_after(bound).spawn().unwrap();
            (driver.source(), Box::new(driver))
        };
        (
            Self {
                _driver: driver,
                writer,
                _directory: directory,
            },
            vec![source],
        )
    }
}

impl<const HAS_LOG: bool> Proven for Sqlite<HAS_LOG> {
    fn follow(rng: &mut Rng) -> (Self, Vec<Source>) {
        Self::with_bound(Self::BOUND, rng)
    }

    fn commit(&mut self, commit: Commit) {
        let sql = format!("BEGIN IMMEDIATE; {}; COMMIT", commit.sql("t"));
        self.writer.execute_batch(&sql).unwrap();
    }
}

pub(crate) struct Keyed(Sqlite<true>);

impl Proven for Keyed {
    fn follow(rng: &mut Rng) -> (Self, Vec<Source>) {
        let (sqlite, mut sources) = Sqlite::follow(rng);
        let (mirror, driver) = sources[0].mirror(sources[0].keys()).unwrap();
        thread::spawn(|| driver.run());
        sources.push(Rekey::new().table("t", ["owner"]).spawn(mirror).unwrap());
        (Self(sqlite), sources)
    }

    fn commit(&mut self, commit: Commit) {
        self.0.commit(commit);
    }

    fn key(row: &Row) -> String {
        format!("{},{}", row.owner, row.id)
    }
}
