//! `make bench-http`: kvwatch's router beside axum with tokio's broadcast, and nginx with Nchan. It needs Linux.
//!
//! Each server is a process with one worker thread. It gets each value in a POST, and sends it to all clients as a
//! server-sent event. The servers take turns, and every figure is a median.

mod load;
mod process;
mod servers;
mod workloads;

use process::{Kind, Server};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const KINDS: [Kind; 3] = [Kind::Kvwatch { keys: 0 }, Kind::Axum, Kind::Nchan];
const ROUNDS: usize = 3;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["serve", "kvwatch", keys] => servers::kvwatch(keys.parse()?),
        ["serve", "axum"] => servers::axum_broadcast(),
        ["peers"] => peers(),
        ["latency"] => latency(),
        ["slow"] => workloads::slow_clients(),
        ["state"] => workloads::states(),
        [] => peers()
            .and_then(|()| workloads::slow_clients())
            .and_then(|()| workloads::states()),
        _ => Err("usage: kvwatch-bench-http [peers|latency|slow|state]".into()),
    }
}

fn peers() -> Result<()> {
    println!("| | kvwatch | axum with broadcast | nginx with Nchan |\n| --- | --- | --- | --- |");
    let rate = "thousand deliveries per CPU second, 1,000 clients";
    compare(&format!("{rate}, bursts of 100"), |kind| {
        workloads::fan_out(kind, 100)
    })?;
    compare(&format!("{rate}, bursts of 10"), |kind| {
        workloads::fan_out(kind, 10)
    })?;
    compare(&format!("{rate}, one at a time"), |kind| {
        workloads::fan_out(kind, 1)
    })?;
    latency()?;
    compare("KiB per idle client, at 10,000", workloads::idle_memory)
}

fn latency() -> Result<()> {
    let servers: Result<Vec<Server>> = KINDS.into_iter().map(Server::start).collect();
    print_row(
        "p50 from the POST to one client, µs",
        &workloads::latencies(&servers?)?,
    );
    Ok(())
}

fn compare(name: &str, measure: impl Fn(Kind) -> Result<f64>) -> Result<()> {
    let mut results = KINDS.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        for (kind, results) in KINDS.iter().zip(&mut results) {
            results.push(measure(*kind)?);
        }
    }
    print_row(name, &results.map(workloads::median));
    Ok(())
}

fn print_row(name: &str, figures: &[f64]) {
    let cells = Vec::from_iter(figures.iter().map(|figure| format!("{figure:.1}")));
    println!("| {name} | {} |", cells.join(" | "));
}
