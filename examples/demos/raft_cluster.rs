//! Three Raft nodes (openraft) in one process, with a watcher and a mirror on each.
//!
//! ```text
//!   write ─▶ leader ─▶ the log of every node ─▶ apply ────────────▶ publish_transactions ─▶ watchers, mirrors
//!                └───▶ a node that fell too far behind ─▶ install_snapshot ─▶ resync ─▶ the same
//! ```
//!
//! [`state_machine`] and [`grpc`] are the parts that a store on Raft needs; `docs/library/raft.md` explains them. The rest is a
//! log, a network and a cluster in memory.

pub mod cluster;
pub mod grpc;
pub mod log;
pub mod network;
pub mod servers;
pub mod state_machine;

use std::io::Write;
use std::time::Duration;

use clap::Parser;
use kvwatch::tokio::WatchStream;
use kvwatch::{Builder, Change, Mirror, RecvError, Revision, Selector, WatchOptions};
use tokio::runtime::Runtime;

use crate::AnyError;
use cluster::{Cluster, Node};
use servers::Servers;

const NODES: u64 = 3;
/// The identity of the cluster's history, equal on every node: bookmarks are valid on all of them.
const CLUSTER: u64 = 0x5eed;
/// The prefix of the keys that are watched.
const PREFIX: &str = "config/";

/// Runs three Raft nodes. A follower is cut off until it needs a snapshot, and then the leader is cut
/// off. Checks that the watchers and mirrors of every node are told of every change, or of the
/// revisions that they missed.
#[derive(Debug, Parser)]
#[command(name = "raft_cluster")]
pub struct Args {
    /// The number of writes while the follower is cut off
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub writes: u32,
    /// Serve etcd's API on each node instead, and cut off and restart the nodes in turn until Ctrl-C
    #[arg(long, conflicts_with = "writes")]
    pub serve: bool,
}

/// Runs the example, and writes a report to `out`.
///
/// # Errors
/// If a node stops, or a client is not told what it should be.
pub fn run(args: &Args, out: &mut impl Write) -> Result<(), AnyError> {
    Runtime::new()?.block_on(async {
        let options = || Builder::new().epoch(CLUSTER);
        let cluster = Cluster::start(NODES, Cluster::config(), options).await?;
        if args.serve {
            return serve(cluster, out).await;
        }
        let clients = cluster.nodes().map(|(id, node)| Client::connect(id, node));
        let mut clients: Vec<Client> = clients.collect::<Result<_, _>>()?;

        let written = cluster
            .write(vec![Change::put("config/port", "80")])
            .await?;
        writeln!(out, "revision {written} is written")?;
        for client in &mut clients {
            client.receive_until(written, out).await?;
        }
        miss_a_snapshot(args.writes, &cluster, &mut clients, out).await?;
        change_the_leader(&cluster, &mut clients, out).await?;

        let state = cluster.node(cluster.leader().await).store.state();
        for client in &clients {
            let view = client.mirror.wait_for_async(state.revision()).await?;
            if !view.iter().eq(&state.data) {
                return Err(format!("the mirror of node {} is not the state", client.node).into());
            }
        }
        cluster.stop().await?;
        writeln!(out, "every mirror has the state of the cluster")?;
        Ok(())
    })
}

