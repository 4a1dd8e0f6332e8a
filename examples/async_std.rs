//! A stream of events in an async-std task: `cargo run --example async_std --features async-std`.
//!
//! async-std is discontinued. On smol or any other executor, use the watcher itself as the stream.

use std::error::Error;
use std::time::Duration;

use async_std::stream::StreamExt;
use async_std::task;
use kvwatch::async_std::WatchStream;
use kvwatch::{Builder, Change, RecvError, Selector};

fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut events = WatchStream::from(hub.watch(Selector::prefix("app/"))?);

    // The adapter adds timeouts on async-std's clock. A receive that times out consumes nothing.
    let nothing = task::block_on(events.recv_timeout(Duration::from_millis(10)));
    println!("{nothing:?}");

    let watching = task::spawn(async move {
        while let Some(item) = events.next().await {
            match item {
                Ok(event) => println!("{event:?}"),
                Err(RecvError::Lagged(missed)) => println!("read the store again: {missed}"),
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    });

    publisher.publish(Change::put("app/port", "80"))?;
    drop(publisher);
    task::block_on(watching)?;
    println!("the stream has ended");
    Ok(())
}
