//! `make bench-snapshot`: the CPU time that a server spends on `etcdctl snapshot save`.

use std::path::Path;

use bytes::Bytes;
use futures::future::try_join_all;

use crate::AnyError;
use crate::client::Connection;
use crate::load::{connect, key};
use crate::report::print_bound;
use crate::server::{self, Folder, Kind, Server};
use crate::stored::PUTS;

/// The most CPU time, as a multiple of etcd's.
const GOAL: f64 = 1.5;
/// A prime, so that its multiples scatter the keys without repeating one.
const STRIDE: usize = 7_919_993;

/// The content of a store.
#[derive(Debug, clap::Args)]
pub(crate) struct Content {
    /// The keys of the snapshot, which are put in scattered order
    #[arg(long, default_value_t = 1_000_000, requires = "snapshot")]
    keys: usize,
    /// The bytes of each value of the snapshot
    #[arg(long, default_value_t = 1000, requires = "snapshot")]
    value_bytes: usize,
}

/// Prints the median CPU time of each server, with the whole history and after a compaction. `before` is an
/// earlier build of ours.
pub(crate) async fn measure(
    content: &Content,
    rounds: u16,
    program: &Path,
    before: Option<&Path>,
    out: &Path,
) -> Result<(), AnyError> {
    std::fs::create_dir_all(out)?;
    let programs = [Some(program), Some(program), before];
    let mut servers = Vec::new();
    for (kind, program) in Kind::ALL.into_iter().zip(programs.into_iter().flatten()) {
        let server = server::start(kind, Folder::Disk, program, out).await?;
        fill(&server, content).await?;
        servers.push(server);
    }
    for state in ["whole history", "compacted"] {
        let medians = in_turns(&servers, rounds).await?;
        let mut line = format!("{state}:");
        for (kind, seconds) in Kind::ALL.iter().zip(&medians) {
            line += &format!(" {kind:?} {seconds:.2} s,");
        }
        let ratio = medians[1] / medians[0];
        println!("{line} {ratio:.2} times etcd's CPU time");
        print_bound(&format!("at most {GOAL} times"), ratio <= GOAL);
        if state != "compacted" {
            let revision = 1 + content.keys.div_ceil(PUTS) as i64;
            for server in &servers {
                let connection = Connection::connect(server.address).await?;
                connection.compact(revision).await?;
            }
        }
    }
    Ok(())
}

async fn fill(server: &Server, content: &Content) -> Result<(), AnyError> {
    let connections = connect(server).await?;
    let value = Bytes::from(vec![b'v'; content.value_bytes]);
    let count = content.keys;
    let puts = connections
        .iter()
        .enumerate()
        .map(async |(nth, connection)| {
            for first in (nth * PUTS..count).step_by(connections.len() * PUTS) {
                let numbers = first..count.min(first + PUTS);
                let keys = numbers.map(|number| key(number * STRIDE % count).into());
                connection.put_all(keys, &value).await?;
            }
            Ok::<(), AnyError>(())
        });
    try_join_all(puts).await.map(drop)
}

/// The median CPU seconds of a snapshot, for each server.
async fn in_turns(servers: &[Server], rounds: u16) -> Result<Vec<f64>, AnyError> {
    let mut seconds = vec![Vec::new(); servers.len()];
    for _ in 0..rounds {
        for (server, seconds) in servers.iter().zip(&mut seconds) {
            let connection = Connection::connect(server.address).await?;
            let start = server.processor_time()?;
            connection.snapshot().await?;
            seconds.push(server.processor_time()? - start);
        }
    }
    let median = |mut seconds: Vec<f64>| {
        seconds.sort_by(f64::total_cmp);
        seconds[seconds.len() / 2]
    };
    Ok(seconds.into_iter().map(median).collect())
}
