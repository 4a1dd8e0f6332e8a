//! A cache of settings that is always up to date: `cargo run -p kvwatch-examples --example mirror`.

use std::convert::Infallible;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
use kvwatch::{Builder, Change, Selector};

fn main() -> Result<(), Box<dyn Error>> {
    // The store, as it was opened: it is at revision 7, and has one setting.
    let mut state = Snapshot::at(7);
    state.insert("config/greeting", "Hello");
    let store = Arc::new(Mutex::new(state));
    let (mut publisher, hub) = Builder::new().last_commit(7).spawn()?;

    // The mirror reads the store when it starts, and again if it has missed events.
    let reader = Arc::clone(&store);
    let read = move |_: SnapshotRequest| {
        let state = reader.lock().expect("no writer panics");
        Ok::<_, Infallible>(state.clone())
    };
    let (settings, mut driver) = Mirror::watch(&hub, Selector::prefix("config/"), read)?;
    let driving = thread::spawn(move || driver.run());

    // A write is readable before it is published.
    let change = Change::put("config/limit", "100");
    let mut state = store.lock().expect("no writer panics");
    state.apply(8, [&change]);
    drop(state);
    let written = publisher.publish_transactions([(8, [change])])?;

    // Any number of threads take views. This one waits until it sees its own write.
    let view = settings.wait_for(written, Duration::from_secs(10))?;
    for (key, value) in &view {
        println!("{} = {}", key.escape_ascii(), value.escape_ascii());
    }
    drop(publisher);
    let reason = driving.join().expect("the driver does not panic")?;
    println!("the last state stays readable, but {reason}");
    Ok(())
}
