//! From task to task: the path of a Raft node, whose apply task publishes.

use super::scale::Scale;
use crate::group::Group;
use crate::jobs::{Job, Tasks};
use crate::peers::names::{BROADCAST, D_ENGINE, DIRECT, OURS};
use crate::row::{RowSpec, Unit};

const WORKLOAD: &str = "Tasks";

pub(super) fn groups(scale: Scale) -> Vec<Group> {
    let mut groups = vec![idle(scale)];
    for (workers, name) in [(1, "1 busy worker"), (2, "2 busy workers")] {
        let job = |watchers, events| {
            Job::Tasks(Tasks {
                workers,
                is_busy: true,
                watchers,
                events,
            })
        };
        let row =
            |what: &str, case: &str| RowSpec::new(format!("{name}, {what}"), Unit::Messages, case);

        let delay = row("until the last of 200 watchers has the event", OURS);
        let delay = delay.beside([BROADCAST, DIRECT]).at_most(2.0, &[BROADCAST]);
        groups.push(Group::new(WORKLOAD, &job(200, 21), &[OURS, BROADCAST, DIRECT]).row(delay));

        let alone = "one watcher";
        let beside_crowd = row("a publish beside 1,000 woken watchers", OURS);
        groups.push(
            Group::new(WORKLOAD, &job(1_000, 5), &[OURS])
                .case(alone, OURS, job(1, 5))
                .row(row("a publish beside one woken watcher", alone).reading(1))
                .row(beside_crowd.reading(1).at_most(2.0, &[alone])),
        );
    }
    groups
}

fn idle(scale: Scale) -> Group {
    let job = Job::Tasks(Tasks {
        workers: 2,
        is_busy: false,
        watchers: 1,
        events: scale.of(300),
    });
    let row = RowSpec::new("2 idle workers, one watcher, p50", Unit::Microseconds, OURS)
        .beside([D_ENGINE, BROADCAST, DIRECT])
        .at_most(8.0, &[BROADCAST])
        .headline("latency from task to task on an idle runtime, p50");
    Group::new(WORKLOAD, &job, &[OURS, D_ENGINE, BROADCAST, DIRECT]).row(row)
}
