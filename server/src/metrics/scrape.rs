//! The metrics of one scrape.

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{IntCounter, IntGauge, Result, TextEncoder};

#[derive(Default)]
pub(super) struct Scrape(Vec<MetricFamily>);

impl Scrape {
    pub(super) fn add(&mut self, metric: &dyn Collector) {
        self.0.extend(metric.collect());
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: u64) -> Result<()> {
        let counter = IntCounter::new(name, help)?;
        counter.inc_by(value);
        self.add(&counter);
        Ok(())
    }

    pub(super) fn gauge(&mut self, name: &str, help: &str, value: u64) -> Result<()> {
        let gauge = IntGauge::new(name, help)?;
        gauge.set(value.try_into().unwrap_or(i64::MAX));
        self.add(&gauge);
        Ok(())
    }

    pub(super) fn text(&self) -> Result<String> {
        TextEncoder::new().encode_to_string(&self.0)
    }
}
