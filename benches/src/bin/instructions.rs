//! Publishes events for an instruction count under callgrind: see `benches/count-instructions`.
//!
//! The engine has its default configuration and no dispatcher thread, so that this thread
//! publishes, dispatches and receives. The script counts the function `publish_KIND`,
//! such as [`publish_matched`]. Making the events and a warm-up that fills the history are outside of them.
//!
//! [`deliver`] is different: it runs on a runtime, and the script counts the whole process for two numbers of events.

use std::hint::black_box;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use kvwatch::{Builder, Change, Filter, Hub, Publisher, Selector, WatchOptions, Watcher};
use tokio::sync::Notify;

const WATCHED: &str = "key:000000000000";
const UNWATCHED: &str = "not:000000000000";
/// More events than the history of the default configuration holds.
const WARM_UP: usize = 72 * 1024;
/// A multiple of the number of unmatched events after which the publisher dispatches.
const EVENTS: usize = 20 * 1024;
/// Longer than a flush takes, also under callgrind.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The tasks that wait for each delivered event.
const TASKS: usize = 100;
/// The watchers with a union or a filter, and the transactions for them.
const CROWD: usize = 1_000;
const ROUNDS: usize = 20;
/// The pause after each delivered event. It keeps the publisher within its pace, also under callgrind.
const PAUSE: Duration = Duration::from_millis(3);

fn main() -> ExitCode {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().expect("the defaults are valid");
    let watcher = hub.watch(Bytes::from(WATCHED));
    let mut watcher = watcher.expect("the engine runs");
    let events = match std::env::args().nth(1).as_deref() {
        Some("matched") => {
            publish_and_receive(&mut publisher, &mut watcher, changes(WATCHED, WARM_UP));
            let measured = changes(WATCHED, EVENTS);
            publish_matched(&mut publisher, &mut watcher, measured)
        }
        Some("unmatched") => {
            publish(&mut publisher, changes(UNWATCHED, WARM_UP));
            publisher.flush(TIMEOUT).expect("this thread dispatches");
            let measured = changes(UNWATCHED, EVENTS);
            publish_unmatched(&mut publisher, measured)
        }
        Some("unions") => {
            let teams = |user| Selector::any([1, 7, 49].map(|n| Selector::prefix(team(user / n))));
            publish_unions(&mut publisher, &mut crowd(&hub, Filter::All, teams))
        }
        Some("filters") => {
            let _watchers = crowd(&hub, Filter::Deletes, |_| Selector::prefix("team/"));
            publish_filters(&mut publisher)
        }
        Some("failed") => {
            // With a dispatcher's thread, which callgrind does not count.
            let (mut publisher, hub) = Builder::new().spawn().expect("the defaults are valid");
            let _watchers = crowd(&hub, Filter::All, |user| Selector::prefix(team(user)));
            publish_failed(&mut publisher)
        }
        Some("deliver-few") => deliver(100),
        Some("deliver-many") => deliver(400),
        _ => {
            eprintln!(
                "usage: instructions matched|unmatched|unions|filters|failed|deliver-few|deliver-many"
            );
            return ExitCode::FAILURE;
        }
    };
    println!("{events}");
    ExitCode::SUCCESS
}

fn changes(key: &'static str, count: usize) -> Vec<Change> {
    let change = |_| Change::put(Bytes::copy_from_slice(key.as_bytes()), vec![1; 64]);
    (0..count).map(change).collect()
}

/// Counted by callgrind, with everything that it calls. Returns the number of events.
#[inline(never)]
fn publish_matched(
    publisher: &mut Publisher,
    watcher: &mut Watcher,
    changes: Vec<Change>,
) -> usize {
    publish_and_receive(publisher, watcher, changes)
}

/// Counted by callgrind, with everything that it calls. Returns the number of events.
#[inline(never)]
fn publish_unmatched(publisher: &mut Publisher, changes: Vec<Change>) -> usize {
    publish(publisher, changes)
}

#[inline(never)]
fn publish_unions(publisher: &mut Publisher, watchers: &mut [Watcher]) -> usize {
    publish_to_teams(publisher, watchers, 16)
}

#[inline(never)]
fn publish_filters(publisher: &mut Publisher) -> usize {
    publish_to_teams(publisher, &mut [], 2)
}

#[inline(never)]
fn publish_failed(publisher: &mut Publisher) -> usize {
    for change in changes(UNWATCHED, ROUNDS) {
        let failed = publisher.commit([change], || Err("locked"));
        failed.expect_err("the store refuses");
    }
    ROUNDS
}

fn team(number: usize) -> String {
    format!("team/{}/", number % 60)
}

fn crowd(hub: &Hub, filter: Filter, selector: impl Fn(usize) -> Selector) -> Vec<Watcher> {
    let watch = |user| hub.watch_with(selector(user), WatchOptions::new().filter(filter));
    let watchers: Result<_, _> = (0..CROWD).map(watch).collect();
    watchers.expect("the engine runs")
}

/// Publishes transactions with this many puts, and empties these watchers after each. Returns the number of events.
fn publish_to_teams(publisher: &mut Publisher, watchers: &mut [Watcher], puts: usize) -> usize {
    for round in 0..ROUNDS {
        let changes = (0..puts).map(|nth| Change::put(team(round + 7 * nth), "v"));
        let published = publisher.publish_transaction(changes);
        published.expect("the engine runs");
        for watcher in watchers.iter_mut() {
            black_box(watcher.try_iter().count());
        }
    }
    ROUNDS * puts
}

fn publish_and_receive(
    publisher: &mut Publisher,
    watcher: &mut Watcher,
    changes: Vec<Change>,
) -> usize {
    let count = changes.len();
    for change in changes {
        publisher.publish(change).expect("the engine runs");
        watcher.try_recv().expect("the event matches");
    }
    count
}

fn publish(publisher: &mut Publisher, changes: Vec<Change>) -> usize {
    let count = changes.len();
    for change in changes {
        publisher.publish(change).expect("the engine runs");
    }
    count
}

/// Publishes events from a task to [`TASKS`] waiting tasks on the same worker. Returns the number of deliveries.
fn deliver(events: usize) -> usize {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.worker_threads(1).build();
    let runtime = runtime.expect("a thread can be started");
    let (mut publisher, hub) = Builder::new().spawn().expect("the defaults are valid");
    let deliveries = Arc::new(AtomicUsize::new(0));
    let all_have_it = Arc::new(Notify::new());
    for _ in 0..TASKS {
        let mut watcher = hub.watch(WATCHED).expect("the engine runs");
        let deliveries = Arc::clone(&deliveries);
        let all_have_it = Arc::clone(&all_have_it);
        runtime.spawn(async move {
            while let Ok(event) = watcher.recv_async().await {
                black_box(event.value());
                if (deliveries.fetch_add(1, Relaxed) + 1).is_multiple_of(TASKS) {
                    all_have_it.notify_one();
                }
            }
        });
    }
    let publishing = runtime.spawn(async move {
        for change in changes(WATCHED, events) {
            let published = publisher.publish_async(change).await;
            published.expect("the engine runs");
            all_have_it.notified().await;
            std::thread::sleep(PAUSE);
        }
    });
    runtime.block_on(publishing).expect("no task panics");
    deliveries.load(Relaxed)
}
