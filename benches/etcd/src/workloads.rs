//! The workloads and their readings.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::ValueEnum;
use futures::future::try_join_all;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::AnyError;
use crate::beside;
use crate::client::Connection;
use crate::kubernetes;
use crate::load::{PACED, connect, key, on_one_thread, percentiles, put_paced, value};
use crate::reads::reads;
use crate::server::Server;
use crate::stored;
use crate::watches::{Readers, watch};

/// Distinct keys.
const KEYS: usize = 1000;

/// Concurrent puts of the workloads that put as fast as possible.
const CONCURRENT_PUTS: usize = 250;
const PUT_FOR: Duration = Duration::from_millis(2500);
const WARM_UP: Duration = Duration::from_millis(500);

/// Watches of the one prefix.
const WATCHES: usize = 1000;
/// Concurrent puts under that prefix.
const CONCURRENT_HOT_PUTS: usize = 100;

const IDLE: usize = 5000;

/// A workload that takes longer hangs.
const HANG: Duration = Duration::from_secs(300);

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Workload {
    /// As many puts as possible, of 1,000 keys, without a watcher
    Puts,
    /// The same with 100 streams, each with a watch of one key
    Puts100,
    /// The same with 1,000
    Puts1000,
    /// 1,000 watches of one prefix, each on its own stream
    Streams1000,
    /// 1,000 watches of one prefix, on 10 streams
    Streams10,
    /// 500 puts a second, and one watch that receives them
    Latency,
    /// 5,000 streams with one watch each, without events
    Idle,
    /// 100 watches that replay 200,000 events
    Replay,
    /// Keep-alives and reads of one key, while four clients replay the log
    Beside,
    /// 100,000 keys of 1 KiB: reads of one, and lists in pages beside writes
    Reads,
    /// A million keys: transactions, pages, counts, and a new start
    Million,
    /// The calls of Kubernetes: updates that compare, leases, lists in pages, and 1,000 watches
    Kubernetes,
}

/// The unit of a reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    PutsPerSecond,
    EventsPerSecond,
    CallsPerSecond,
    Seconds,
    Bytes,
}

/// A reading of a workload, one row of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) what: &'static str,
    pub(crate) unit: Unit,
    /// The goal: how many times better than etcd.
    pub(crate) goal: Option<f64>,
}

impl Workload {
    pub(crate) const ALL: [Self; 12] = [
        Self::Puts,
        Self::Puts100,
        Self::Puts1000,
        Self::Streams1000,
        Self::Streams10,
        Self::Latency,
        Self::Idle,
        Self::Replay,
        Self::Beside,
        Self::Reads,
        Self::Million,
        Self::Kubernetes,
    ];

    /// The readings that [`run`](Self::run) returns.
    pub(crate) fn rows(self) -> Vec<Row> {
        let row = |what, unit, goal| Row { what, unit, goal };
        let after = |what| row(what, Unit::Bytes, None);
        match self {
            Self::Puts => vec![
                row("puts, no watcher", Unit::PutsPerSecond, Some(1.0)),
                after("  resident after it"),
            ],
            Self::Puts100 => vec![row("puts, 100 watchers", Unit::PutsPerSecond, Some(1.0))],
            Self::Puts1000 => vec![row("puts, 1,000 watchers", Unit::PutsPerSecond, Some(1.0))],
            Self::Streams1000 => vec![
                row(
                    "1,000 watches, 1,000 streams",
                    Unit::EventsPerSecond,
                    Some(2.0),
                ),
                after("  resident after it"),
            ],
            Self::Streams10 => vec![
                row(
                    "1,000 watches, 10 streams",
                    Unit::EventsPerSecond,
                    Some(2.0),
                ),
                after("  resident after it"),
            ],
            Self::Latency => vec![
                row("put to event, p50", Unit::Seconds, Some(1.0)),
                row("put to event, p99", Unit::Seconds, Some(1.0)),
            ],
            Self::Idle => vec![row("5,000 idle streams", Unit::Bytes, Some(2.0))],
            Self::Replay => vec![row(
                "100 watches replay 200,000 events",
                Unit::EventsPerSecond,
                Some(2.0),
            )],
            Self::Beside => vec![
                row("keep-alive beside 4 replays, p99", Unit::Seconds, Some(1.0)),
                row("  slowest of 500", Unit::Seconds, Some(1.0)),
                row("read beside 4 replays, p99", Unit::Seconds, Some(1.0)),
                row("  slowest of 500", Unit::Seconds, Some(1.0)),
                row("  replayed meanwhile", Unit::EventsPerSecond, Some(1.0)),
            ],
            Self::Reads => vec![
                row(
                    "100,000 keys of 1 KiB: reads of one",
                    Unit::CallsPerSecond,
                    Some(1.0),
                ),
                row("  a list in pages of 500", Unit::Seconds, Some(1.0)),
                row("  after a put of another key", Unit::Seconds, Some(1.0)),
                row("  beside 500 puts per second", Unit::Seconds, Some(1.0)),
                after("  resident after it"),
                row(
                    "  a list after a sixth has changed",
                    Unit::Seconds,
                    Some(1.0),
                ),
            ],
            Self::Million => vec![
                row(
                    "a million keys: txns of 100 scattered puts",
                    Unit::PutsPerSecond,
                    Some(1.0),
                ),
                row("  over a million puts", Unit::PutsPerSecond, Some(1.0)),
                row("  the slowest txn", Unit::Seconds, None),
                row("  pages of 10 keys", Unit::CallsPerSecond, Some(1.0)),
                row("  counts of 10,000 keys", Unit::CallsPerSecond, Some(1.0)),
                after("  resident after it"),
                row(
                    "  from a start to the first answer",
                    Unit::Seconds,
                    Some(1.0),
                ),
                row("  single scattered puts", Unit::PutsPerSecond, Some(1.0)),
            ],
            Self::Kubernetes => vec![
                row("the calls of Kubernetes", Unit::CallsPerSecond, Some(1.0)),
                row("  an update at a fixed rate, p99", Unit::Seconds, Some(1.0)),
            ],
        }
    }

