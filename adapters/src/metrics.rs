//! Exports a hub's metrics through the [`metrics`](https://docs.rs/metrics) crate, for Prometheus and
//! other backends.
//!
//! ```
//! use kvwatch::{Builder, metrics};
//!
//! let (_publisher, hub) = Builder::new().spawn()?;
//! metrics::describe();
//! // Every few seconds, or before each scrape:
//! metrics::record(&hub, "config");
//! # Ok::<(), kvwatch::BuildError>(())
//! ```
//!
//! | name | meaning |
//! | --- | --- |
//! | `kvwatch_events_published_total` | events published, including those that a lossy publish dropped |
//! | `kvwatch_events_dropped_total` | events that a lossy publish dropped |
//! | `kvwatch_events_dispatched_total` | events dispatched |
//! | `kvwatch_events_queued_total` | events queued for watchers, counted once per watcher |
//! | `kvwatch_transactions_published_total` | transactions since the start |
//! | `kvwatch_lags_total`, `kvwatch_cancelled_total` | lags reported; watchers ended by an overflow |
//! | `kvwatch_replay_reads_total`, `kvwatch_replay_failures_total` | all reads, and failed reads, of the store's own log |
//! | `kvwatch_revision`, `kvwatch_dispatched_revision` | the last published and the last dispatched revision |
//! | `kvwatch_watchers` | registered watchers |
//! | `kvwatch_watchers_behind` | watchers that are catching up from the history, or have a lag in their queue |
//! | `kvwatch_lag_revisions` | how far the slowest watcher is behind the publisher |
//! | `kvwatch_history_events`, `kvwatch_history_bytes` | the size of the history |
//! | `kvwatch_history_oldest_revision` | the oldest revision from which a watch can start without a replay source |
//! | `kvwatch_ingress_messages` | publish calls that wait in the *ingress*, which is the publisher's queue |
//! | `kvwatch_ingress_capacity` | the maximum number of publish calls in that queue |
//!
//! Each metric has a `hub` label, which distinguishes the hubs of a process. [`record_mirror`] and
//! [`record_subscription`] export the following metrics, with the labels `mirror` and `subscription`:
//!
//! | name | meaning |
//! | --- | --- |
//! | `kvwatch_mirror_live` | 1 while the mirror follows its store, otherwise 0 |
//! | `kvwatch_mirror_failed_reads` | consecutive failed reads of the store |
//! | `kvwatch_mirror_revision`, `kvwatch_mirror_keys` | the state that readers see |
//! | `kvwatch_subscription_acknowledged_revision` | the position of a subscription |
//! | `kvwatch_subscription_lag_revisions` | how far it is behind the publisher |
//!
//! [docs/library/grafana.json](https://github.com/kvwatch/kvwatch/blob/main/docs/library/grafana.json) is a dashboard
//! for these metrics.

use ::metrics::{Unit, counter, describe_counter, describe_gauge, gauge};

use crate::mirror::Health;
use crate::{Hub, Mirror, Stats, Subscription};

/// Rows of a table: the name of each metric, its unit, where its value is, and its help text.
macro_rules! rows {
    ($($name:literal $unit:ident |$from:ident| $value:expr, $help:literal;)*) => {
        [$(($name, Unit::$unit, $help, |$from| $value)),*]
    };
}

/// A counter: its name, its unit, its help text, and where it is in the statistics.
type CounterRow = (&'static str, Unit, &'static str, fn(&Stats) -> u64);

const COUNTERS: [CounterRow; 9] = rows! {
    "kvwatch_events_published_total" Count |stats| stats.published_events,
        "Events published, including those that lossy publishes dropped";
    "kvwatch_events_dropped_total" Count |stats| stats.dropped_events,
        "Events dropped by lossy publishes";
    "kvwatch_events_dispatched_total" Count |stats| stats.dispatched_events,
        "Events dispatched";
    "kvwatch_events_queued_total" Count |stats| stats.queued_events,
        "Events queued for watchers, counted once for each watcher";
    "kvwatch_transactions_published_total" Count |stats| stats.published_transactions,
        "Transactions published";
    "kvwatch_lags_total" Count |stats| stats.lagged,
        "Lags reported to watchers";
    "kvwatch_cancelled_total" Count |stats| stats.cancelled,
        "Watchers ended by an overflow";
    "kvwatch_replay_reads_total" Count |stats| stats.replay_reads,
        "Reads of the store's own log";
    "kvwatch_replay_failures_total" Count |stats| stats.replay_failures,
        "Reads of the store's own log that failed";
};

/// Where a gauge is read from.
struct Figures<'a> {
    hub: &'a Hub,
    stats: Stats,
    behind: usize,
    /// In revisions.
    lag: u64,
}

