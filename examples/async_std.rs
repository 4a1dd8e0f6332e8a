//! A watcher in an async-std task: `cargo run --example async_std`.
//!
//! async-std is discontinued. For new programs, see the `smol` example.

use std::error::Error;
use std::time::Duration;

use async_std::task;
use kvwatch::async_std::WatchStream;
use kvwatch::{Builder, Change, RecvTimeoutError, Selector};

fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut events = WatchStream::new(hub.watch(Selector::prefix("app/"))?);
    let watching = task::spawn(async move {
        loop {
            // The timeout runs on async-std's timers.
            match events.recv_timeout(Duration::from_secs(60)).await {
                Ok(event) => println!("{event:?}"),
                Err(RecvTimeoutError::Timeout) => println!("still watching"),
                Err(RecvTimeoutError::Lagged(missed)) => println!("read the store again: {missed}"),
                Err(RecvTimeoutError::Closed(reason)) => return reason,
            }
        }
    });

    publisher.publish(Change::put("app/port", "80"))?;
    drop(publisher);
    println!("the task has ended: {}", task::block_on(watching));
    Ok(())
}
