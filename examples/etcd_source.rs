//! Prints the keys of an etcd cluster that start with a prefix, and then their changes:
//!
//! ```text
//! cargo run -p kvwatch-examples --example etcd_source --features etcd -- http://127.0.0.1:2379 app/
//! ```

use std::error::Error;
use std::io::Write;

use futures::StreamExt;
use kvwatch::{Selector, WatchOptions};
use kvwatch_etcd::source::EtcdSource;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [endpoint, prefix] = &arguments[..] else {
        return Err("usage: etcd_source ENDPOINT PREFIX".into());
    };
    // All watchers and mirrors in this process share one watch on etcd.
    let source = EtcdSource::to([endpoint]).prefix(prefix.clone());
    follow(source, usize::MAX, &mut std::io::stdout()).await
}

/// Prints the state, and up to `count` events after it.
pub(crate) async fn follow(
    source: EtcdSource,
    count: usize,
    out: &mut impl Write,
) -> Result<(), Box<dyn Error>> {
    let (hub, source, driver) = source.connect().await?;
    tokio::spawn(driver.run());

    let (mirror, driver) = source.mirror(Selector::all())?;
    tokio::spawn(driver.run());
    // The first state. `mirror.sync()` waits for the newest one.
    let view = mirror.mirror().wait_for_async(0).await?;
    for (key, value) in view.iter() {
        writeln!(out, "{} = {}", key.escape_ascii(), value.escape_ascii())?;
    }

    // Resumes exactly after that state.
    let options = WatchOptions::new().after(view.bookmark());
    let watcher = hub.watch_with(Selector::all(), options)?;
    let mut events = watcher.take(count);
    while let Some(item) = events.next().await {
        // An error is a lag, or a reset: then `source.hub()` is a new hub.
        let event = item?;
        let (revision, key) = (event.revision(), event.key());
        match event.value() {
            Some(value) => writeln!(out, "{revision}: {key} = {value}")?,
            None => writeln!(out, "{revision}: {key} is gone")?,
        }
    }
    Ok(())
}
