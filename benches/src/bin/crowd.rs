//! `make bench-watchers`: the cost of a crowd of watchers in the engine. Its argument names one part.
//!
//! No dispatcher runs, so this thread does all the work, and its CPU time is the whole cost.

use std::error::Error;
use std::time::Duration;

use kvwatch::{
    Builder, Change, Replay, ReplayError, ReplayRequest, Replayed, Revision, Selector, WatchOptions,
};
use rustix::time::{ClockId, clock_gettime};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const EVENTS: u64 = 30_000;
const WATCHERS: u64 = 1_000;
const TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> Outcome {
    match std::env::args().nth(1).as_deref() {
        // The peak of memory never falls, so each of these needs a process of its own.
        Some("adjacent") => transaction(|nth| nth < EVENTS / 4, false),
        Some("scattered") => transaction(|nth| nth % 4 == 0, false),
        Some("resumed") => transaction(|nth| nth % 10 == 0, true),
        Some("stalled") => stalled(),
        Some("resumes") => resumes(),
        _ => Err("usage: crowd adjacent|scattered|resumed|stalled|resumes".into()),
    }
}

fn cpu_time(work: impl FnOnce() -> Outcome) -> Outcome<Duration> {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let start = now();
    work()?;
    Ok(now() - start)
}

/// All watchers want the same part of one transaction, and hold it at the same time.
fn transaction(is_wanted: fn(u64) -> bool, resumes: bool) -> Outcome {
    let (mut publisher, hub, _dispatcher) = Builder::new().build()?;
    let watch = |_| {
        hub.watch_with(
            Selector::prefix("0/"),
            WatchOptions::new().start_revision(1),
        )
    };
    let crowd = || (0..WATCHERS).map(watch).collect::<Result<Vec<_>, _>>();
    let change = |nth| {
        Change::put(
            format!("{}/{nth:014}", u8::from(!is_wanted(nth))),
            vec![0; 64],
        )
    };
    let time = cpu_time(|| {
        let live = if resumes { None } else { Some(crowd()?) };
        publisher.publish_transaction((0..EVENTS).map(change))?;
        publisher.flush(TIMEOUT)?;
        for watcher in &mut live.map_or_else(crowd, Ok)? {
            watcher.try_recv()?;
        }
        Ok(())
    })?;
    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.ok_or("the system reports no peak of memory")?.trim();
    println!("{time:.1?}, peak memory {peak}");
    Ok(())
}

fn stalled() -> Outcome {
    for (has_reader, has_churn) in [(true, false), (true, true), (false, false)] {
        let idle = publish_beside("other", has_reader, has_churn)?;
        let stalled = publish_beside("key", has_reader, has_churn)?;
        println!("reader {has_reader}, churn {has_churn}: idle {idle:?}, stalled {stalled:?}");
    }
    Ok(())
}

/// The time of a publish of `key`, beside 10,000 watchers of `watched` that never receive.
///
/// A reader receives each event. With churn, another watcher comes and goes before each publish.
fn publish_beside(watched: &str, has_reader: bool, has_churn: bool) -> Outcome<Duration> {
    const PUBLISHES: u32 = 5_000;
    let (mut publisher, hub, _dispatcher) = Builder::new().build()?;
    let watch = |_| hub.watch_with(watched, WatchOptions::new().capacity(1));
    let _crowd = (0..10_000).map(watch).collect::<Result<Vec<_>, _>>()?;
    let mut reader = has_reader.then(|| hub.watch("key")).transpose()?;
    let mut publish = |count| -> Outcome {
        for _ in 0..count {
            if has_churn {
                drop(hub.watch("visitor")?);
            }
            publisher.publish(Change::put("key", vec![0; 64]))?;
            if let Some(reader) = &mut reader {
                reader.try_recv()?;
            }
        }
        Ok(())
    };
    // The first publishes overflow the queues, and find the watchers stalled.
    publish(100)?;
    Ok(cpu_time(|| publish(PUBLISHES))? / PUBLISHES)
}

/// Each watcher has one key under its prefix. The changes take turns among the keys, in a scattered order.
fn key(revision: Revision) -> String {
    format!("users/{:04}/state", revision * 617 % WATCHERS)
}

fn change(revision: Revision) -> Change {
    Change::put(key(revision), vec![0; 64])
}

/// A store's log that costs no I/O.
struct Log;

impl Replay for Log {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        let mut read = Replayed::default();
        for revision in request.from..=request.to {
            read.upto = revision;
            if request.selector.matches(key(revision).as_bytes()) {
                read.transactions.push((revision, vec![change(revision)]));
            }
            if read.transactions.len() >= request.max_events {
                break;
            }
        }
        Ok(read)
    }
}

fn resumes() -> Outcome {
    let prefix = |nth| Selector::prefix(&key(nth)[.."users/0000/".len()]);
    let one_key = |nth| Selector::exact(key(nth));
    let union = |nth| Selector::any([key(nth), format!("{}/quiet", key(nth))].map(Selector::exact));
    println!("prefixes from the log: {:.1?}", resume(None, prefix)?);
    for batch in [256, 1] {
        let prefixes = resume(Some(batch), prefix)?;
        let keys = resume(Some(batch), one_key)?;
        let unions = resume(Some(batch), union)?;
        println!(
            "batches of {batch}: prefixes {prefixes:.1?}, keys {keys:.1?}, unions {unions:.1?}"
        );
    }
    Ok(())
}

/// The time until all watchers have caught up: from a history with batches of this size, or else from the log.
fn resume(batch: Option<u64>, selector: fn(u64) -> Selector) -> Outcome<Duration> {
    let builder = match batch {
        Some(_) => Builder::new(),
        None => Builder::new().start_revision(EVENTS).replay(Log),
    };
    let (mut publisher, hub, _dispatcher) = builder.build()?;
    if let Some(batch) = batch {
        for first in (1..=EVENTS).step_by(batch as usize) {
            let revisions = first..(first + batch).min(EVENTS + 1);
            publisher.publish_transactions(revisions.map(|nth| (nth, [change(nth)])))?;
            publisher.flush(TIMEOUT)?;
        }
    }
    let watch = |nth| hub.watch_with(selector(nth), WatchOptions::new().start_revision(1));
    cpu_time(|| {
        // Reads of the log are shared only while some watcher is reading it, as in a server.
        let options = WatchOptions::new().start_revision(1);
        let mut slow = hub.watch_with(Selector::all(), options)?;
        slow.try_recv()?;
        let mut crowd = (0..WATCHERS).map(watch).collect::<Result<Vec<_>, _>>()?;
        for _ in 0..EVENTS / WATCHERS {
            for watcher in &mut crowd {
                watcher.try_recv()?;
            }
        }
        Ok(())
    })
}
