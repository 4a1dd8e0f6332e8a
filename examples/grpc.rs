//! An apply loop with two watchers: a task, and `etcdctl watch --prefix app/`.
//! `cargo run -p kvwatch-examples --example grpc --features etcd -- 127.0.0.1:2379`

use std::error::Error;
use std::time::Duration;

use kvwatch::{Builder, Change, Publisher, RecvError, Selector, Watcher};
use kvwatch_etcd::{Etcd, clock_revision};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// Applies an entry every 200 ms. Its index is its revision. Every other entry changes nothing.
async fn apply(mut publisher: Publisher) -> Result<()> {
    for index in publisher.revision() + 1.. {
        // Reserve before the commit, so that Ctrl-C cannot fall between a commit and its publish.
        let permit = publisher.reserve_async().await?;
        let change = (index % 2 == 0).then(|| Change::put("app/index", format!("{index}")));
        permit.publish_transactions([(index, change)])?;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

async fn print(mut watcher: Watcher) -> Result<()> {
    loop {
        match watcher.recv_async().await {
            Ok(event) => println!("{event:?}"),
            Err(RecvError::Lagged(missed)) => println!("read the store again: {missed}"),
            Err(RecvError::Closed(_)) => return Ok(()),
        }
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let address = std::env::args().nth(1).ok_or("usage: grpc ADDRESS")?;
    // This store keeps nothing. A real one passes the index of its last applied entry.
    let (publisher, hub) = Builder::new().last_commit(clock_revision()?).spawn()?;
    let embedded = print(hub.watch(Selector::prefix("app/"))?);
    let remote = async { Ok(Etcd::for_hub(hub).build().serve(address).await?) };
    // Ctrl-C drops the publisher. Both watchers get the remaining events, and then end.
    let store = async {
        tokio::select! {
            failed = apply(publisher) => failed,
            signal = tokio::signal::ctrl_c() => Ok(signal?),
        }
    };
    tokio::try_join!(store, embedded, remote)?;
    Ok(())
}
