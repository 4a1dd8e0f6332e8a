//! Reads of 100,000 keys of 1 KiB: one by one, and as lists in pages at one revision, as Kubernetes makes them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::time::interval;

use crate::AnyError;
use crate::client::Connection;
use crate::load::{connect, key};
use crate::server::Server;
use crate::stored::{PUTS, rate};

const KEYS: usize = 100_000;
const OBJECT: Bytes = Bytes::from_static(&[b'o'; 1024]);
const PAGE: usize = 500;
const PUT_EVERY: Duration = Duration::from_millis(2);

/// Returns the reads of one key per second. Then the seconds of a list: of an unchanged store, after one put of
/// another key, and beside puts of its own keys. Then the resident bytes, and a list after a sixth of the keys has changed.
pub(crate) async fn reads(server: &Server) -> Result<Vec<f64>, AnyError> {
    let connections = connect(server).await?;
    let (reader, writer) = (&connections[0], &connections[1]);
    for first in (0..KEYS).step_by(PUTS) {
        let keys = (first..first + PUTS).map(|number| key(number).into());
        writer.put_all(keys, &OBJECT).await?;
    }
    // An empty store is at revision 1.
    let revision = 1 + (KEYS / PUTS) as i64;
    let single = rate(&connections, async |connection| {
        connection
            .range(key(fastrand::usize(..KEYS)), String::new(), 0)
            .await
    });
    let single = single.await?;
    let unchanged = list(reader, revision).await?;
    writer.put(&"other".into(), &OBJECT).await?;
    let after_put = list(reader, revision).await?;
    // Each list has its own revision, because a server may remember counts.
    let beside_puts = tokio::select! {
        listed = list(reader, revision + 1) => listed?,
        failed = put_for_ever(writer) => failed?,
    };
    let mut readings = vec![
        single,
        unchanged,
        after_put,
        beside_puts,
        server.resident()?,
    ];
    let changed = Vec::from_iter((0..KEYS).step_by(6).map(|number| Bytes::from(key(number))));
    for keys in changed.chunks(PUTS) {
        writer.put_all(keys.iter().cloned(), &OBJECT).await?;
    }
    readings.push(list(reader, revision + 2).await?);
    Ok(readings)
}

async fn list(connection: &Connection, revision: i64) -> Result<f64, AnyError> {
    let start = Instant::now();
    for first in (0..KEYS).step_by(PAGE) {
        connection
            .range_at(key(first), key(KEYS), PAGE as i64, revision)
            .await?;
    }
    Ok(start.elapsed().as_secs_f64())
}

async fn put_for_ever(connection: &Connection) -> Result<f64, AnyError> {
    let mut pace = interval(PUT_EVERY);
    loop {
        pace.tick().await;
        connection
            .put(&key(fastrand::usize(..KEYS)).into(), &OBJECT)
            .await?;
    }
}
