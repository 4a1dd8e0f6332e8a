//! The costs of sharing a runtime, events or buffers among a store and its watchers.

use super::scale::Scale;
use crate::group::Group;
use crate::jobs::{
    BlockingHandler, Borrowed, BusyRuntime, Job, Passing, QuietKey, SameEvents, WakeAll,
};
use crate::peers::names::*;
use crate::row::{RowSpec, Unit};

const WORKLOAD: &str = "Sharing";

const ALL: [&str; 5] = [D_ENGINE, ROUTER, DIRECT, BROADCAST, BROADCAST_ARC];
/// The peers that queue an event before their publish returns.
const CHANNELS: [&str; 3] = [DIRECT, BROADCAST, BROADCAST_ARC];
/// The peers whose receivers never see the events of other keys.
const ROUTERS: [&str; 3] = [D_ENGINE, ROUTER, DIRECT];

pub(super) fn groups(scale: Scale) -> Vec<Group> {
    vec![
        wake_all(scale),
        crowd(scale, 1_000, false),
        crowd(scale, 10_000, false),
        crowd(scale, 1_000, true),
        crowd(scale, 10_000, true),
        blocking_handler(scale, 1, "the publisher's 1 ms timer", 0),
        blocking_handler(scale, 2, "latency to another watcher", 1),
        busy_runtime(scale),
        same_events(scale, 1, "recv of queued events, one thread"),
        same_events(scale, 2, "recv of the same queued events, two threads"),
        borrowed(scale),
        quiet_key(scale),
    ]
}

