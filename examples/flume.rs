//! A pool of workers that share the events of one watch through a flume channel:
//! `cargo run -p kvwatch-examples --example flume`.

use std::error::Error;
use std::thread;

use kvwatch::flume::forward;
use kvwatch::{Builder, Change, Selector};

fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let jobs = hub.watch(Selector::prefix("job/"))?;

    // While the channel is full, the watcher falls behind and catches up from the history later.
    let (sender, receiver) = flume::bounded(16);
    let forwarding = thread::spawn(|| forward(jobs, sender));
    let workers = [1, 2, 3].map(|worker| {
        let receiver = receiver.clone();
        thread::spawn(move || {
            for job in receiver {
                match job.received {
                    Ok(event) => println!("worker {worker} does {}", event.key()),
                    Err(error) => println!("worker {worker}: {error}"),
                }
            }
        })
    });
    drop(receiver);

    for job in 1..=100 {
        publisher.publish(Change::put(format!("job/{job}"), "some input"))?;
    }
    drop(publisher);
    let reason = forwarding.join().expect("forwarding does not panic")?;
    for worker in workers {
        worker.join().expect("a worker does not panic");
    }
    println!("every job is done: {reason}");
    Ok(())
}
