//! The empty tasks that the engine spawns on tokio, and the setup without them in `docs/library/guarantees.md`.

use std::process::Command;
use std::sync::mpsc;
use std::{env, thread};

use kvwatch::{Builder, Hub};
use kvwatch_tests::{HANG, put};
use tokio::runtime::Runtime;

/// Set in the process that runs the test alone.
const ALONE: &str = "KVWATCH_EMPTY_TASKS";

/// tokio numbers the tasks of a whole process consecutively.
fn next_task_id(runtime: &Runtime) -> u64 {
    runtime.spawn(async {}).id().to_string().parse().unwrap()
}

/// Counts the tasks that are spawned during 1,000 calls of `publish`, each of which is for two watching tasks.
fn count_spawns(hub: &Hub, mut publish: impl FnMut(&Runtime)) -> u64 {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).build().unwrap();
    let (sender, received) = mpsc::channel();
    for sender in [sender.clone(), sender] {
        let mut watcher = hub.watch("k").unwrap();
        runtime.spawn(async move { while sender.send(watcher.recv_async().await).is_ok() {} });
    }
    let before = next_task_id(&runtime);
    for _ in 0..1000 {
        publish(&runtime);
        for _ in 0..2 {
            received.recv_timeout(HANG).unwrap().unwrap();
        }
    }
    next_task_id(&runtime) - before - 1
}

#[test]
fn plain_thread_without_inline_dispatch_spawns_nothing() {
    if env::var_os(ALONE).is_none() {
        let mut alone = Command::new(env::current_exe().unwrap());
        alone.args(["--exact", thread::current().name().unwrap()]);
        let output = alone.env(ALONE, "1").output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains("1 passed"), "{printed}");
        return;
    }
    let (mut publisher, hub) = Builder::new().inline_dispatch(false).spawn().unwrap();
    let publish = |runtime: &Runtime| {
        // The count does see a spawn.
        runtime.spawn(async {});
        publisher.publish(put("k")).unwrap();
    };
    assert_eq!(count_spawns(&hub, publish), 1000);
}
