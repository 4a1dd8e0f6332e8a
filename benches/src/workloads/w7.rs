//! Watchers that are registered and dropped.

use super::scale::Scale;
use crate::group::Group;
use crate::jobs::{Churn, Job};
use crate::peers::names::*;
use crate::row::{RowSpec, Unit};

pub(super) fn groups(scale: Scale) -> Vec<Group> {
    let job = |threads, publishing| {
        Job::Churn(Churn {
            registrations: scale.of(400_000),
            threads,
            publishing,
        })
    };
    let quiet = [OURS, D_ENGINE, DIRECT, SLED];
    let busy = [OURS, D_ENGINE, DIRECT];
    let row = |name: &str, peers: &[&'static str]| {
        RowSpec::new(name, Unit::Registrations, OURS)
            .beside(peers[1..].iter().copied())
            .at_least(8.0, &[D_ENGINE])
    };
    vec![
        Group::new("W7", &job(1, false), &quiet).row(row("register and drop, quiet", &quiet)),
        Group::new("W7", &job(1, true), &busy).row(row(
            "register and drop, while 128k events/s are published",
            &busy,
        )),
        two_threads(&job(1, false), job(2, false)),
    ]
}

fn two_threads(one: &Job, two: Job) -> Group {
    let [alone, together] = ["one thread", "two threads"];
    let row = RowSpec::new(
        "register and drop, two threads",
        Unit::Registrations,
        together,
    )
    .beside([alone])
    .at_least(1.5, &[alone]);
    Group::new("W7", one, &[])
        .case(alone, OURS, one.clone())
        .case(together, OURS, two)
        .row(row)
}