    pub(crate) async fn run(self, server: &mut Server) -> Result<Vec<f64>, AnyError> {
        let run = async {
            match self {
                Self::Puts => {
                    let puts = puts(server, 0).await?;
                    Ok(vec![puts, server.resident()?])
                }
                Self::Puts100 => Ok(vec![puts(server, 100).await?]),
                Self::Puts1000 => Ok(vec![puts(server, 1000).await?]),
                Self::Streams1000 => {
                    let events = fan_out(server, WATCHES, 1, 2000).await?;
                    Ok(vec![events, server.resident()?])
                }
                Self::Streams10 => {
                    let events = fan_out(server, 10, WATCHES / 10, 8000).await?;
                    Ok(vec![events, server.resident()?])
                }
                Self::Replay => Ok(vec![stored::replay(server).await?]),
                Self::Beside => beside::replays(server).await,
                Self::Reads => reads(server).await,
                Self::Million => stored::million_keys(server).await,
                Self::Kubernetes => kubernetes::calls(server).await,
                Self::Latency => on_one_thread(latency(server)),
                Self::Idle => {
                    let connections = connect(server).await?;
                    let _watches = watch(&connections, IDLE, 1, key).await?;
                    // By then the memory of setting them up is released.
                    sleep(Duration::from_secs(2)).await;
                    Ok(vec![server.resident()?])
                }
            }
        };
        timeout(HANG, run).await.map_err(|_| "the workload hangs")?
    }
}

/// Puts the keys that `next_key` returns, `concurrent` at a time, until it returns none.
async fn put_all(
    connections: &[Connection],
    concurrent: usize,
    next_key: impl Fn() -> Option<Bytes> + Send + Sync + 'static,
) -> Result<(), AnyError> {
    let next_key = Arc::new(next_key);
    let putters = (0..concurrent).map(|number| {
        let connection = connections[number % connections.len()].clone();
        let next_key = Arc::clone(&next_key);
        tokio::spawn(async move {
            let value = value();
            while let Some(key) = next_key() {
                connection.put(&key, &value).await?;
            }
            Ok::<(), AnyError>(())
        })
    });
    for result in try_join_all(putters).await? {
        result?;
    }
    Ok(())
}

/// Puts a second, over all keys in turn.
async fn puts(server: &Server, watchers: usize) -> Result<f64, AnyError> {
    let connections = connect(server).await?;
    let readers = Readers::of(watch(&connections, watchers, 1, key).await?);
    let keys: Vec<Bytes> = (0..KEYS).map(|number| key(number).into()).collect();
    let count = Arc::new(AtomicU64::new(0));
    let start = Instant::now();
    let counted = Arc::clone(&count);
    let putting = put_all(&connections, CONCURRENT_PUTS, move || {
        let nth = counted.fetch_add(1, Ordering::Relaxed);
        (start.elapsed() < WARM_UP + PUT_FOR).then(|| keys[nth as usize % KEYS].clone())
    });
    let counting = async {
        sleep(WARM_UP).await;
        let (begun, before) = (Instant::now(), count.load(Ordering::Relaxed));
        sleep(PUT_FOR - Duration::from_millis(100)).await;
        let made = count.load(Ordering::Relaxed) - before;
        made as f64 / begun.elapsed().as_secs_f64()
    };
    let (put, rate) = futures::join!(putting, counting);
    put?;
    readers.stop().await?;
    Ok(rate)
}

/// Events a second, from the first put until the last watch has received its last event.
async fn fan_out(
    server: &Server,
    streams: usize,
    watches: usize,
    puts: u64,
) -> Result<f64, AnyError> {
    let connections = connect(server).await?;
    let hot = watch(&connections, streams, watches, |_| "hot:".to_owned()).await?;
    let due = puts * watches as u64;
    let start = Instant::now();
    let readers = hot.into_iter().map(|mut watch| {
        tokio::spawn(async move {
            while watch.events().await? < due {}
            Ok::<_, AnyError>(watch)
        })
    });
    let readers: Vec<JoinHandle<_>> = readers.collect();
    let made = AtomicU64::new(0);
    // A connection of its own, so that puts do not queue behind watch responses.
    let putters = [Connection::connect(server.address).await?];
    put_all(&putters, CONCURRENT_HOT_PUTS, move || {
        let nth = made.fetch_add(1, Ordering::Relaxed);
        (nth < puts).then(|| format!("hot:{:012}", nth % KEYS as u64).into())
    })
    .await?;
    let mut read = Vec::new();
    for reader in readers {
        read.push(reader.await??);
    }
    Ok((due * streams as u64) as f64 / start.elapsed().as_secs_f64())
}

/// Median and 99th percentile of the time from before a put until its event has arrived.
async fn latency(server: &Server) -> Result<Vec<f64>, AnyError> {
    let putter = Connection::connect(server.address).await?;
    let watcher = Connection::connect(server.address).await?;
    let mut watch = watcher.watch(&key(0), 1, 0).await?;
    let reader = tokio::spawn(async move {
        let mut arrived = Vec::with_capacity(PACED);
        while arrived.len() < PACED {
            let events = watch.events().await?;
            arrived.resize(events as usize, Instant::now());
        }
        Ok::<_, AnyError>(arrived)
    });
    let made = put_paced(&putter, |_| key(0).into()).await?;
    Ok(percentiles(&made, &reader.await??))
}
