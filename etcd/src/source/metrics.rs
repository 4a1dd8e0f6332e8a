//! The metrics of a source for the crate [`metrics`](https://docs.rs/metrics), which exports them to
//! Prometheus and others. [`kvwatch::metrics`] has those of its hub.
//!
//! ```no_run
//! use kvwatch_etcd::source::{EtcdSource, metrics};
//!
//! # async fn follow() -> Result<(), kvwatch_etcd::source::ConnectError> {
//! let source = EtcdSource::to(["http://127.0.0.1:2379"]).prefix("app/");
//! let (_hub, source, driver) = source.connect().await?;
//! tokio::spawn(driver.run());
//! metrics::describe();
//! // Every few seconds, or before each scrape:
//! metrics::record(&source, "config");
//! # Ok(())
//! # }
//! ```
//!
//! | name | |
//! | --- | --- |
//! | `kvwatch_source_live` | 1 while the source follows etcd and is not behind, otherwise 0 |
//! | `kvwatch_source_staleness_seconds` | the age: the time since the hub is known to have had everything; missing before |
//! | `kvwatch_source_reconnects_total`, `_resyncs_total`, `_resets_total` | how often the watch was opened again, the state jumped, and the hub was replaced |
//! | `kvwatch_source_events_total`, `_bytes_total` | what etcd has sent |
//!
//! Each has the label `source`, which tells the sources of a process apart.

use ::metrics::{Unit, counter, describe_counter, describe_gauge, gauge};

use super::handle::{SourceHandle, SourceState, SourceStatus};

const LIVE: &str = "kvwatch_source_live";
const STALENESS: &str = "kvwatch_source_staleness_seconds";

/// A counter: its name, its unit, its help text, and where it is in the status.
type CounterRow = (&'static str, Unit, &'static str, fn(&SourceStatus) -> u64);

const COUNTERS: [CounterRow; 5] = [
    (
        "kvwatch_source_reconnects_total",
        Unit::Count,
        "How often the watch at etcd was opened again",
        |status| status.reconnects,
    ),
    (
        "kvwatch_source_resyncs_total",
        Unit::Count,
        "How often watchers were told of a jump of the state",
        |status| status.resyncs,
    ),
    (
        "kvwatch_source_resets_total",
        Unit::Count,
        "How often etcd's history was replaced, and the hub ended for it",
        |status| status.resets,
    ),
    (
        "kvwatch_source_events_total",
        Unit::Count,
        "Events received from etcd",
        |status| status.received_events,
    ),
    (
        "kvwatch_source_bytes_total",
        Unit::Bytes,
        "Bytes of the keys and values received from etcd",
        |status| status.received_bytes,
    ),
];

/// Tells the installed recorder the unit and the help text of each metric. Call it once, after the recorder
/// was installed.
pub fn describe() {
    describe_gauge!(LIVE, Unit::Count, "Whether the source follows etcd");
    describe_gauge!(
        STALENESS,
        Unit::Seconds,
        "The time since the hub is known to have had everything"
    );
    for (name, unit, help, _) in COUNTERS {
        describe_counter!(name, unit, help);
    }
}

/// Records the current metrics of a source, with `name` as the label `source`.
///
/// ```no_run
/// # use kvwatch_etcd::source::{SourceHandle, metrics};
/// # use std::time::Duration;
/// # async fn record(jobs: SourceHandle, settings: SourceHandle) {
/// let mut interval = tokio::time::interval(Duration::from_secs(10));
/// loop {
///     interval.tick().await;
///     metrics::record(&jobs, "jobs");
///     metrics::record(&settings, "settings");
/// }
/// # }
/// ```
pub fn record(source: &SourceHandle, name: &'static str) {
    let status = source.status();
    let is_open = matches!(status.state, SourceState::Live { .. });
    let is_live = is_open && !source.source().status().is_behind();
    gauge!(LIVE, "source" => name).set(f64::from(u8::from(is_live)));
    // A source on an old etcd gives no proof. Its age then counts from the last time that it was known to be current.
    let age = source.source().freshness().map(|proof| proof.age());
    if let Some(age) = age.or(status.fresh_as_of.map(|time| time.elapsed())) {
        gauge!(STALENESS, "source" => name).set(age.as_secs_f64());
    }
    for (metric, _, _, read) in COUNTERS {
        counter!(metric, "source" => name).absolute(read(&status));
    }
}
