//! The follower of `check.py`: `frameworks-follower DATABASE TABLE`.
//!
//! It runs a subscription and a mirror. For each line of its input it prints a JSON object with the mirror's rows, the
//! last value that the subscription has acknowledged, and the driver's error.

use std::error::Error;
use std::sync::Arc;
use std::{env, io, thread};

use kvwatch::subscription::SubscribeError;
use kvwatch::{RecvError, Subscription, WatchOptions};
use kvwatch_sqlite::{SqlitePositions, Watched, table};
use parking_lot::Mutex;
use serde_json::{Value, json};

fn main() -> Result<(), Box<dyn Error>> {
    let [_, path, name] = &env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: frameworks-follower DATABASE TABLE".into());
    };
    let (hub, driver) = Watched::open(path)?.table(name)?.spawn()?;
    let (mirror, mut mirroring) = driver.mirror(table(name))?;
    thread::spawn(move || mirroring.run());

    let (positions, options) = (|| SqlitePositions::open(path), WatchOptions::new);
    let mut subscription =
        match Subscription::open(&hub, "check", table(name), options(), positions()?) {
            Err(SubscribeError::Watch(_)) => {
                Subscription::begin(&hub, "check", table(name), options(), positions()?)?
            }
            opened => opened?,
        };
    let acknowledged = Arc::new(Mutex::new(None));
    let last = Arc::clone(&acknowledged);
    thread::spawn(move || {
        loop {
            let value = match subscription.recv() {
                Ok(event) => event.value_bytes(),
                Err(RecvError::Lagged(_)) => None,
                Err(RecvError::Closed(_)) => return,
            };
            subscription.ack().expect("the position is stored");
            *last.lock() = value;
        }
    });

    let parse = |row: &[u8]| serde_json::from_slice::<Value>(row).expect("a row is JSON");
    for _ in io::stdin().lines() {
        let rows = mirror
            .view()
            .map(|view| view.iter().map(|(_, row)| parse(row)).collect::<Vec<_>>());
        let last = acknowledged.lock().as_deref().map(parse);
        let error = driver.error().map(|error| error.to_string());
        println!(
            "{}",
            json!({ "rows": rows, "acknowledged": last, "error": error })
        );
    }
    Ok(())
}
