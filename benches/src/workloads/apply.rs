//! The apply loop of an idle Raft node, in both setups, beside d-engine and two designs on tokio's channels.

use super::scale::Scale;
use crate::group::Group;
use crate::jobs::{Apply, Job, Shape};
use crate::peers::names::{D_ENGINE, DIRECT, OURS, OURS_AS_TASK, ROUTER};
use crate::row::{RowSpec, Unit};

/// Keys, watchers per key, and entries per chunk.
const SHAPES: [(usize, usize, usize); 8] = [
    (1, 1, 1),
    (1, 1, 10),
    (1, 1, 100),
    (1, 100, 1),
    (1, 100, 10),
    (1_000, 1, 1),
    (1_000, 1, 10),
    (1_000, 1, 100),
];

/// Each reading, with the goal for its mean if the dispatcher is a task.
const READINGS: [(&str, f64); 3] = [("p50", 1.1), ("the loop's time", 1.75), ("CPU time", 1.0)];

/// The names in the summary, for the means of the first two readings.
const DEFAULT_HEADLINES: [&str; 2] = [
    "an idle Raft node's apply loop: delivery, p50",
    "an idle Raft node's apply loop: its own time",
];
const TASK_HEADLINES: [&str; 2] = [
    "that loop with the dispatcher as a task: delivery, p50",
    "that loop with the dispatcher as a task: its own time",
];

pub(super) fn groups(scale: Scale) -> Vec<Group> {
    let shapes = SHAPES.map(|(keys, watchers_per_key, entries)| Shape {
        keys,
        watchers_per_key,
        entries,
    });
    let job = Job::Apply(Apply {
        shapes: shapes.into(),
        chunks: scale.of(200),
    });
    let names = SHAPES.map(|(keys, watchers, entries)| {
        format!("{keys} × {watchers} watchers, chunks of {entries}")
    });
    let names = ["geometric mean".to_owned()].into_iter().chain(names);
    let mut group = Group::new(
        "Apply",
        &job,
        &[OURS, OURS_AS_TASK, D_ENGINE, ROUTER, DIRECT],
    );
    for (shape, name) in names.enumerate() {
        for (ours, setup, headlines) in [
            (OURS, "default", DEFAULT_HEADLINES),
            (OURS_AS_TASK, "task", TASK_HEADLINES),
        ] {
            for (nth, (reading, goal)) in READINGS.into_iter().enumerate() {
                let row = RowSpec::new(
                    format!("{name}, {setup}, {reading}"),
                    Unit::Microseconds,
                    ours,
                );
                let mut row = row
                    .reading(shape * READINGS.len() + nth)
                    .beside([D_ENGINE, ROUTER, DIRECT])
                    .headline(headlines.get(nth).copied().filter(|_| shape == 0));
                if shape == 0 && ours == OURS_AS_TASK {
                    row = row.at_most(goal, &[ROUTER]);
                }
                group = group.row(row);
            }
        }
    }
    vec![group]
}
