//! The command on PostgreSQL. The stored objects are checked as by `postgres/check_samples.py` in their archives.

mod followers;
mod slot_records;
mod slot_states;
mod slots;
mod table_loads;

use crate::support::cluster::Cluster;
use crate::support::directory::Directory;
use crate::support::process::eventually;

/// A cluster whose database belongs to `app`, which is no superuser, and the sample of a release.
struct Database {
    cluster: Cluster,
    directory: Directory,
    url: String,
    /// The arguments that name the slot.
    slot: String,
}

impl Database {
    fn new(release: &str, slot: &str) -> Self {
        Self::with_settings(release, slot, "max_slot_wal_keep_size = 1GB")
    }

    fn with_settings(release: &str, slot: &str, settings: &str) -> Self {
        let cluster = Cluster::new(settings);
        cluster.sql("CREATE ROLE app LOGIN REPLICATION; ALTER DATABASE postgres OWNER TO app");
        let url = cluster.url_of("app");
        Self {
            cluster,
            directory: Directory::sample(release, "postgres"),
            slot: format!("{url} --slot {slot}"),
            url,
        }
    }

    #[track_caller]
    fn sql(&self, statements: &str) {
        self.cluster.sql(&format!("SET ROLE app;\n{statements}"));
    }

    fn load(&self, name: &str) {
        self.sql(&self.directory.read(name));
    }

    /// Returns the names of all slots and publications, one per line.
    fn objects(&self) -> String {
        self.cluster
            .sql("SELECT slot_name FROM pg_replication_slots; SELECT pubname FROM pg_publication")
    }

    /// Waits until the server has noticed that the last consumer has left.
    fn wait_until_idle(&self) {
        let active = "SELECT count(*) FROM pg_replication_slots WHERE active";
        eventually(|| (self.cluster.sql(active) == "0").then_some(()));
    }

    /// Runs a subcommand on the idle slot.
    #[track_caller]
    fn run(&self, subcommand: &str, arguments: &str) -> String {
        self.wait_until_idle();
        self.directory
            .run(&format!("{subcommand} {} {arguments}", self.slot))
    }

    #[track_caller]
    fn remove_slot(&self) {
        self.run("remove", "");
        assert_eq!(self.objects(), "");
    }
}
