//! A watcher in an async-std task: `cargo run -p kvwatch-examples --example async_std`.
//!
//! async-std is discontinued. For new programs, see the `smol` example.

use std::error::Error;
use std::time::Duration;

use async_std::{future::timeout, task};
use kvwatch::{Builder, Change, RecvError, Selector};

fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut watcher = hub.watch(Selector::prefix("app/"))?;
    let watching = task::spawn(async move {
        loop {
            // A receive that times out has consumed nothing.
            match timeout(Duration::from_secs(60), watcher.recv_async()).await {
                Ok(Ok(event)) => println!("{event:?}"),
                Ok(Err(RecvError::Lagged(missed))) => println!("read the store again: {missed}"),
                Ok(Err(RecvError::Closed(reason))) => return reason,
                Err(_) => println!("still watching"),
            }
        }
    });

    publisher.publish(Change::put("app/port", "80"))?;
    drop(publisher);
    println!("the task has ended: {}", task::block_on(watching));
    Ok(())
}
