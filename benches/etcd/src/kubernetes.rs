//! The calls that the API server of Kubernetes makes: it updates objects if they are as it knows them, gives
//! events a lease, lists resources in pages, and watches them.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::interval_at;

use crate::AnyError;
use crate::client::Connection;
use crate::load::{connect, key, percentile};
use crate::server::Server;
use crate::watches::{Readers, watch};

const OBJECTS: usize = 10_000;
const OBJECT: Bytes = Bytes::from_static(&[b'o'; 1024]);
/// The objects of one resource.
const RESOURCE: usize = 1000;
const PAGE: usize = 500;
/// Each has ten objects.
const WATCHES: usize = OBJECTS / 10;
const CLIENTS: usize = 20;
const MEASURED_FOR: Duration = Duration::from_millis(2500);
/// Long enough for many checkpoints, which decide the 99th percentile.
const PACED_FOR: Duration = Duration::from_secs(60);
const PACE: Duration = Duration::from_millis(2);

/// Returns the calls a second, and the seconds that an update takes at a fixed pace, as the 99th percentile.
pub(crate) async fn calls(server: &Server) -> Result<Vec<f64>, AnyError> {
    let connections = connect(server).await?;
    for first in (0..OBJECTS).step_by(100) {
        let keys = (first..first + 100).map(|number| key(number).into());
        connections[0].put_all(keys, &OBJECT).await?;
    }
    let prefix = |number| format!("key:{number:011}");
    let readers = Readers::of(watch(&connections, WATCHES, 1, prefix).await?);
    let start = Instant::now();
    let clients = run(&connections, MEASURED_FOR, None).await?;
    let calls: u32 = clients.iter().map(|client| client.calls).sum();
    let rate = f64::from(calls) / start.elapsed().as_secs_f64();
    let clients = run(&connections, PACED_FOR, Some(PACE)).await?;
    readers.stop().await?;
    let mut updates = Vec::from_iter(clients.into_iter().flat_map(|client| client.updates));
    updates.sort_unstable_by(f64::total_cmp);
    Ok(vec![rate, percentile(&updates, 99)])
}

/// Lets the clients take steps in turns at this pace, or else as fast as they can.
async fn run(
    connections: &[Connection],
    duration: Duration,
    pace: Option<Duration>,
) -> Result<Vec<Client>, AnyError> {
    let start = Instant::now();
    let clients = (0..CLIENTS).map(|number| {
        let mut client = Client {
            connection: connections[number % connections.len()].clone(),
            lease: 0,
            calls: 0,
            updates: Vec::new(),
        };
        let mut clock = pace
            .map(|pace| interval_at((start + pace * number as u32).into(), pace * CLIENTS as u32));
        tokio::spawn(async move {
            while start.elapsed() < duration {
                // A step counts from when it was due, so that a stall shows in all steps that it delays.
                let due = match &mut clock {
                    Some(clock) => clock.tick().await.into(),
                    None => Instant::now(),
                };
                client.step(due).await?;
            }
            Ok(client)
        })
    });
    try_join_all(clients).await?.into_iter().collect()
}

struct Client {
    connection: Connection,
    /// The last lease; 0 for none.
    lease: i64,
    calls: u32,
    /// The seconds that each update took.
    updates: Vec<f64>,
}

impl Client {
    /// Of ten steps, seven update an object, one notes an event, one renews its lease, and one lists a resource.
    async fn step(&mut self, due: Instant) -> Result<(), AnyError> {
        let object = fastrand::usize(..OBJECTS);
        match fastrand::u8(..10) {
            0 => {
                let first = object / RESOURCE * RESOURCE;
                for page in (first..first + RESOURCE).step_by(PAGE) {
                    let (start, end) = (key(page), key(first + RESOURCE));
                    self.connection.range(start, end, PAGE as i64).await?;
                    self.calls += 1;
                }
            }
            1 => {
                self.lease = fastrand::i64(1..);
                self.connection.grant(self.lease).await?;
                let event = format!("event:{}", self.lease).into();
                self.connection.create(event, OBJECT, self.lease).await?;
                self.calls += 2;
            }
            2 if self.lease != 0 => {
                self.connection.keep_alive(self.lease).await?;
                self.calls += 1;
            }
            _ => {
                self.connection.update(key(object).into(), OBJECT).await?;
                self.updates.push(due.elapsed().as_secs_f64());
                self.calls += 1;
            }
        }
        Ok(())
    }
}
