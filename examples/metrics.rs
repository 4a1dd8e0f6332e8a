//! A hub's metrics in Prometheus's text format:
//! `cargo run -p kvwatch-examples --example metrics --features metrics`.

use std::error::Error;
use std::time::Duration;

use kvwatch::{Builder, Change, metrics};
use metrics_exporter_prometheus::PrometheusBuilder;

fn main() -> Result<(), Box<dyn Error>> {
    let prometheus = PrometheusBuilder::new().install_recorder()?;
    metrics::describe();

    let (mut publisher, hub) = Builder::new().spawn()?;
    let _watcher = hub.watch("app/port")?;
    for port in 80..90 {
        publisher.publish(Change::put("app/port", port.to_string()))?;
    }
    publisher.flush(Duration::from_secs(5))?;

    // A server does this for each request to `/metrics`. The lag of the slowest watcher is
    // `kvwatch_lag_revisions`.
    metrics::record(&hub, "settings");
    print!("{}", prometheus.render());
    Ok(())
}
