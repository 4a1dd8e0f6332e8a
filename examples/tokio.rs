//! A publisher and a watcher in tokio tasks: `cargo run -p kvwatch-examples --example tokio`.

use std::error::Error;
use std::time::Duration;

use kvwatch::{Builder, Change, RecvError, Selector};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut watcher = hub.watch(Selector::prefix("app/"))?;

    let watching = tokio::spawn(async move {
        let minute = Duration::from_secs(60);
        loop {
            tokio::select! {
                // If the other branch wins, the next receive gets the event.
                received = watcher.recv_async() => match received {
                    Ok(event) => println!("{event:?}"),
                    Err(RecvError::Lagged(missed)) => println!("read the store again: {missed}"),
                    Err(RecvError::Closed(reason)) => return reason,
                },
                () = tokio::time::sleep(minute) => println!("nothing for a minute"),
            }
        }
    });

    for port in 80..85 {
        // If the dispatcher falls behind, this waits without blocking the thread.
        let permit = publisher.reserve_async().await?;
        // A store commits here. No await follows, so a cancelled task loses no event.
        permit.publish(Change::put("app/port", port.to_string()))?;
    }
    drop(publisher);
    println!("the task has ended: {}", watching.await?);
    Ok(())
}
