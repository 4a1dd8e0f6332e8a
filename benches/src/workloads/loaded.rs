//! A Raft node under load: on tokio, without watches, on async-std and on plain threads.

use std::time::Duration;

use super::scale::{Scale, abbreviate};
use crate::group::Group;
use crate::jobs::{Executor, Host, Job, Loaded, Node};
use crate::peers::names::*;
use crate::row::{RowSpec, Unit};

/// Keys, and watchers per key.
type Shape = (usize, usize);

const CLIENTS: [usize; 2] = [64, 1_000];
const HUNDRED_PER_KEY: [Shape; 2] = [(1, 100), (10, 100)];
const TEN_PER_KEY: [Shape; 2] = [(100, 10), (1_000, 10)];
const ONE_PER_KEY: [Shape; 3] = [(1, 1), (1_000, 1), (100_000, 1)];

const THREAD_CLIENTS: [usize; 3] = [1, 16, 256];
const THREAD_SHAPES: [Shape; 6] = [(1, 1), (8, 1), (64, 1), (1, 8), (8, 8), (1, 64)];

const TOKIO: Host = Host::Tasks(Executor::Tokio);

/// The first readings of each node, in their order.
const READINGS: [(&str, Unit); 4] = [
    ("delivered", Unit::Deliveries),
    ("p50", Unit::Microseconds),
    ("p99", Unit::Microseconds),
    ("lost", Unit::Percent),
];

/// One mean over all shapes would hide that kvwatch's lead comes from the keys with many watchers.
pub(super) fn on_tokio(scale: Scale) -> Vec<Group> {
    let group = |title, shapes: &[Shape], headlines: [_; 2]| {
        let job = job(scale, TOKIO, &CLIENTS, shapes);
        let peers = [D_ENGINE, ROUTER, DIRECT];
        compare("Loaded", title, job, &peers, &headlines)
    };
    vec![
        group(
            "100 watchers per key",
            &HUNDRED_PER_KEY,
            [
                "a loaded Raft node, 100 watchers per key: throughput",
                "a loaded Raft node, 100 watchers per key: latency, p50",
            ],
        ),
        group(
            "1 or 10 watchers per key",
            &[&ONE_PER_KEY[..], &TEN_PER_KEY].concat(),
            [
                "a loaded Raft node, 1 or 10 watchers per key: throughput",
                "a loaded Raft node, 1 or 10 watchers per key: latency, p50",
            ],
        ),
    ]
}

pub(super) fn on_async_std(scale: Scale) -> Vec<Group> {
    let shapes = [&ONE_PER_KEY[..], &TEN_PER_KEY, &HUNDRED_PER_KEY].concat();
    let job = job(scale, Host::Tasks(Executor::AsyncStd), &CLIENTS, &shapes);
    let headline = "a loaded Raft node on async-std: throughput";
    let peers = [DIRECT_ASYNC_CHANNEL];
    vec![compare("async-std", "async-std", job, &peers, &[headline])]
}

pub(super) fn on_threads(scale: Scale) -> Vec<Group> {
    let job = job(scale, Host::Threads, &THREAD_CLIENTS, &THREAD_SHAPES);
    let headline = "a loaded Raft node on plain threads: throughput";
    let peers = [DIRECT_CROSSBEAM];
    vec![compare("Threads", "threads", job, &peers, &[headline])]
}

/// The writes with one watcher per key, beside those of the same node without watchers.
pub(super) fn limit(scale: Scale) -> Vec<Group> {
    let watched = job(scale, TOKIO, &CLIENTS, &ONE_PER_KEY);
    let unwatched = ONE_PER_KEY.map(|(keys, _)| (keys, 0));
    let unwatched = Job::Loaded(job(scale, TOKIO, &CLIENTS, &unwatched));
    let mut group = Group::new("Limit", &Job::Loaded(watched.clone()), &[OURS]);
    for (nth, node) in watched.nodes.iter().enumerate() {
        let row = RowSpec::new(name(node), Unit::Events, OURS)
            .reading((nth + 1) * Loaded::READINGS + Loaded::WRITES)
            .beside([NO_WATCHES]);
        group = group.row(row);
    }
    vec![group.case(NO_WATCHES, NO_WATCHES, unwatched)]
}

fn job(scale: Scale, host: Host, clients: &[usize], shapes: &[Shape]) -> Loaded {
    let nodes = clients.iter().flat_map(|&clients| {
        shapes.iter().map(move |&(keys, watchers_per_key)| Node {
            clients,
            keys,
            watchers_per_key,
        })
    });
    Loaded {
        host,
        nodes: nodes.collect(),
        duration: Duration::from_millis(scale.of(300) as u64),
    }
}

fn name(node: &Node) -> String {
    let clients = abbreviate(node.clients);
    let plural = if node.clients == 1 { "" } else { "s" };
    let keys = abbreviate(node.keys);
    format!(
        "{clients} client{plural}; {keys} × {}",
        node.watchers_per_key
    )
}

/// Rows for the means and for each node. `headlines` name the first means in the summary. The last peer is the map of channels.
fn compare(
    workload: &'static str,
    title: &str,
    job: Loaded,
    peers: &[&'static str],
    headlines: &[&'static str],
) -> Group {
    let mut names = vec![format!("{title}, mean")];
    names.extend(job.nodes.iter().map(name));
    let mut group = Group::new(workload, &Job::Loaded(job), &[&[OURS], peers].concat());
    for (node, name) in names.iter().enumerate() {
        for (nth, (reading, unit)) in READINGS.into_iter().enumerate() {
            let mut row = RowSpec::new(format!("{name}, {reading}"), unit, OURS)
                .reading(node * Loaded::READINGS + nth)
                .beside(peers.iter().copied())
                .headline(headlines.get(nth).copied().filter(|_| node == 0));
            if unit == Unit::Deliveries {
                row = row.at_least(0.9, &peers[peers.len() - 1..]);
            }
            group = group.row(row);
        }
    }
    group
}
