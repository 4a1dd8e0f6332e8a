//! A watcher on a worker thread that has other work too, and is stopped by another thread:
//! `cargo run --example blocking`.

use std::error::Error;
use std::thread;
use std::time::Duration;

use kvwatch::{Builder, Change, RecvTimeoutError, Selector};

fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut jobs = hub.watch(Selector::prefix("job/"))?;
    let closer = jobs.closer();
    let worker = thread::spawn(move || {
        loop {
            match jobs.recv_timeout(Duration::from_millis(10)) {
                Ok(job) => println!("{} with {:?}", job.key(), job.value()),
                // No job arrived, so there is time for other work.
                Err(RecvTimeoutError::Timeout) => {}
                // Only if the history has moved past this watcher.
                Err(RecvTimeoutError::Lagged(missed)) => println!("read the store again: {missed}"),
                Err(RecvTimeoutError::Closed(reason)) => return reason,
            }
        }
    });

    for job in 1..=3 {
        publisher.publish(Change::put(format!("job/{job}"), "some input"))?;
    }
    // This ends the watch. The worker still gets every published job, and no later one.
    closer.drain();
    let reason = worker.join().expect("the worker does not panic");
    println!("the worker has ended: {reason}");
    Ok(())
}
