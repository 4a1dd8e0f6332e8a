//! A real PostgreSQL behind a link that fails, followed through a slot or by polling.

use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use kvwatch::Change;
use kvwatch::source::Source;
use kvwatch_postgres::{Driver, Watched};
use kvwatch_tests::eventually;
use kvwatch_tests::link::Link;
use tokio::runtime::Runtime;

use self::cluster::{Backup, Cluster};
use super::http::{break_link, mend_link};
use super::{Followed, Outage};
use crate::http::runtime;
use crate::runner::count;
use crate::sqlite::{SCHEMA, Sqlite};
use crate::store::{Store as _, row_key, row_value};

#[path = "../../../databases/postgres/tests/cluster.rs"]
pub(crate) mod cluster;

pub(crate) struct Postgres<const HAS_SLOT: bool> {
    _driver: Driver,
    link: Link,
    runtime: Runtime,
    cluster: Cluster,
    saved: Option<Saved>,
    rng: Rng,
}

enum Saved {
    Backup(Backup),
    /// A standby that lacks the later commits.
    Promoted(Cluster),
}

fn address(cluster: &Cluster) -> String {
    format!("127.0.0.1:{}", cluster.port())
}

impl<const HAS_SLOT: bool> Followed for Postgres<HAS_SLOT> {
    const OUTAGES: &[Outage] = Outage::ALL;
    const IS_REMOTE: bool = true;
    const RESYNCS: bool = true;

    fn follow(rng: Rng) -> (Self, Source) {
        let (cluster, runtime) = (Cluster::new(""), runtime());
        cluster.sql(SCHEMA);
        let watched = |address: &str| {
            let url = format!("postgres://postgres@{address}/postgres?connect_timeout=2");
            Watched::open(&url).unwrap().table("t").unwrap()
        };
        if HAS_SLOT {
            watched(&address(&cluster)).install().unwrap();
        }
        let link = runtime.block_on(Link::to(&address(&cluster)));
        let mut driver = None;
        eventually("the source starts within its short timeout", || {
            let mut watched = watched(link.address());
            if !HAS_SLOT {
                watched = watched.or_poll(Duration::from_millis(20));
            }
            driver = watched.timeout(Duration::from_secs(2)).spawn().ok();
            driver.is_some()
        });
        let (_, driver) = driver.unwrap();
        let source = driver.source();
        let postgres = Self {
            _driver: driver,
            link,
            runtime,
            cluster,
            saved: None,
            rng,
        };
        (postgres, source)
    }

    fn write(&mut self, changes: &[Change]) {
        let statement = |change| match (row_key(change), row_value(change)) {
            (key, None) => format!("DELETE FROM t WHERE k = '{key}';"),
            (key, Some(value)) => format!(
                "INSERT INTO t VALUES('{key}', '{value}') ON CONFLICT(k) DO UPDATE SET v = excluded.v;"
            ),
        };
        let statements = String::from_iter(changes.iter().map(statement));
        self.cluster.sql(&format!("BEGIN; {statements} COMMIT"));
    }

    fn begin(&mut self, outage: Outage) {
        (self.runtime).block_on(break_link(&mut self.link, outage, &mut self.rng));
        if outage == Outage::FailingReads {
            self.cluster.kill();
            self.cluster.start();
        }
    }

    fn end(&mut self, _: Outage) {
        self.runtime.block_on(mend_link(&mut self.link));
    }

    fn save(&mut self) {
        self.saved = Some(if self.rng.bool() {
            Saved::Backup(self.cluster.backup())
        } else {
            let standby = self.cluster.standby();
            standby.promote();
            Saved::Promoted(standby)
        });
    }

    fn replace(&mut self) {
        match self.saved.take().expect("it was saved") {
            Saved::Backup(backup) => self.cluster.restore(&backup),
            Saved::Promoted(standby) => {
                count("failover");
                self.cluster = standby;
                (self.runtime).block_on(self.link.redirect(&address(&self.cluster)));
            }
        }
    }

    fn unwrap(value: &Bytes) -> Bytes {
        Sqlite::decode(value)
    }
}
