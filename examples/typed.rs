//! Settings in JSON, decoded once for all readers: `cargo run -p kvwatch-examples --example typed`.

use std::convert::Infallible;
use std::error::Error;
use std::thread;
use std::time::Duration;

use kvwatch::mirror::{Mirror, MirrorOptions, Snapshot, SnapshotRequest};
use kvwatch::{Builder, Change, Selector};
use serde::Deserialize;

#[derive(Debug, Deserialize)]
struct Server {
    host: String,
    port: u16,
}

fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    // This mirror has no store. An empty snapshot at 0 is the state before the first publish.
    let read = |_: SnapshotRequest| Ok::<_, Infallible>(Snapshot::at(0));
    // If a value fails to decode, readers see the raw value and the error.
    let decode = |_: &[u8], value: &[u8]| Some(serde_json::from_slice::<Server>(value));
    let (all, options) = (Selector::prefix("server/"), MirrorOptions::new());
    let (servers, mut driver) = Mirror::watch_decoded(&hub, all, options, read, decode)?;
    thread::spawn(move || driver.run());

    publisher.publish(Change::put(
        "server/a",
        r#"{"host": "10.0.0.1", "port": 80}"#,
    ))?;
    let last = publisher.publish(Change::put("server/b", r#"{"host": "10.0.0.2"}"#))?;
    let view = servers.wait_for(last, Duration::from_secs(10))?;
    for (key, entry) in view.entries() {
        let key = key.escape_ascii();
        match entry.decoded() {
            Ok(server) => println!("{key} is at {}:{}", server.host, server.port),
            Err(error) => println!("{key} is wrong: {error}"),
        }
    }
    Ok(())
}
