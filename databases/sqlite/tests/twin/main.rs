//! Random histories, each run on a watched file and on an unwatched twin.
//!
//! The application must see the same on both, a consumer's copy must equal the tables, and only a migration may
//! cause a lag.
//!
//! | variable | effect |
//! | --- | --- |
//! | `HISTORIES=5000` | runs seeds 0 to 4999 |
//! | `SEED=17` | runs one history, and shrinks it if it fails. With `HISTORIES`, it is the first seed |
//! | `PATIENCE=3` | seconds that the follower gets to notice a migration |
//! | `THREADS=1` | histories that run at the same time |

mod application;
mod consumer;
mod exceptions;
mod history;
mod migrations;
mod run;
mod schemas;
mod statements;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{env, thread};

use history::{Step, generate};
use run::{Failure, Tally, run};

/// A history mostly waits for its follower.
const THREADS: u64 = 8;

fn variable(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    let number = text.trim().parse();
    Some(number.unwrap_or_else(|_| panic!("{name} is {text:?}, which is not a number")))
}

#[test]
fn watched_file_behaves_like_its_twin() {
    let patience = Duration::from_secs(variable("PATIENCE").unwrap_or(60));
    let (first, histories) = (variable("SEED"), variable("HISTORIES"));
    if let (Some(seed), None) = (first, histories) {
        return replay(seed, patience);
    }
    let first = first.unwrap_or(0);
    let (next, end) = (AtomicU64::new(first), first + histories.unwrap_or(32));
    let results = Mutex::new((Tally::default(), Vec::new()));
    let work = || {
        while let Some(seed) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|it| *it < end) {
            let result = run(&generate(seed), patience);
            let (total, failures) = &mut *results.lock().unwrap();
            match result {
                Ok(tally) => total.add(tally),
                Err(failure) => {
                    println!("SEED={seed}: {:?} at step {}", failure.kind, failure.step);
                    failures.push((seed, failure));
                }
            }
        }
    };
    let threads = variable("THREADS").unwrap_or(THREADS);
    thread::scope(|scope| (0..threads).for_each(|_| _ = scope.spawn(work)));

    let (total, failures) = results.into_inner().unwrap();
    println!("{total:#?}");
    if let Some((seed, failure)) = failures.iter().min_by_key(|(_, failure)| failure.step) {
        let shortest = report(*seed, &generate(*seed), failure);
        panic!(
            "{} histories failed. The shortest:\n{shortest}",
            failures.len()
        );
    }
    assert!(
        total.succeeded > total.failed,
        "most statements are invalid"
    );
    assert!(total.events > 0, "no statement changed a watched table");
}

fn replay(seed: u64, patience: Duration) {
    let steps = generate(seed);
    if let Err(failure) = run(&steps, patience) {
        let (steps, failure) = shrink(steps, failure, patience.min(Duration::from_secs(3)));
        panic!("{}", report(seed, &steps, &failure));
    }
}

/// Removes steps for as long as the history fails in the same way.
fn shrink(mut steps: Vec<Step>, mut failure: Failure, patience: Duration) -> (Vec<Step>, Failure) {
    steps.truncate(failure.step + 1);
    for length in [16, 8, 4, 2, 1, 1] {
        let mut end = steps.len() - 1;
        while end > 0 {
            let start = end.saturating_sub(length);
            let shorter = [&steps[..start], &steps[end..]].concat();
            if let Err(found) = run(&shorter, patience)
                && (found.kind, found.step + 1) == (failure.kind, shorter.len())
            {
                (steps, failure) = (shorter, found);
            }
            end = start;
        }
    }
    (steps, failure)
}

fn report(seed: u64, steps: &[Step], failure: &Failure) -> String {
    let steps = steps[..=failure.step]
        .iter()
        .map(|step| format!("{step}\n"));
    let steps: String = steps.collect();
    format!(
        "SEED={seed}\n{steps}-- {:?}: {}",
        failure.kind, failure.details
    )
}
