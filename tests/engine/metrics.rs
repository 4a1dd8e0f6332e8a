//! The figures of a hub as the crate `metrics` gets them, and as Prometheus reads them.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use kvwatch::metrics::{describe, record, record_mirror, record_subscription};
use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::subscription::{FilePositions, Subscription};
use kvwatch::{Builder, Mirror, Selector, WatchOptions};
use kvwatch_tests::metrics::Metrics;
use kvwatch_tests::{inline_engine, put};
use metrics_exporter_prometheus::PrometheusBuilder;

/// Records everything that there is to record.
fn record_all() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().queue_capacity(2));
    let _slow = hub.watch("k").unwrap();
    let _other = hub.watch("other").unwrap();
    let read = |_: SnapshotRequest| {
        let mut snapshot = Snapshot::at(0);
        snapshot.insert("k", "v");
        Ok::<_, String>(snapshot)
    };
    let (mirror, mut driver) = Mirror::watch(&hub, "k", read).unwrap();
    driver.step().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let positions = FilePositions::open(folder.path()).unwrap();
    let options = WatchOptions::new();
    let subscription = Subscription::open(&hub, "s", Selector::all(), options, positions).unwrap();
    for _ in 0..5 {
        publisher.publish(put("k")).unwrap();
    }
    describe();
    record(&hub, "test");
    record_mirror(&mirror, "test");
    record_subscription(&subscription, &hub, "test");
}

#[test]
fn every_figure_is_described_and_recorded() {
    let metrics = Metrics::of("test", record_all);
    assert!(metrics.are_described());
    assert_eq!(metrics.counter("kvwatch_events_published_total"), 5);
    let figures = [
        ("revision", 5.0),
        ("watchers", 4.0),
        // The mirror and the subscription are, too.
        ("watchers_behind", 3.0),
        // The slow watcher has taken nothing.
        ("lag_revisions", 5.0),
        ("ingress_capacity", 4096.0),
        ("mirror_live", 1.0),
        ("mirror_failed_reads", 0.0),
        ("mirror_revision", 0.0),
        ("mirror_keys", 1.0),
        ("subscription_acknowledged_revision", 0.0),
        ("subscription_lag_revisions", 5.0),
    ];
    for (name, expected) in figures {
        let figure = metrics.gauge(&format!("kvwatch_{name}"));
        assert_eq!(figure, expected, "{name}");
    }
}

/// The text that Prometheus would scrape.
fn scrape() -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, record_all);
    recorder.handle().render()
}

#[test]
fn prometheus_accepts_every_name_and_help_text() {
    let mut promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the Debian package prometheus has promtool: make packages");
    let mut stdin = promtool.stdin.take().unwrap();
    stdin.write_all(scrape().as_bytes()).unwrap();
    drop(stdin);
    let output = promtool.wait_with_output().unwrap();
    let complaints = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && complaints.is_empty(),
        "{complaints}"
    );
}

#[test]
fn dashboard_shows_figures_that_exist() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/library/grafana.json");
    let dashboard: serde_json::Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    let scraped = scrape();
    let panels = dashboard["panels"].as_array().unwrap();
    assert!(dashboard["title"].is_string() && !panels.is_empty());
    for panel in panels {
        assert!(panel["type"].is_string() && panel["gridPos"]["w"].is_u64());
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap();
            let words = query.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let names: Vec<&str> = words.filter(|word| word.starts_with("kvwatch_")).collect();
            assert!(!names.is_empty(), "{query}");
            for name in names {
                assert!(scraped.contains(&format!("# HELP {name} ")), "{name}");
            }
        }
    }
}
