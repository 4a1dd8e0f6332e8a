//! `make bench-waiters`: the CPU time of `Hub::wait_for_change_async`, in nanoseconds per waiter.
//!
//! No dispatcher runs, so this thread does all the work, and its CPU time is the whole cost.

use std::error::Error;
use std::future::pending;
use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::FutureExt;
use kvwatch::{Builder, Change, Selector};
use rustix::time::{ClockId, clock_gettime};

type Outcome = Result<(), Box<dyn Error>>;

const TIMEOUT: Duration = Duration::from_secs(60);
/// The writes to other keys that precede the changes. A late waiter searches them in the history.
const OTHER_WRITES: usize = 1_000;

fn main() -> Outcome {
    for waiters in [100, 1_000, 10_000] {
        print!("{waiters} waiters, one key:");
        run(waiters, |_| Selector::exact(key(0)), 1)?;
        print!("{waiters} waiters, a key each:");
        run(waiters, |nth| Selector::exact(key(nth)), waiters)?;
        print!("{waiters} waiters, a prefix each:");
        run(waiters, |nth| Selector::prefix(key(nth)), waiters)?;
    }
    Ok(())
}

fn key(nth: usize) -> String {
    format!("locks/{nth:05}")
}

fn measure(name: &str, waiters: usize, work: impl FnOnce() -> Outcome) -> Outcome {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let start = now();
    work()?;
    print!(" {name} {}", (now() - start).as_nanos() / waiters as u128);
    Ok(())
}

/// Each waiter begins to wait, and is woken by a change of one of `keys` keys. Then as many arrive after the changes.
fn run(waiters: usize, selector: fn(usize) -> Selector, keys: usize) -> Outcome {
    let (mut publisher, hub, _dispatcher) = Builder::new().build()?;
    let mut cx = Context::from_waker(Waker::noop());
    let seen = hub.bookmark();
    let wait = |nth| hub.wait_for_change_async(selector(nth), seen, pending::<()>());
    let mut waiting = Vec::from_iter((0..waiters).map(wait).map(Box::pin));
    measure("begin", waiters, || {
        for waiter in &mut waiting {
            assert!(waiter.poll_unpin(&mut cx).is_pending());
        }
        Ok(())
    })?;
    for nth in 0..OTHER_WRITES {
        publisher.publish(Change::put(format!("other/{nth}"), ""))?;
    }
    measure("wake", waiters, || {
        for nth in 0..keys {
            publisher.publish(Change::delete(key(nth)))?;
        }
        publisher.flush(TIMEOUT)?;
        for waiter in waiting {
            assert!(
                waiter
                    .now_or_never()
                    .ok_or("a waiter was not woken")??
                    .changed
            );
        }
        Ok(())
    })?;
    measure("arrive late", waiters, || {
        for mut waiter in (0..waiters).map(wait).map(Box::pin) {
            // The search of the history yields between its steps.
            while waiter.poll_unpin(&mut cx)?.is_pending() {}
        }
        Ok(())
    })?;
    println!();
    Ok(())
}