/// A group whose rows all show kvwatch beside these peers.
fn compare(job: &Job, peers: &[&'static str], rows: impl IntoIterator<Item = RowSpec>) -> Group {
    let group = Group::new(WORKLOAD, job, &[&[OURS], peers].concat());
    let rows = rows
        .into_iter()
        .map(|row| row.beside(peers.iter().copied()));
    rows.fold(group, Group::row)
}

fn delay(name: impl Into<String>, reading: usize) -> RowSpec {
    RowSpec::new(name, Unit::Microseconds, OURS).reading(reading)
}

fn percentiles(name: &str) -> [RowSpec; 2] {
    [
        delay(format!("{name}, p50"), 0),
        delay(format!("{name}, p99"), 1),
    ]
}

fn wake_all(scale: Scale) -> Group {
    let job = Job::WakeAll(WakeAll {
        tasks: 100,
        events: scale.of(2_000),
        is_from_task: false,
    });
    let cost = delay("a publish wakes 100 tasks: until it returns, p50", 0)
        .headline("cost of a publish that wakes 100 tasks");
    let last = delay(
        "a publish wakes 100 tasks: until the last has the event, p50",
        1,
    )
    .headline("until the last of 100 woken tasks has the event, p50");
    // Under its own name, this case would run only with `--options`.
    let label = "inline_dispatch(false)";
    let not_inline = |row: &RowSpec| {
        RowSpec::new(format!("{}; `{label}`", row.name), row.unit, label).reading(row.reading)
    };
    let cost_not_inline =
        not_inline(&cost).headline("cost of that publish with `inline_dispatch(false)`");
    let last_not_inline =
        not_inline(&last).headline("until the last has the event, with `inline_dispatch(false)`");
    let rows = [cost, cost_not_inline, last, last_not_inline];
    compare(&job, &ALL, rows).case(label, OURS_NOT_INLINE, job)
}

fn crowd(scale: Scale, tasks: u64, is_from_task: bool) -> Group {
    let job = Job::WakeAll(WakeAll {
        tasks,
        events: scale.of(100),
        is_from_task,
    });
    let publisher = if is_from_task { "task" } else { "thread" };
    let name = format!("a {publisher} publishes to {},000 tasks", tasks / 1_000);
    let mut cost = delay(format!("{name}: its CPU time, p50"), 2);
    let mut last = delay(format!("{name}: until the last has the event, p50"), 1);
    if tasks == 10_000 && !is_from_task {
        cost = cost.headline("CPU time of a publish to 10,000 tasks");
        last = last.headline("until the last of 10,000 tasks has the event, p50");
    }
    compare(&job, &ROUTERS, [cost, last])
}

fn blocking_handler(scale: Scale, watchers: usize, waiter: &str, reading: usize) -> Group {
    let job = Job::BlockingHandler(BlockingHandler {
        watchers,
        events: scale.of(9).max(3),
    });
    let name = format!("a handler blocks for 30 ms: {waiter}, p50");
    let headline = "the publisher's 1 ms timer while a handler blocks for 30 ms, p50";
    let row = delay(name, reading).headline((watchers == 1).then_some(headline));
    compare(&job, &[D_ENGINE, ROUTER, DIRECT, BROADCAST], [row])
}

fn busy_runtime(scale: Scale) -> Group {
    let job = |has_own_runtime| {
        Job::BusyRuntime(BusyRuntime {
            tasks: 1_000,
            rate: 20_000,
            events: scale.of(4_000),
            has_own_runtime,
        })
    };
    let name = "a thread publishes 20k events/s to 1,000 tasks, one per key, on a busy runtime";
    let [median, tail] = percentiles(name);
    let median = median.headline("latency of 20,000 wakes/s from a thread to a busy runtime, p50");
    let row = |setup: &str, case| {
        RowSpec::new(format!("the same {setup}, p50"), Unit::Microseconds, case)
    };
    let as_task = row(
        "with `inline_dispatch(false)` and the dispatcher as a task",
        OURS_AS_TASK,
    )
    .headline("that latency with `inline_dispatch(false)` and the dispatcher as a task, p50");
    // The peers get a runtime of their own too.
    let [ours, router, direct] = ["kvwatch, own", "router, own", "direct, own"];
    let own_runtime = row("with the watchers on their own runtime", ours)
        .beside([router, direct])
        .headline("that latency with the watchers on their own runtime, p50");
    compare(&job(false), &ROUTERS, [median, tail, as_task])
        .case(OURS_AS_TASK, OURS_AS_TASK, job(false))
        .case(ours, OURS, job(true))
        .case(router, ROUTER, job(true))
        .case(direct, DIRECT, job(true))
        .row(own_runtime)
}

fn same_events(scale: Scale, threads: usize, name: &str) -> Group {
    let job = Job::SameEvents(SameEvents {
        threads,
        chunks: scale.of(400),
    });
    compare(
        &job,
        &CHANNELS,
        [RowSpec::new(name, Unit::Nanoseconds, OURS)],
    )
}

fn borrowed(scale: Scale) -> Group {
    let job = |passing| {
        Job::Borrowed(Borrowed {
            passing,
            bursts: scale.of(200),
        })
    };
    let row = |name, ours| RowSpec::new(name, Unit::Nanoseconds, ours);
    let copies = "kvwatch, copies";
    let owned = "kvwatch, owned";
    let plain_send = "broadcast, owned";
    let direct_send = "direct, owned";
    let from_slices = [
        row(
            "publish slices with a draft (peers copy them into Bytes)",
            OURS,
        ),
        row("copy slices into Bytes, and publish those", copies),
    ];
    compare(&job(Passing::Slices), &[DIRECT, BROADCAST], from_slices)
        .case(copies, OURS, job(Passing::Copies))
        .case(owned, OURS, job(Passing::Owned))
        .case(plain_send, BROADCAST, job(Passing::Owned))
        .case(direct_send, DIRECT, job(Passing::Owned))
        .row(row("publish existing Bytes (a plain send)", owned).beside([plain_send, direct_send]))
}

fn quiet_key(scale: Scale) -> Group {
    let job = Job::QuietKey(QuietKey {
        flooded: 100,
        polls: scale.of(500),
    });
    let name = "try_recv on a quiet key, beside a flood to 100 watchers";
    compare(&job, &ROUTERS, percentiles(name))
}
