//! A Raft node under load, beside d-engine and two designs on tokio's channels.

use std::time::Duration;

use super::scale::{Scale, abbreviate};
use crate::group::Group;
use crate::jobs::{Job, Loaded, Node};
use crate::peers::names::{D_ENGINE, DIRECT, OURS, ROUTER};
use crate::row::{RowSpec, Unit};

const CLIENTS: [usize; 2] = [64, 1_000];

/// Keys, and watchers per key.
const SHAPES: [(usize, usize); 7] = [
    (1, 1),
    (1_000, 1),
    (100_000, 1),
    (1, 100),
    (10, 100),
    (100, 10),
    (1_000, 10),
];

/// The readings of each node. The summary shows the means of those with a headline.
const READINGS: [(&str, Unit, Option<&str>); 4] = [
    (
        "delivered",
        Unit::Deliveries,
        Some("a loaded Raft node: throughput"),
    ),
    (
        "p50",
        Unit::Microseconds,
        Some("a loaded Raft node: latency, p50"),
    ),
    ("p99", Unit::Microseconds, None),
    ("lost", Unit::Percent, None),
];

pub(super) fn groups(scale: Scale) -> Vec<Group> {
    let nodes = CLIENTS.map(|clients| {
        SHAPES.map(|(keys, watchers_per_key)| Node {
            clients,
            keys,
            watchers_per_key,
        })
    });
    let nodes = nodes.concat();
    let job = Job::Loaded(Loaded {
        nodes: nodes.clone(),
        duration: Duration::from_millis(scale.of(300) as u64),
    });
    let names = nodes.iter().map(|node| {
        let (clients, keys) = (abbreviate(node.clients), abbreviate(node.keys));
        format!("{clients} clients; {keys} × {}", node.watchers_per_key)
    });
    let names = ["mean".to_owned()].into_iter().chain(names);
    let peers = [D_ENGINE, ROUTER, DIRECT];
    let mut group = Group::new("Loaded", &job, &[OURS, D_ENGINE, ROUTER, DIRECT]);
    for (node, name) in names.enumerate() {
        let is_mean = node == 0;
        for (nth, (reading, unit, headline)) in READINGS.into_iter().enumerate() {
            let mut row = RowSpec::new(format!("{name}, {reading}"), unit, OURS)
                .reading(node * READINGS.len() + nth)
                .beside(peers)
                .headline(headline.filter(|_| is_mean));
            if unit == Unit::Deliveries {
                row = row.at_least(if is_mean { 1.8 } else { 0.9 }, &[DIRECT]);
            }
            group = group.row(row);
        }
    }
    vec![group]
}
