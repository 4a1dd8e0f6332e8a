//! Watchers and mirrors on the nodes of a Raft cluster (openraft), under random schedules.
//!
//! It is a binary of its own, so that only this one links openraft.

mod client;
mod grpc;
mod history;
mod members;
mod purge;
mod reads;
mod schedule;
mod served;

use kvwatch_tests::in_time;
use schedule::{Figures, run};
use tokio::runtime::Builder;

/// The number of schedules. `RUNS` sets another one, and `SEED` the first seed.
const RUNS: u64 = 200;

fn number(variable: &str, default: u64) -> u64 {
    let value = std::env::var(variable);
    value.map_or(default, |value| value.parse().expect("a number"))
}

/// The clock is tokio's paused one: it goes on when no task can. So a schedule takes no longer on a
/// busy machine than its work does.
#[test]
fn watchers_and_mirrors_follow_a_cluster() {
    let mut total = Figures::default();
    let (first, runs) = (number("SEED", 1), number("RUNS", RUNS));
    for seed in first..first + runs {
        println!("SEED={seed}");
        let figures = in_time(move || {
            let mut runtime = Builder::new_current_thread();
            let runtime = runtime.enable_time().start_paused(true).build().unwrap();
            runtime.block_on(run(seed))
        });
        total.add(&figures);
    }
    println!("{total:?}");
    assert!(runs < RUNS || total.snapshots_installed > 0);
}
