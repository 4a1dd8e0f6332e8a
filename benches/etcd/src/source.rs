//! A source of `kvwatch-etcd` at a real etcd: what local watchers cost it, and what it costs beside a
//! client that only counts events.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt;
use futures::future::try_join_all;
use kvwatch::{Builder, Hub, Selector};
use kvwatch_etcd::source::{EtcdSource, SourceDriver};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::AnyError;
use crate::client::Connection;
use crate::load::{PACED, key, percentiles, put_paced, value};
use crate::server::{self, Folder, Kind, Server};

/// Local watchers, each of a key of its own and in a task of its own.
const WATCHERS: usize = 100_000;
/// Events in the log that is replayed. etcd sends a thousand revisions in a response: with few of them
/// the time after the last one would be measured, and not the rate.
const REPLAYED: usize = 1_000_000;
/// Keys that a source finds when it starts.
const KEYS: usize = 1_000_000;
/// Puts in a transaction: etcd allows 128.
const PUTS: usize = 100;

/// Prints what was measured in each round, with its goal.
pub(crate) async fn measure(rounds: u16) -> Result<(), AnyError> {
    println!("| round | what | | ratio | goal |\n| --- | --- | --- | --- | --- |");
    // First and once: what other rounds have freed would be used again.
    let etcd = start().await?;
    put_keys(&etcd, KEYS).await?;
    let [settled, peak] = bootstrap(&etcd).await?;
    println!(
        "| 1 | bytes a key of {KEYS}: settled, at the peak | {settled:.0}, {peak:.0} | {:.2} | ≤ 1.3 |",
        peak / settled
    );
    for round in 1..=rounds {
        let etcd = start().await?;
        let alone = latency(&etcd, 0).await?;
        let beside = latency(&etcd, WATCHERS).await?;
        let [first, second] = [&alone, &beside].map(|times| times[0] * 1e3);
        println!(
            "| {round} | put to event, p50: alone, beside {WATCHERS} | {first:.2}, {second:.2} ms | {:.2} | ≤ 1.2 |",
            second / first
        );
        let etcd = start().await?;
        put_keys(&etcd, REPLAYED).await?;
        let counted = count(&etcd).await?;
        let published = replay(&etcd).await?;
        println!(
            "| {round} | replayed, events/s: counted, published to {WATCHERS} | {counted:.0}, {published:.0} | {:.2} | ≥ 0.9 |",
            published / counted
        );
    }
    Ok(())
}

async fn start() -> Result<Server, AnyError> {
    server::start(Kind::Etcd, Folder::Memory, Path::new(""), Path::new("")).await
}

fn source(etcd: &Server) -> EtcdSource {
    EtcdSource::to([format!("http://{}", etcd.address)]).everything()
}

/// Puts keys in transactions.
async fn put_keys(etcd: &Server, count: usize) -> Result<(), AnyError> {
    let putters = (0..4).map(|putter| async move {
        let connection = Connection::connect(etcd.address).await?;
        for first in (putter * PUTS..count).step_by(4 * PUTS) {
            let keys = (first..first + PUTS).map(|number| Bytes::from(key(number)));
            connection.put_all(keys, &value()).await?;
        }
        Ok::<(), AnyError>(())
    });
    try_join_all(putters).await?;
    Ok(())
}

/// Local watchers that receive what comes.
fn watch_keys(hub: &Hub, count: usize) -> Result<JoinSet<()>, AnyError> {
    let mut watching = JoinSet::new();
    for number in 0..count {
        let mut events = hub.watch(Selector::exact(key(number)))?;
        watching.spawn(async move { while events.next().await.is_some() {} });
    }
    Ok(watching)
}

/// The times from a put to its event at a watcher of everything, with others beside it.
async fn latency(etcd: &Server, others: usize) -> Result<Vec<f64>, AnyError> {
    let (hub, _source, driver) = source(etcd).connect().await?;
    let _following = abort_on_drop(driver);
    let _others = watch_keys(&hub, others)?;
    let mut events = hub.watch(Selector::all())?;
    let receiving = tokio::spawn(async move {
        let mut arrived = Vec::with_capacity(PACED);
        while arrived.len() < PACED && events.next().await.is_some() {
            arrived.push(Instant::now());
        }
        arrived
    });
    let putter = Connection::connect(etcd.address).await?;
    let made = put_paced(&putter, |nth| key(nth).into()).await?;
    Ok(percentiles(&made, &receiving.await?))
}

fn abort_on_drop(driver: SourceDriver) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(async { drop(driver.run().await) });
    tasks
}

/// Events a second for a client that counts them.
async fn count(etcd: &Server) -> Result<f64, AnyError> {
    let connection = Connection::connect(etcd.address).await?;
    let start = Instant::now();
    let mut watch = connection.watch("key:", 1, 2).await?;
    while watch.events().await? < REPLAYED as u64 {}
    Ok(REPLAYED as f64 / start.elapsed().as_secs_f64())
}

/// Events a second for a source with local watchers.
async fn replay(etcd: &Server) -> Result<f64, AnyError> {
    let revisions = (REPLAYED / PUTS) as u64;
    let (hub, _source, driver) = source(etcd).backfill(revisions).connect().await?;
    let _watching = watch_keys(&hub, WATCHERS)?;
    let start = Instant::now();
    let _following = abort_on_drop(driver);
    hub.wait_for_async(1 + revisions).await?;
    Ok(REPLAYED as f64 / start.elapsed().as_secs_f64())
}

/// The bytes that each key takes in a source, in the end and at most.
async fn bootstrap(etcd: &Server) -> Result<[f64; 2], AnyError> {
    fs::write("/proc/self/clear_refs", "5")?;
    let before = memory("VmRSS:")?;
    let source = source(etcd).builder(|| Builder::new().history_events(0));
    let (_hub, _source, driver) = source.connect().await?;
    let _following = abort_on_drop(driver);
    sleep(Duration::from_secs(1)).await;
    let grown = |figure| Ok::<f64, AnyError>((memory(figure)? - before) / KEYS as f64);
    Ok([grown("VmRSS:")?, grown("VmHWM:")?])
}

/// A figure of this process from Linux, in bytes.
fn memory(figure: &str) -> Result<f64, AnyError> {
    let status = fs::read_to_string("/proc/self/status")?;
    server::figure(&status, figure)
}
