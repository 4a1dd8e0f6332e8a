//! Publishing and receiving in tasks, with no adapter and no extension trait.

use std::error::Error;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::executor::block_on;
use kvwatch::{Builder, Bytes, Change, Selector, WatchOptions, WorkQueue};
use kvwatch_core::{Lineage, Writer};

pub fn main() -> Result<(), Box<dyn Error>> {
    block_on(writers())?;
    changed_keys()?;
    power_failure()?;

    let (mut queue, start) = (WorkQueue::new(), Instant::now());
    let minute = Duration::from_secs(60);
    queue.add_after_at("a", minute, start);
    println!("due: {:?}, then {:?}", queue.pop_at(start), queue.pop_at(start + minute));
    Ok(())
}

async fn writers() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let me = Writer::new();
    let mut all = hub.watch(Selector::all())?;
    let others = hub.watch_with(Selector::all(), WatchOptions::new().not_by(&me))?;
    let mut transactions = hub.watch(Selector::all())?.transactions();

    publisher.publish_async(Change::put("a", "1")).await?;
    publisher.by(&me).publish_async(Change::put("mine", "2")).await?;
    publisher.reserve_async().await?.publish(Change::put("b", "3"))?;
    publisher.publish_transaction([Change::delete("a"), Change::put("c", "4").detached()])?;
    publisher.flush_async().await?;
    println!("first: {:?}", all.recv_async().await?);
    println!("second: {:?}", all.next().await.unwrap()?);
    drop(publisher);

    let revisions = others.map(|event| event.unwrap().revision());
    println!("by others: {:?}", revisions.collect::<Vec<_>>().await);
    while let Some(transaction) = transactions.next().await {
        println!("a transaction of {}", transaction?.len());
    }
    Ok(())
}

fn changed_keys() -> Result<(), Box<dyn Error>> {
    use kvwatch::WatcherExt;

    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut changed = hub.watch(Selector::all())?.latest().keys();
    publisher.publish_transactions([
        (3, vec![Change::put("a", "1"), Change::put("b", "1")]),
        (4, vec![Change::delete("a")]),
    ])?;
    drop(publisher);
    let keys: std::collections::BTreeSet<Bytes> = changed.iter().collect::<Result<_, _>>()?;
    println!("changed: {keys:?}");
    Ok(())
}

fn power_failure() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().continues(Lineage::default()).spawn()?;
    let kept = hub.lineage().to_string();
    publisher.publish(Change::put("a", "kept"))?;
    let first = hub.bookmark();
    publisher.publish(Change::put("a", "lost"))?;
    let last = hub.bookmark();

    let (mut publisher, hub) = Builder::new().start_revision(1).continues(kept.parse()?).spawn()?;
    publisher.publish(Change::put("a", "new"))?;
    println!("resumed: {:?}", hub.watch_with("a", WatchOptions::new().after(first))?.recv()?);
    println!("refused: {:?}", hub.watch_with("a", WatchOptions::new().after(last)).unwrap_err());
    Ok(())
}
