//! Latency in a stream: events at fixed rates.

use super::scale::{Scale, abbreviate};
use crate::group::Group;
use crate::jobs::{Job, Latency, Pace, ReceiverKind};
use crate::peers::names::*;
use crate::row::{RowSpec, Unit};

/// The number of watchers, and the events a second. More deliveries than these take the processors
/// of a small machine for themselves, and then nothing keeps the rate.
const LOADS: [(usize, u32); 5] = [
    (1, 10_000),
    (1, 100_000),
    (1, 1_000_000),
    (100, 10_000),
    (100, 100_000),
];
/// Each round publishes for this part of a second.
const PART_OF_SECOND: usize = 3;

pub(super) fn groups(scale: Scale) -> Vec<Group> {
    let kinds = [
        (ReceiverKind::Thread, "blocking"),
        (ReceiverKind::Task, "tokio tasks"),
    ];
    let mut groups = Vec::new();
    for (watchers, rate) in LOADS {
        for (receiver, name) in kinds {
            // The workload `threads` has many threads that block.
            if watchers == 1 || receiver == ReceiverKind::Task {
                groups.push(group(scale, watchers, rate, receiver, name));
            }
        }
    }
    groups
}

fn group(scale: Scale, watchers: usize, rate: u32, receiver: ReceiverKind, name: &str) -> Group {
    let events = rate as usize / PART_OF_SECOND;
    let job = Job::Latency(Latency {
        receiver,
        watchers,
        events: scale.of(events),
        pace: Pace::Rate(rate),
    });
    let raw: &[&'static str] = if watchers == 1 { &[FLUME] } else { &[] };
    let peers = [&[D_ENGINE, DIRECT, BROADCAST, BROADCAST_ARC], raw].concat();
    let name = format!("{watchers} {name}, {} events/s", abbreviate(rate as usize));
    let row = |what: &str, unit, reading| {
        RowSpec::new(format!("{name}, {what}"), unit, OURS)
            .reading(reading)
            .beside(peers.iter().copied())
    };
    let mut p50 = row("p50", Unit::Microseconds, 0).headline(headline(watchers, rate, receiver));
    let mut p99 = row("p99", Unit::Microseconds, 1);
    let rivals = &peers[..4];
    match (watchers, rate, receiver) {
        (1, 1_000_000, receiver) => {
            let is_thread = receiver == ReceiverKind::Thread;
            p50 = p50.at_most(if is_thread { 1.1 } else { 2.0 }, rivals);
            p99 = p99.at_most(2.0, rivals);
        }
        (1, ..) | (_, 10_000, ReceiverKind::Task) => {
            p50 = p50.at_most(1.15, rivals);
            p99 = p99.at_most(1.5, rivals);
        }
        _ => p50 = p50.at_most(1.0, rivals),
    }
    Group::new("W8", &job, &[&[OURS], &peers[..]].concat())
        .row(p50)
        .row(p99)
        .row(row("CPU time per event", Unit::Nanoseconds, 3))
}

fn headline(watchers: usize, rate: u32, receiver: ReceiverKind) -> Option<&'static str> {
    Some(match (watchers, rate, receiver) {
        (1, 10_000, ReceiverKind::Thread) => "latency to one thread at 10,000 events/s, p50",
        (1, 100_000, ReceiverKind::Task) => "latency to one task at 100,000 events/s, p50",
        (1, 1_000_000, ReceiverKind::Thread) => "latency to one thread at 1M events/s, p50",
        (1, 1_000_000, ReceiverKind::Task) => "latency to one task at 1M events/s, p50",
        (100, 10_000, ReceiverKind::Task) => "latency to 100 tasks at 10,000 events/s, p50",
        _ => return None,
    })
}
