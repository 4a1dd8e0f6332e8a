//! Workloads on what a server has stored: a long log, and a million keys.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;

use crate::AnyError;
use crate::client::Connection;
use crate::load::{connect, key, value};
use crate::server::Server;

/// Events of the log, which is longer than what a server holds in memory.
pub(crate) const EVENTS: usize = 200_000;
/// Watches that replay it, each on its own stream.
const REPLAYS: usize = 100;

const KEYS: usize = 1_000_000;
/// Puts in a transaction.
pub(crate) const PUTS: usize = 100;
/// Concurrent calls.
const CALLS: usize = 20;
const MEASURED_FOR: Duration = Duration::from_millis(2500);
/// Long enough for the work that a server defers.
const SINGLE_PUTS_FOR: Duration = Duration::from_secs(20);
const PAGE: i64 = 10;
const COUNTED: usize = 10_000;

/// Events a second that watches from the first revision on receive in all.
pub(crate) async fn replay(server: &Server) -> Result<f64, AnyError> {
    let connections = connect(server).await?;
    fill(&connections, EVENTS, 1000).await?;
    let start = Instant::now();
    let watches = (0..REPLAYS).map(|number| {
        let connection = connections[number % connections.len()].clone();
        tokio::spawn(async move {
            let mut watch = connection.watch("key:", 1, 1).await?;
            while watch.events().await? < EVENTS as u64 {}
            Ok::<(), AnyError>(())
        })
    });
    for watch in try_join_all(watches).await? {
        watch?;
    }
    Ok((REPLAYS * EVENTS) as f64 / start.elapsed().as_secs_f64())
}

/// With a million keys: the readings of [`scattered_puts`], pages of ten keys per second, counts of 10,000 keys
/// per second, the resident bytes, the seconds from a start after a kill to the first response, and single scattered puts
/// per second.
pub(crate) async fn million_keys(server: &mut Server) -> Result<Vec<f64>, AnyError> {
    let connections = connect(server).await?;
    fill(&connections, KEYS, KEYS).await?;
    let [first, sustained, slowest] = scattered_puts(&connections).await?;
    let pages = rate(&connections, async |connection| {
        let start = key(fastrand::usize(..KEYS));
        connection.range(start, key(KEYS), PAGE).await
    });
    let pages = pages.await?;
    let counts = rate(&connections, async |connection| {
        let start = fastrand::usize(..KEYS - COUNTED);
        let (start, end) = (key(start), key(start + COUNTED));
        connection.count(start, end).await
    });
    let counts = counts.await?;
    let resident = server.resident()?;
    let start = Instant::now();
    server.restart().await?;
    let connection = Connection::connect(server.address).await?;
    connection.range(key(0), key(1), PAGE).await?;
    let started = start.elapsed().as_secs_f64();
    let connections = connect(server).await?;
    let single = rate_over(SINGLE_PUTS_FOR, &connections, async |connection| {
        connection
            .put(&key(fastrand::usize(..KEYS)).into(), &value())
            .await
    });
    Ok(vec![
        first,
        sustained,
        slowest,
        pages,
        counts,
        resident,
        started,
        single.await?,
    ])
}

/// Makes a million puts, in transactions of scattered keys. Returns the puts per second at first and over the
/// whole run, which includes the work that a server defers, and the seconds of the slowest transaction.
async fn scattered_puts(connections: &[Connection]) -> Result<[f64; 3], AnyError> {
    let start = Instant::now();
    let clients = (0..CALLS).map(async |number| {
        let connection = &connections[number % connections.len()];
        let (mut early, mut slowest) = (0, Duration::ZERO);
        for _ in 0..KEYS / PUTS / CALLS {
            // Far apart, and no two the same: etcd refuses that.
            let first = fastrand::usize(..KEYS);
            let keys = (0..PUTS).map(|nth| key((first + nth * 9973) % KEYS).into());
            let sent = Instant::now();
            connection.put_all(keys, &value()).await?;
            slowest = slowest.max(sent.elapsed());
            if start.elapsed() < MEASURED_FOR {
                early += PUTS;
            }
        }
        Ok::<_, AnyError>((early, slowest))
    });
    let clients = try_join_all(clients).await?;
    let early: usize = clients.iter().map(|(early, _)| early).sum();
    let slowest = clients.iter().map(|(_, slowest)| *slowest).max();
    Ok([
        early as f64 / MEASURED_FOR.as_secs_f64(),
        KEYS as f64 / start.elapsed().as_secs_f64(),
        slowest.unwrap_or_default().as_secs_f64(),
    ])
}

/// Makes a call again and again, some at a time. Returns how many it made a second.
pub(crate) async fn rate(
    connections: &[Connection],
    call: impl AsyncFn(&Connection) -> Result<(), AnyError>,
) -> Result<f64, AnyError> {
    rate_over(MEASURED_FOR, connections, call).await
}

async fn rate_over(
    duration: Duration,
    connections: &[Connection],
    call: impl AsyncFn(&Connection) -> Result<(), AnyError>,
) -> Result<f64, AnyError> {
    let start = Instant::now();
    let calls = (0..CALLS).map(async |number| {
        let connection = &connections[number % connections.len()];
        let mut made = 0;
        while start.elapsed() < duration {
            call(connection).await?;
            made += 1;
        }
        Ok::<_, AnyError>(made)
    });
    let made: i32 = try_join_all(calls).await?.into_iter().sum();
    Ok(f64::from(made) / start.elapsed().as_secs_f64())
}

/// Puts `count` values of as many keys as `keys`, in transactions.
pub(crate) async fn fill(
    connections: &[Connection],
    count: usize,
    keys: usize,
) -> Result<(), AnyError> {
    let next = Arc::new(AtomicU64::new(0));
    let puts = (0..CALLS).map(|number| {
        let connection = connections[number % connections.len()].clone();
        let next = Arc::clone(&next);
        tokio::spawn(async move {
            loop {
                let first = next.fetch_add(PUTS as u64, Ordering::Relaxed) as usize;
                if first >= count {
                    return Ok::<(), AnyError>(());
                }
                let numbers: Range<usize> = first..first + PUTS;
                let keys = numbers.map(|number| Bytes::from(key(number % keys)));
                connection.put_all(keys, &value()).await?;
            }
        })
    });
    try_join_all(puts).await?.into_iter().collect()
}