/// A gauge, as [`CounterRow`] is a counter.
type GaugeRow = (&'static str, Unit, &'static str, fn(&Figures<'_>) -> u64);

const GAUGES: [GaugeRow; 10] = rows! {
    "kvwatch_revision" Count |figures| figures.hub.revision(),
        "The revision published last";
    "kvwatch_dispatched_revision" Count |figures| figures.hub.dispatched(),
        "The revision up to which events are in the queues";
    "kvwatch_watchers" Count |figures| figures.stats.watchers.total as u64,
        "Registered watchers";
    "kvwatch_watchers_behind" Count |figures| figures.behind as u64,
        "Watchers that read on from the history";
    "kvwatch_lag_revisions" Count |figures| figures.lag,
        "How many revisions the last watcher is behind the publisher";
    "kvwatch_history_events" Count |figures| figures.stats.history.events as u64,
        "Events in the history";
    "kvwatch_history_bytes" Bytes |figures| figures.stats.history.bytes as u64,
        "Bytes in the history";
    "kvwatch_history_oldest_revision" Count |figures| figures.stats.history.oldest,
        "The oldest revision that a watch can start from";
    "kvwatch_ingress_messages" Count |figures| figures.stats.ingress_depth as u64,
        "Messages that wait in the ingress";
    "kvwatch_ingress_capacity" Count |figures| figures.stats.ingress_capacity as u64,
        "Messages that fit into the ingress";
};

/// A gauge of a mirror or a subscription: its name and its help text.
type Described = (&'static str, &'static str);

const MIRROR_LIVE: Described = (
    "kvwatch_mirror_live",
    "Whether readers see what the driver of the mirror has reached",
);
const MIRROR_FAILED_READS: Described = (
    "kvwatch_mirror_failed_reads",
    "Reads of the store that have failed in a row",
);
const MIRROR_REVISION: Described = (
    "kvwatch_mirror_revision",
    "The revision of the state that readers see",
);
const MIRROR_KEYS: Described = (
    "kvwatch_mirror_keys",
    "The number of keys in the state that readers see",
);
const ACKNOWLEDGED: Described = (
    "kvwatch_subscription_acknowledged_revision",
    "The position of the subscription",
);
const SUBSCRIPTION_LAG: Described = (
    "kvwatch_subscription_lag_revisions",
    "How many revisions the position of the subscription is behind the publisher",
);

/// Registers the unit and help text of each metric. Call it once, after installing the recorder.
pub fn describe() {
    for (name, unit, help, _) in COUNTERS {
        describe_counter!(name, unit, help);
    }
    for (name, unit, help, _) in GAUGES {
        describe_gauge!(name, unit, help);
    }
    let others = [
        MIRROR_LIVE,
        MIRROR_FAILED_READS,
        MIRROR_REVISION,
        MIRROR_KEYS,
        ACKNOWLEDGED,
        SUBSCRIPTION_LAG,
    ];
    for (name, help) in others {
        describe_gauge!(name, Unit::Count, help);
    }
}

/// Records a hub's current metrics, with `name` as the `hub` label.
///
/// It visits every watcher, like [`Hub::watchers`].
///
/// ```
/// # use kvwatch::{Builder, metrics};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// metrics::record(&hub, "settings");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn record(hub: &Hub, name: &'static str) {
    let watchers = hub.watchers();
    let revision = hub.revision();
    let lags = watchers
        .iter()
        .map(|watcher| revision.saturating_sub(watcher.taken));
    let figures = Figures {
        hub,
        stats: hub.stats(),
        behind: watchers.iter().filter(|watcher| watcher.is_behind).count(),
        lag: lags.max().unwrap_or(0),
    };
    for (metric, _, _, read) in COUNTERS {
        counter!(metric, "hub" => name).absolute(read(&figures.stats));
    }
    for (metric, _, _, read) in GAUGES {
        gauge!(metric, "hub" => name).set(read(&figures) as f64);
    }
}

/// Records a mirror's current metrics, with `name` as the `mirror` label.
///
/// ```
/// # use kvwatch::{Builder, Selector, metrics};
/// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// driver.step()?;
/// metrics::record_mirror(&mirror, "settings");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn record_mirror<T>(mirror: &Mirror<T>, name: &'static str) {
    let (is_live, failed_reads) = match mirror.health() {
        Health::Following => (1, 0),
        Health::Failing { reads, .. } => (0, reads),
        _ => (0, 0),
    };
    let view = mirror.view().unwrap_or_default();
    gauge!(MIRROR_LIVE.0, "mirror" => name).set(is_live);
    gauge!(MIRROR_FAILED_READS.0, "mirror" => name).set(failed_reads);
    gauge!(MIRROR_REVISION.0, "mirror" => name).set(view.revision() as f64);
    gauge!(MIRROR_KEYS.0, "mirror" => name).set(view.len() as f64);
}

/// Records a subscription's position, with `name` as the `subscription` label. Call it after each
/// acknowledgement.
///
/// ```
/// # use kvwatch::{Builder, WatchOptions, metrics};
/// # use kvwatch::subscription::{FilePositions, Subscription};
/// # let folder = std::env::temp_dir().join(format!("kvwatch-metrics-{}", std::process::id()));
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let positions = FilePositions::open(&folder)?;
/// let mut jobs = Subscription::open(&hub, "mailer", "job", WatchOptions::new(), positions)?;
/// jobs.ack()?;
/// metrics::record_subscription(&jobs, &hub, "mailer");
/// # std::fs::remove_dir_all(&folder)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn record_subscription<P>(subscription: &Subscription<P>, hub: &Hub, name: &'static str) {
    let acknowledged = subscription.acknowledged().revision;
    let lag = hub.revision().saturating_sub(acknowledged);
    gauge!(ACKNOWLEDGED.0, "subscription" => name).set(acknowledged as f64);
    gauge!(SUBSCRIPTION_LAG.0, "subscription" => name).set(lag as f64);
}
