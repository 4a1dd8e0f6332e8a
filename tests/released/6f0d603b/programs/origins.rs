//! One handle for a store that is opened twice, and a source that is closed with a reason.

use std::error::Error;

use futures::executor::block_on;
use kvwatch::source::{Sink, Status, Update};
use kvwatch::{Builder, Change};

fn open() -> Result<Sink, Box<dyn Error>> {
    let mut sink = Sink::new(Builder::new().spawn()?.0);
    sink.live();
    Ok(sink)
}

fn set_port(port: &'static str) -> Update {
    Update::Transactions(vec![(1, vec![Change::put("port", port)])])
}

pub fn main() -> Result<(), Box<dyn Error>> {
    let mut first = open()?;
    let mut sink = Sink::from_origin(&first.source());
    let source = sink.source();
    let hub = source.hub();
    let mut watcher = hub.watch("port")?;
    first.apply(set_port("80"))?;
    println!(
        "first: live {}, {:?}",
        source.status().is_live(),
        watcher.recv()?
    );

    drop(first);
    block_on(sink.forward());
    println!("the watcher has ended: {}", watcher.recv().is_err());
    let status = source.status();
    println!(
        "between: live {}, ended {}",
        status.is_live(),
        matches!(status, Status::Ended { .. })
    );

    let mut second = open()?;
    sink.adopt(&second.source());
    let mut watcher = source.hub_after(&hub).unwrap().watch("port")?;
    second.apply(set_port("81"))?;
    println!(
        "second: live {}, {:?}",
        source.status().is_live(),
        watcher.recv()?
    );

    let plain = open()?;
    let source = plain.source();
    source.close_with("revoked");
    drop(plain);
    let status = source.status();
    println!(
        "closed: ended {}, {}",
        matches!(status, Status::Ended { .. }),
        status.error().unwrap()
    );
    Ok(())
}
