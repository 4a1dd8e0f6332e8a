//! A watcher as a stream in a smol task: `cargo run -p kvwatch-examples --example smol`.
//!
//! A watcher needs no runtime. It works in the same way on any other executor.

use std::error::Error;

use futures::StreamExt;
use kvwatch::{Builder, Change, RecvError, Selector};

fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut events = hub.watch(Selector::prefix("app/"))?;
    let watching = smol::spawn(async move {
        while let Some(item) = events.next().await {
            match item {
                Ok(event) => println!("{event:?}"),
                Err(RecvError::Lagged(missed)) => println!("read the store again: {missed}"),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    });

    publisher.publish(Change::put("app/port", "80"))?;
    drop(publisher);
    Ok(smol::block_on(watching)?)
}
