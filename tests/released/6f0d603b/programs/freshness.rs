//! The age of a source of the user's own, and of its mirror. Ages are in hours, so no delay changes the output.

use std::error::Error;
use std::time::Duration;
use std::{io, thread};

use futures::executor::block_on;
use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::source::{Freshness, Sink, Source};
use kvwatch::{Builder, Selector};

const HANG: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

fn proof(hours_ago: u32) -> Freshness {
    Freshness::now()
        .with_stale_after(2 * HOUR)
        .earlier(hours_ago * HOUR)
}

fn hours(freshness: Option<Freshness>) -> Option<u64> {
    Some(freshness?.age().as_secs() / HOUR.as_secs())
}

fn show(when: &str, source: &Source) {
    let status = source.status();
    println!(
        "{when}: live {}, behind {}, age {:?}",
        status.is_live(),
        status.is_behind(),
        hours(source.freshness())
    );
}

pub fn main() -> Result<(), Box<dyn Error>> {
    println!("default bound: {:?}", Freshness::now().stale_after());
    let hourly = Freshness::now().with_cycle(HOUR).with_stale_after(None);
    println!("with a cycle: {:?}", hourly.stale_after());

    let read = |_: SnapshotRequest| Ok::<_, io::Error>(Snapshot::at(0));
    let mut sink = Sink::new(Builder::new().spawn()?.0).reader(read);
    let source = sink.source();
    sink.live();
    show("no proof", &source);
    let (mirrors, driver) = source.mirror(Selector::all())?;
    thread::spawn(|| driver.run());
    mirrors
        .mirror_after(None, HANG)
        .unwrap()
        .wait_for(0, HANG)?;

    sink.fresh(proof(3));
    show("old proof", &source);
    let known = source.freshness();
    sink.fresh(proof(1));
    show("recent proof", &source);
    println!(
        "awaited: {:?}",
        hours(block_on(source.freshness_after_async(known)))
    );
    println!(
        "consumer: {:?}",
        hours(source.freshness_at(&source.hub(), 0))
    );
    println!("mirror: {:?}", hours(mirrors.freshness()));

    sink.failed("the store is unreachable");
    sink.fresh(proof(0));
    show("proof in an outage", &source);
    sink.live();
    sink.fresh(None);
    show("withdrawn", &source);
    Ok(())
}
