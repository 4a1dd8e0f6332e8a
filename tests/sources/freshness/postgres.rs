//! A real PostgreSQL behind a slow link: followed through a slot, by polling, or on a standby.

use std::slice;
use std::time::Duration;

use fastrand::Rng;
use kvwatch::source::Source;
use kvwatch_postgres::{Driver, Watched};
use kvwatch_tests::link::Link;
use tokio::runtime::Runtime;

use super::shared::{Lease, Shared};
use super::table::{Commit, create};
use super::{Proven, engine};
use crate::http::runtime;
use crate::outages::postgres::cluster::{Cluster, Session};

pub(crate) const SLOT: usize = 0;
pub(crate) const POLLING: usize = 1;
pub(crate) const STANDBY: usize = 2;

const SETTINGS: &str = "max_connections = 300\nmax_wal_senders = 100\nmax_replication_slots = 100\nwal_keep_size = 256MB";

/// For each mode, the primary and then any standby.
static CLUSTERS: [Shared<Vec<Cluster>>; 3] = [const { Shared::new() }; 3];

pub(crate) struct Postgres<const MODE: usize> {
    _driver: Driver,
    link: Link,
    _runtime: Runtime,
    writer: Session,
    lease: Lease<Vec<Cluster>>,
}

impl<const MODE: usize> Postgres<MODE> {
    fn start() -> Vec<Cluster> {
        let primary = Cluster::new(SETTINGS);
        if MODE != STANDBY {
            return vec![primary];
        }
        let standby = primary.standby();
        // A standby's store is what it has received, so each commit waits for that.
        primary.set("synchronous_standby_names", "*");
        vec![primary, standby]
    }

    fn install(lease: &Lease<Vec<Cluster>>) {
        if MODE == SLOT {
            let watched = Watched::open(&lease.server[0].url()).unwrap();
            watched.table(&lease.table).unwrap().install().unwrap();
        }
    }
}

impl<const MODE: usize> Proven for Postgres<MODE> {
    /// A slot is checked once per second.
    const BOUND: Duration = Duration::from_millis(if MODE == SLOT { 1_300 } else { 800 });

    fn follow(_: &mut Rng) -> (Self, Vec<Source>) {
        let lease = CLUSTERS[MODE].lease(Self::start);
        let mut writer = lease.server[0].session();
        let create = create(&lease.table);
        writer.run(&format!(
            "BEGIN; SET LOCAL synchronous_commit = remote_apply; {create}; COMMIT"
        ));
        Self::install(&lease);
        let runtime = runtime();
        let port = lease.server.last().unwrap().port();
        let link = runtime.block_on(Link::to(&format!("127.0.0.1:{port}")));
        let url = format!("postgres://postgres@{}/postgres", link.address());
        let mut watched = Watched::open(&url).unwrap().table(&lease.table).unwrap();
        if MODE != SLOT {
            watched = watched.or_poll(Duration::from_millis(200));
        }
        let (_, driver) = watched
            .engine(engine())
            .stale_after(Self::BOUND)
            .spawn()
            .unwrap();
        let sources = vec![driver.source()];
        (
            Self {
                _driver: driver,
                link,
                _runtime: runtime,
                writer,
                lease,
            },
            sources,
        )
    }

    fn commit(&mut self, commit: Commit) {
        self.writer
            .run(&format!("BEGIN; {}; COMMIT", commit.sql(&self.lease.table)));
        if let Commit::Replace = commit {
            Self::install(&self.lease);
        }
    }

    fn links(&self) -> &[Link] {
        slice::from_ref(&self.link)
    }
}
