//! The names of the library's metrics, which dashboards and alerts store.

use kvwatch::Builder;
use metrics_exporter_prometheus::PrometheusBuilder;

const NAMES: &[&str] = &[
    "kvwatch_cancelled_total",
    "kvwatch_dispatched_revision",
    "kvwatch_events_dispatched_total",
    "kvwatch_events_dropped_total",
    "kvwatch_events_published_total",
    "kvwatch_events_queued_total",
    "kvwatch_history_bytes",
    "kvwatch_history_events",
    "kvwatch_history_oldest_revision",
    "kvwatch_ingress_capacity",
    "kvwatch_ingress_messages",
    "kvwatch_lag_revisions",
    "kvwatch_lags_total",
    "kvwatch_replay_failures_total",
    "kvwatch_replay_reads_total",
    "kvwatch_revision",
    "kvwatch_transactions_published_total",
    "kvwatch_watchers_behind",
    "kvwatch_watchers",
];

#[test]
fn metrics_keep_their_names() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let (_publisher, hub) = Builder::new().spawn().unwrap();
    metrics::with_local_recorder(&recorder, || kvwatch::metrics::record(&hub, "settings"));
    let text = recorder.handle().render();
    for name in NAMES {
        let series = format!("\n{name}{{hub=\"settings\"}} ");
        assert!(text.contains(&series), "{name} is missing:\n{text}");
    }
}
