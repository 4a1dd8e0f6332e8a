//! A publisher and a stream of its events, in tokio tasks: `cargo run --example tokio --features tokio`.

use std::error::Error;

use futures_util::StreamExt;
use kvwatch::tokio::WatchStream;
use kvwatch::{Builder, Change, RecvError, Selector};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    // A watcher is a stream by itself. This adapter also uses tokio's budget and clock.
    let mut events = WatchStream::from(hub.watch(Selector::prefix("app/"))?);

    let watching = tokio::spawn(async move {
        while let Some(item) = events.next().await {
            match item {
                Ok(event) => println!("{event:?}"),
                Err(RecvError::Lagged(missed)) => println!("read the store again: {missed}"),
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    });

    for port in 80..85 {
        // If the dispatcher falls behind, this waits without blocking the thread.
        let change = Change::put("app/port", port.to_string());
        publisher.publish_async(change).await?;
    }
    publisher.close_async().await?;
    watching.await??;
    println!("the stream has ended");
    Ok(())
}
