//! Bursts of 1 kB values to 100 keys.

use super::scale::Scale;
use crate::group::Group;
use crate::jobs::{Job, LongValues};
use crate::peers::names::*;
use crate::row::{RowSpec, Unit};

const PEERS: [&str; 4] = [OURS, D_ENGINE, ROUTER, DIRECT];

pub(super) fn groups(scale: Scale) -> Vec<Group> {
    let group = |tasks_per_key, watchers, goal| {
        let job = Job::LongValues(LongValues {
            tasks_per_key,
            bursts: scale.of(100),
        });
        let name = format!("1 kB values in bursts to 100 keys, {watchers}, per event");
        let row = RowSpec::new(name, Unit::Nanoseconds, OURS)
            .beside(PEERS[1..].iter().copied())
            .at_most(goal, &[DIRECT]);
        Group::new("long", &job, &PEERS).row(row)
    };
    vec![
        group(10, "ten tasks per key", 0.8),
        group(1, "one task per key", 1.2),
    ]
}
