//! The metrics of a server, for Prometheus.
//!
//! ```text
//!   metrics    Metrics: the names, and where each value is read
//!     calls      counts the calls of gRPC and of the JSON API
//!     process    what the system knows of the process
//!     text       the format
//! ```
//!
//! Names that etcd has too mean the same, so that its dashboards and alerts work. Those of its parts that this
//! server does not have, such as peers, are missing.

mod calls;
mod process;
mod text;

use std::sync::Arc;

use kvwatch::Hub;
use kvwatch_etcd::{KeyRange, ReadTransaction, Store as _};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use self::calls::Calls;
pub(crate) use self::calls::CountCalls;
use self::text::Text;
use crate::net::connection::Traffic;
use crate::net::http::release_of;
use crate::store::writer::state::Condition;
use crate::store::{ReadView, Store};

/// The path of watch streams.
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The metrics of a server and of its clients.
pub(crate) struct Metrics {
    /// The hub of the watches, which a proxy replaces.
    hub: Box<dyn Fn() -> Hub + Send + Sync>,
    /// `None` for a proxy.
    store: Option<Arc<Store>>,
    /// The most bytes of the store. 0: no limit.
    quota: u64,
    version: String,
    calls: Arc<Calls>,
    traffic: Arc<Traffic>,
    /// Has those of the hub.
    recorder: PrometheusRecorder,
}

impl Metrics {
    /// For a server that reports this version of etcd.
    pub(crate) fn new(
        hub: impl Fn() -> Hub + Send + Sync + 'static,
        version: String,
        traffic: Arc<Traffic>,
    ) -> Self {
        let recorder = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, kvwatch::metrics::describe);
        Self {
            hub: Box::new(hub),
            store: None,
            quota: 0,
            version,
            calls: Arc::default(),
            traffic,
            recorder,
        }
    }

    /// Adds the metrics of a store that may have `quota` bytes, or any number if it is 0.
    pub(crate) fn with_store(self, store: Arc<Store>, quota: u64) -> Self {
        let store = Some(store);
        Self {
            store,
            quota,
            ..self
        }
    }

    /// Counts the calls of a service.
    pub(crate) fn count<S>(&self, service: S) -> CountCalls<S> {
        let calls = Arc::clone(&self.calls);
        CountCalls { service, calls }
    }

    /// All metrics as they are now. Reads the store.
    pub(crate) fn text(&self) -> String {
        let mut text = Text::default();
        let hub = (self.hub)();
        self.write_clients(&mut text, &hub);
        if let Some(store) = &self.store {
            write_leader(&mut text, store);
            write_data(&mut text, store);
        }
        if self.quota > 0 {
            let help = "The most bytes that the store may have.";
            text.gauge("etcd_server_quota_backend_bytes", help, self.quota);
        }
        self.calls.write(&mut text);
        process::write(&mut text);
        metrics::with_local_recorder(&self.recorder, || kvwatch::metrics::record(&hub, "store"));
        text.0 + &self.recorder.handle().render()
    }

    fn write_clients(&self, text: &mut Text, hub: &Hub) {
        let version = format!("{{server_version=\"{}\"}}", self.version);
        let help = "The version of etcd that clients are told.";
        text.all("gauge", "etcd_server_version", help, [(version, 1)]);
        let release = release_of(&self.version);
        let cluster = format!("{{cluster_version=\"{release}\"}}");
        let help = "The version that all members of the cluster have at least.";
        text.all("gauge", "etcd_cluster_version", help, [(cluster, 1)]);
        let help = "Bytes of the messages that clients sent in calls.";
        let bytes = self.calls.received();
        text.counter("etcd_network_client_grpc_received_bytes_total", help, bytes);
        let help = "Bytes of the messages that clients received in calls.";
        let bytes = self.calls.sent();
        text.counter("etcd_network_client_grpc_sent_bytes_total", help, bytes);
        let help = "Bytes received on all connections.";
        text.counter(
            "kvwatch_received_bytes_total",
            help,
            self.traffic.received(),
        );
        let help = "Bytes sent on all connections.";
        text.counter("kvwatch_sent_bytes_total", help, self.traffic.sent());
        let help = "Watches that are open.";
        let watches = hub.stats().watchers.total;
        text.gauge("etcd_debugging_mvcc_watcher_total", help, watches);
        let help = "Watch streams that are open.";
        let streams = self.calls.open(WATCH);
        text.gauge("etcd_debugging_mvcc_watch_stream_total", help, streams);
    }
}

/// The server is a cluster of its own, and leads it while it can write.
fn write_leader(text: &mut Text, store: &Store) {
    let leads = !matches!(*store.conditions().borrow(), Condition::Failed(_));
    let help = "Whether the server can be written.";
    text.gauge("etcd_server_has_leader", help, u8::from(leads));
    let help = "Whether the server is the leader of its cluster.";
    text.gauge("etcd_server_is_leader", help, u8::from(leads));
    let help = "The number of leaders seen: this server alone.";
    text.counter("etcd_server_leader_changes_seen_total", help, 1);
    let committed = store.hub().stats().published_transactions;
    let help = "Transactions that were committed since the start.";
    text.counter("etcd_server_proposals_committed_total", help, committed);
    let help = "Transactions that were applied since the start.";
    text.counter("etcd_server_proposals_applied_total", help, committed);
    let writes = store.writes();
    let help = "Writes that wait for their commit.";
    text.gauge("etcd_server_proposals_pending", help, writes.pending());
    let help = "Writes that the store could not commit since the start.";
    text.counter("etcd_server_proposals_failed_total", help, writes.failed());
}

fn write_data(text: &mut Text, store: &Store) {
    let size = store.size();
    let help = "The size of the data file in bytes.";
    text.gauge("etcd_mvcc_db_total_size_in_bytes", help, size.allocated);
    // Older dashboards know it by this name.
    text.gauge(
        "etcd_debugging_mvcc_db_total_size_in_bytes",
        help,
        size.allocated,
    );
    let help = "The part of the data file that is in use, in bytes.";
    text.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", help, size.used);
    let [puts, deletes] = store.writes().changes();
    let help = "Keys that were put since the start.";
    text.counter("etcd_mvcc_put_total", help, puts);
    let help = "Keys that were deleted since the start.";
    text.counter("etcd_mvcc_delete_total", help, deletes);
    // A damaged store has no number: the other metrics tell that something is wrong.
    let keys = ReadView::of(&store.database())
        .and_then(|snapshot| snapshot.count(&KeyRange::all(), snapshot.revision()));
    if let Ok(keys) = keys {
        let help = "The number of keys.";
        text.gauge("etcd_debugging_mvcc_keys_total", help, keys);
    }
    let [syncs, commits] = store.durations();
    let help = "Seconds to write a commit to the journal, and to sync it.";
    text.histogram("etcd_disk_wal_fsync_duration_seconds", help, &syncs);
    let help = "Seconds to commit to the data file, and to sync it when the journal is full.";
    text.histogram("etcd_disk_backend_commit_duration_seconds", help, &commits);
}
