//! The measurements. Each starts a server of its own.

use std::thread::sleep;
use std::time::{Duration, Instant};

use crate::Result;
use crate::load::{Buffer, Connection, publish};
use crate::process::{Kind, Server};

const VALUE_BYTES: usize = 100;
/// After each measured value, so that the next one finds the server idle.
const PAUSE: Duration = Duration::from_micros(300);
/// Time for a server to finish what it has begun.
const SETTLE: Duration = Duration::from_millis(200);

pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn clients(server: &Server, count: usize, query: &str) -> Result<Vec<Connection>> {
    let clients = (0..count).map(|_| Connection::watch(server.port, query));
    let clients = clients.collect::<std::io::Result<_>>()?;
    sleep(SETTLE);
    Ok(clients)
}

/// Thousands of deliveries per second of the server's CPU time. The POSTs of a burst are pipelined, and the next burst
/// starts once every client has all values.
pub(crate) fn fan_out(kind: Kind, burst: usize) -> Result<f64> {
    let (server, mut buffer) = (Server::start(kind)?, Buffer::new());
    let mut clients = clients(&server, 1_000, "key=key")?;
    let (mut publisher, requests) = (
        Connection::open(server.port)?,
        publish(VALUE_BYTES).repeat(burst),
    );
    let (before, start, mut deliveries) = (server.cpu_seconds()?, Instant::now(), 0);
    while start.elapsed() < Duration::from_secs(1) {
        publisher.send(&requests)?;
        publisher.receive_responses(burst, &mut buffer)?;
        for client in &mut clients {
            client.receive_values(burst, &mut buffer)?;
            deliveries += burst;
        }
    }
    Ok(deliveries as f64 / (server.cpu_seconds()? - before) / 1e3)
}

/// The median microseconds from sending a POST until a client has the value, for each server. They take turns with
/// each value, so that changes of the machine's speed affect all alike.
pub(crate) fn latencies(servers: &[Server]) -> Result<Vec<f64>> {
    let (request, mut buffer, mut runs) = (publish(VALUE_BYTES), Buffer::new(), Vec::new());
    for server in servers {
        let client = clients(server, 1, "key=key")?.remove(0);
        runs.push((Connection::open(server.port)?, client, Vec::new()));
    }
    for _ in 0..2_000 {
        for (publisher, client, times) in &mut runs {
            let start = Instant::now();
            publisher.send(&request)?;
            client.receive_values(1, &mut buffer)?;
            times.push(start.elapsed().as_secs_f64() * 1e6);
            publisher.receive_responses(1, &mut buffer)?;
            sleep(PAUSE);
        }
    }
    Ok(runs.into_iter().map(|run| median(run.2)).collect())
}

pub(crate) fn idle_memory(kind: Kind) -> Result<f64> {
    let server = Server::start(kind)?;
    let before = server.resident_kib()?;
    let clients = clients(&server, 10_000, "key=key")?;
    let after = server.resident_kib()?;
    // The side that closes first keeps its ports for a minute.
    drop(server);
    Ok((after - before) / clients.len() as f64)
}

/// 1,000 clients that never read, while twice the history is published.
pub(crate) fn slow_clients() -> Result<()> {
    let (mut servers, mut stuck, mut buffer) = (Vec::new(), Vec::new(), Buffer::new());
    for count in [0, 1_000] {
        let server = Server::start(Kind::Kvwatch { keys: 0 })?;
        stuck.extend(clients(&server, count, "key=key")?);
        let (mut publisher, requests) = (Connection::open(server.port)?, publish(4_096).repeat(16));
        for _ in 0..1_024 {
            publisher.send(&requests)?;
            publisher.receive_responses(16, &mut buffer)?;
        }
        servers.push(server);
    }
    let each = (servers[1].resident_kib()? - servers[0].resident_kib()?) / stuck.len() as f64;
    println!("a client that does not read holds {each:.0} KiB after 64 MiB of changes");
    let p50 = latencies(&servers)?;
    println!(
        "p50 of a reader: {:.0} µs alone, {:.0} µs beside 1,000 of them",
        p50[0], p50[1]
    );
    Ok(())
}

/// The time of one transfer, and the memory of 100 that stall. All ask for fewer keys than the mirror's selector.
pub(crate) fn states() -> Result<()> {
    const QUERY: &str = "prefix=state/0&state=true";
    for keys in [100_000, 1_000_000] {
        let (server, mut buffer) = (Server::start(Kind::Kvwatch { keys })?, Buffer::new());
        let mut times = Vec::new();
        for _ in 0..3 {
            let start = Instant::now();
            Connection::watch(server.port, QUERY)?.receive("\"key\":", keys, &mut buffer)?;
            times.push(start.elapsed().as_secs_f64() * 1e3);
        }
        let before = server.resident_kib()?;
        let stalled = clients(&server, 100, QUERY)?;
        let each = (server.resident_kib()? - before) / stalled.len() as f64;
        println!(
            "a state of {keys} keys: {:.0} ms; a stalled transfer holds {each:.0} KiB",
            median(times)
        );
    }
    Ok(())
}
