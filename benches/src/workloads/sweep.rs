//! The whole curve, from a quiet store to a saturated one, beside three peers on tokio's channels.

use std::time::Duration;

use super::scale::Scale;
use crate::cell::{Cell, Load, Publisher, Watchers};
use crate::group::Group;
use crate::jobs::{Job, Sweep};
use crate::peers::names::{BROADCAST, DIRECT, OURS, ROUTER};
use crate::row::{RowSpec, Unit};

const CASE_MILLIS: usize = 150;
/// One worker cannot deliver more events per second with any peer.
const MAX_DELIVERIES: u64 = 10_000_000;
/// A peer keeps up with a rate if its p50 is below this. Longer delays measure a growing queue.
const KEEPS_UP_MICROS: f64 = 1_000.0;

const WATCHERS: [Watchers; 5] = [
    Watchers::Thread,
    Watchers::Tasks(1),
    Watchers::Tasks(10),
    Watchers::Tasks(100),
    Watchers::Keys(1_000),
];
const WORK_NANOS: [u64; 5] = [0, 300, 1_000, 3_000, 10_000];
const RATES: [u64; 4] = [10_000, 100_000, 300_000, 1_000_000];
const BURSTS: [u64; 2] = [10, 1_000];

/// The cells in which a task publishes, apart from the bursts.
const FROM_TASK: [(Watchers, Load); 8] = [
    (Watchers::Tasks(1), Load::Work(0)),
    (Watchers::Tasks(1), Load::Work(3_000)),
    (Watchers::Tasks(10), Load::Work(3_000)),
    (Watchers::Keys(1_000), Load::Work(3_000)),
    (Watchers::Tasks(1), Load::Rate(10_000)),
    (Watchers::Tasks(1), Load::Rate(300_000)),
    (Watchers::Tasks(10), Load::Rate(100_000)),
    (Watchers::Keys(1_000), Load::Rate(100_000)),
];

pub(super) fn groups(scale: Scale) -> Vec<Group> {
    cells().into_iter().map(|cell| group(cell, scale)).collect()
}

fn cells() -> Vec<Cell> {
    let mut cells = Vec::new();
    let mut add = |publisher, watchers, load| {
        cells.push(Cell {
            publisher,
            watchers,
            load,
        });
    };
    for watchers in WATCHERS {
        for nanos in WORK_NANOS {
            add(Publisher::Thread, watchers, Load::Work(nanos));
        }
        for rate in RATES {
            if rate * watchers.per_key() as u64 <= MAX_DELIVERIES {
                add(Publisher::Thread, watchers, Load::Rate(rate));
            }
        }
    }
    for (watchers, load) in FROM_TASK {
        add(Publisher::Task, watchers, load);
    }
    for size in BURSTS {
        add(Publisher::Thread, Watchers::Thread, Load::Burst(size));
        add(Publisher::Thread, Watchers::Tasks(1), Load::Burst(size));
        add(Publisher::Task, Watchers::Tasks(1), Load::Burst(size));
    }
    cells
}

/// The first row has the goal. The report relies on the order of the rows.
fn group(cell: Cell, scale: Scale) -> Group {
    let job = |has_idle_watcher| {
        Job::Sweep(Sweep {
            cell,
            duration: Duration::from_millis(scale.of(CASE_MILLIS) as u64),
            steps_per_ms: scale.steps_per_ms,
            has_idle_watcher,
        })
    };
    let mut group = Group::new("Sweep", &job(true), &[OURS, ROUTER, DIRECT]);
    let mut peers = vec![ROUTER, DIRECT];
    // A broadcast wakes every receiver, so it competes only without watchers of other keys.
    if cell.watchers.keys() == 1 {
        group = group.case(BROADCAST, BROADCAST, job(false));
        peers.push(BROADCAST);
    }
    let row = |what: &str, reading| {
        RowSpec::new(format!("{cell}, {what}"), Unit::Microseconds, OURS)
            .reading(reading)
            .beside(peers.iter().copied())
            .cell(cell)
    };
    let goal = cell.load.family().cell_goal();
    if let Load::Work(_) = cell.load {
        let time = row("time per write", Sweep::TIME_PER_WRITE).at_most(goal, &peers);
        group = group.row(time.headline(headline(cell)));
    } else {
        let mut p50 = row("p50", Sweep::P50).at_most(goal, &peers);
        if let Load::Rate(_) = cell.load {
            p50 = p50.judged_below(KEEPS_UP_MICROS);
        }
        group = group.row(p50).row(row("p99", Sweep::P99));
    }
    group.row(row("CPU time per event", Sweep::CPU_TIME))
}

fn headline(cell: Cell) -> Option<&'static str> {
    if cell.publisher != Publisher::Thread || cell.load != Load::Work(3_000) {
        return None;
    }
    Some(match cell.watchers {
        Watchers::Thread => "a busy store's write of 3 µs, watched by one thread",
        Watchers::Tasks(10) => "a busy store's write of 3 µs, watched by ten tasks",
        Watchers::Keys(1_000) => "a busy store's write of 3 µs, with 1,000 tasks, one per key",
        _ => return None,
    })
}