/// Counts up a key for clients of gRPC, while one node after the other fails.
async fn serve(mut cluster: Cluster, out: &mut impl Write) -> Result<(), AnyError> {
    let mut servers = Servers::start(&cluster)?;
    let endpoints = servers.endpoints();
    writeln!(
        out,
        "etcdctl --endpoints {endpoints} watch --prefix {PREFIX}"
    )?;
    for count in 0_u64.. {
        let id = count / 30 % NODES + 1;
        match count % 30 {
            10 => {
                writeln!(out, "node {id} is cut off")?;
                cluster.network.cut_off(id);
            }
            20 => {
                writeln!(out, "node {id} is back")?;
                cluster.network.mend(id);
            }
            29 => {
                writeln!(out, "node {id} restarts")?;
                servers.restart(&mut cluster, id).await?;
            }
            _ => {}
        }
        cluster
            .write(vec![Change::put("config/count", count.to_string())])
            .await?;
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    Ok(())
}

/// Cuts a follower off until the others have purged the entries that it needs.
async fn miss_a_snapshot(
    writes: u32,
    cluster: &Cluster,
    clients: &mut [Client],
    out: &mut impl Write,
) -> Result<(), AnyError> {
    let follower = cluster.leader().await % NODES + 1;
    writeln!(out, "node {follower}, a follower, is cut off")?;
    cluster.network.cut_off(follower);
    for number in 0..writes {
        let change = Change::put("config/limit", number.to_string());
        cluster.write(vec![change]).await?;
    }
    let written = cluster.write(vec![Change::delete("config/port")]).await?;
    for (id, _) in cluster.nodes().filter(|(id, _)| *id != follower) {
        cluster.wait_for(id, written).await;
        cluster.compact(id).await?;
    }
    writeln!(
        out,
        "the others have purged their logs up to {written}; node {follower} is back"
    )?;
    cluster.network.mend(follower);

    // All of them: a client amid the revisions that the snapshot replaced could not resume on that node.
    for client in clients {
        let lags = client.receive_until(written, out).await?;
        if client.node == follower && lags != 1 {
            return Err(format!("{lags} lags for one snapshot at node {follower}").into());
        }
    }
    Ok(())
}

/// Cuts the leader off. Its client resumes on the next leader, at the same position.
async fn change_the_leader(
    cluster: &Cluster,
    clients: &mut [Client],
    out: &mut impl Write,
) -> Result<(), AnyError> {
    let old = cluster.leader().await;
    writeln!(out, "node {old}, the leader, is cut off")?;
    cluster.network.cut_off(old);
    let written = cluster
        .write(vec![Change::put("config/port", "443")])
        .await?;
    let new = cluster.leader().await;
    writeln!(
        out,
        "node {new} leads, and the client of node {old} goes on there"
    )?;
    clients[old as usize - 1].move_to(new, cluster.node(new))?;
    for client in clients {
        client.receive_until(written, out).await?;
    }
    Ok(())
}

/// A client of one node.
struct Client {
    node: u64,
    watch: WatchStream,
    mirror: Mirror,
}

impl Client {
    fn connect(id: u64, node: &Node) -> Result<Self, AnyError> {
        Ok(Self {
            node: id,
            watch: WatchStream::new(node.hub.watch(Selector::prefix(PREFIX))?),
            mirror: node.mirror(Selector::prefix(PREFIX))?,
        })
    }

    /// Resumes on another node, after the last event that was received.
    fn move_to(&mut self, id: u64, node: &Node) -> Result<(), AnyError> {
        let options = WatchOptions::new().after(self.watch.get_ref().bookmark());
        let watcher = node.hub.watch_with(Selector::prefix(PREFIX), options)?;
        self.node = id;
        self.watch = WatchStream::new(watcher);
        self.mirror = node.mirror(Selector::prefix(PREFIX))?;
        Ok(())
    }

    /// Prints what the watcher receives up to this revision, and the state that the mirror has then.
    /// Returns the number of lags. Each must heal.
    async fn receive_until(
        &mut self,
        revision: Revision,
        out: &mut impl Write,
    ) -> Result<usize, AnyError> {
        let mut lags = 0;
        while self.watch.get_ref().bookmark().revision < revision {
            match self.watch.recv().await {
                Ok(event) => writeln!(
                    out,
                    "  node {}, revision {}: {} = {:?}",
                    self.node,
                    event.revision(),
                    event.key(),
                    event.value()
                )?,
                Err(RecvError::Lagged(lagged)) => {
                    writeln!(out, "  node {}: {lagged}", self.node)?;
                    if !lagged.heals {
                        return Err(format!("a client missed {lagged:?}").into());
                    }
                    lags += 1;
                }
                Err(error) => return Err(error.into()),
            }
        }
        let view = self.mirror.wait_for_async(revision).await?;
        let text = |bytes| String::from_utf8_lossy(bytes);
        let entries = view
            .iter()
            .map(|(key, value)| text(key) + "=" + text(value));
        let entries: Vec<_> = entries.collect();
        writeln!(out, "  node {}, mirror: {}", self.node, entries.join(" "))?;
        Ok(lags)
    }
}
