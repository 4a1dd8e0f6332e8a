//! A recorder for the crate `metrics` that keeps what it gets.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};

/// The metrics that were recorded and described while a closure ran.
#[derive(Debug, Default)]
pub struct Metrics {
    values: BTreeMap<String, Arc<AtomicU64>>,
    described: Vec<String>,
}

impl Metrics {
    /// Runs a closure that describes and records metrics.
    ///
    /// # Panics
    /// If a metric has another label than one with this value, or lacks its unit or help text.
    pub fn of(name: &'static str, record: impl FnOnce()) -> Self {
        let kept = Kept {
            name,
            metrics: Mutex::default(),
        };
        metrics::with_local_recorder(&kept, record);
        kept.metrics.into_inner().expect("no panic")
    }

    /// Whether exactly the metrics that were recorded have a description.
    #[must_use]
    pub fn are_described(&self) -> bool {
        let mut described = self.described.clone();
        described.sort();
        described.iter().eq(self.values.keys())
    }

    /// A counter by its name.
    #[must_use]
    pub fn counter(&self, name: &str) -> u64 {
        self.values[name].load(Ordering::SeqCst)
    }

    /// A gauge by its name.
    #[must_use]
    pub fn gauge(&self, name: &str) -> f64 {
        f64::from_bits(self.counter(name))
    }
}

struct Kept {
    name: &'static str,
    metrics: Mutex<Metrics>,
}

impl Kept {
    fn slot(&self, key: &Key) -> Arc<AtomicU64> {
        let labels = key.labels().map(metrics::Label::value);
        assert!(labels.eq([self.name]));
        let mut metrics = self.metrics.lock().expect("no panic");
        Arc::clone(metrics.values.entry(key.name().to_owned()).or_default())
    }

    fn describe(&self, key: &KeyName, unit: Option<Unit>, text: &SharedString) {
        assert!(unit.is_some() && !text.is_empty());
        let mut metrics = self.metrics.lock().expect("no panic");
        metrics.described.push(key.as_str().to_owned());
    }
}

impl Recorder for Kept {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        assert!(key.as_str().ends_with("_total"));
        self.describe(&key, unit, &text);
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        self.describe(&key, unit, &text);
    }

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.slot(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.slot(key))
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}
