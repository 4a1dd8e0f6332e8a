//! Durable watches on fjall: `cargo run -p kvwatch-log --example fjall`. `watched.rs` is the part to copy.

mod watched;

use std::error::Error;

use kvwatch::{Change, WatchOptions};
use kvwatch_log::Options;

use watched::WatchedFjall;

fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    // A store of its own: the watcher resumes after a restart.
    let directory = tempfile::tempdir()?;
    let (store, hub) = WatchedFjall::open(directory.path(), Options::new())?;
    let bookmark = hub.bookmark();
    store.write(&[Change::put("port", "80")])?;
    drop(store.0.into_database());
    let (_store, hub) = WatchedFjall::open(directory.path(), Options::new())?;
    let mut watcher = hub.watch_with("port", WatchOptions::new().after(bookmark))?;
    println!("after the restart: {:?}", watcher.recv()?);

    // A Raft state machine: the revisions are the indexes of its entries.
    let directory = tempfile::tempdir()?;
    let (machine, hub) = WatchedFjall::open(directory.path(), Options::new().replicated(0x5eed))?;
    let mut watcher = hub.watch("port")?;
    let changes = vec![Change::put("port", "443")];
    watched::check_keys(&changes)?; // Before you propose the entry.
    machine.apply(&[(1, vec![]), (2, changes)])?;
    println!("applied: {:?}", watcher.recv()?);
    println!("the state: {:?}", machine.0.database().read_all()?);
    Ok(())
}
