//! One watcher per key, and events with random keys.

use super::scale::{Scale, abbreviate};
use crate::group::Group;
use crate::jobs::{InStep, Job, ManyKeys, WaitingTasks, WatchKind};
use crate::peers::names::*;
use crate::row::{RowSpec, Unit};

/// The number of keys, and the goal as a multiple of d-engine's figure.
const GOALS: [(usize, f64); 3] = [(1000, 5.0), (10_000, 5.0), (100_000, 3.5)];

/// Only this number of keys is measured for peers whose cost grows with every watcher.
const LINEAR_PEERS_KEYS: usize = 1000;

pub(super) fn groups(scale: Scale) -> Vec<Group> {
    GOALS
        .into_iter()
        .map(|(watchers, factor)| {
            let job = |events, warm_up| {
                Job::ManyKeys(ManyKeys {
                    kind: WatchKind::Exact,
                    watchers,
                    events: scale.of(events),
                    warm_up,
                })
            };
            let mut group = Group::new("W3", &job(200_000, true), &[OURS, D_ENGINE, DIRECT]);
            let name = format!("one watcher per key, {} keys", abbreviate(watchers));
            let mut row = RowSpec::new(name, Unit::Events, OURS)
                .headline(
                    (watchers == 100_000)
                        .then_some("throughput to 100,000 polled watchers, one per key"),
                )
                .beside([D_ENGINE, DIRECT])
                .at_least(factor, &[D_ENGINE])
                .plot("One watcher per key: publish, dispatch and drain", watchers);
            if watchers == LINEAR_PEERS_KEYS {
                for linear in [BROADCAST, SLED] {
                    group = group.case(linear, linear, job(20_000, false));
                    row = row.beside([linear]);
                }
            }
            group.row_and_variant(row, OURS_NOT_INLINE, &job(200_000, true))
        })
        .chain(GOALS.map(|(watchers, _)| in_step(scale, watchers)))
        .chain([1000, 100_000].map(|tasks| waiting_tasks(scale, tasks)))
        .collect()
}

fn waiting_tasks(scale: Scale, tasks: usize) -> Group {
    let job = Job::WaitingTasks(WaitingTasks {
        tasks,
        events: scale.of(200_000),
    });
    let peers = [OURS, D_ENGINE, ROUTER, DIRECT, WAKES];
    let headline = if tasks == 1000 {
        "throughput to 1,000 waiting tasks, one per key"
    } else {
        "throughput to 100,000 waiting tasks, one per key"
    };
    let name = format!("one waiting task per key, {} keys", abbreviate(tasks));
    let row = RowSpec::new(name, Unit::Events, OURS)
        .headline(headline)
        .beside(peers[1..].iter().copied())
        // The goal is 0.65 of direct's time.
        .at_least(1.54, &[DIRECT]);
    Group::new("W3", &job, &peers).row(row)
}

fn in_step(scale: Scale, watchers: usize) -> Group {
    let events = scale.of(300_000);
    let name = format!("the same in a steady stream, {} keys", abbreviate(watchers));
    let row = RowSpec::new(name, Unit::Events, OURS).beside([D_ENGINE, DIRECT]);
    Group::new(
        "W3",
        &Job::InStep(InStep { watchers, events }),
        &[OURS, D_ENGINE, DIRECT],
    )
    .row(row)
}
