//! The change log of a Raft node whose indexes start at 0.
//!
//! It writes the log's rows to `applied-zero.json` in the directory of its argument. The sample of that name is the
//! file that it wrote at the release.

#[path = "../../a40403bd/programs/memory.rs"]
mod memory;

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use kvwatch::{PrevValue, Revision};
use kvwatch_log::{ChangeLog, Options};

use self::memory::Memory;

fn apply(log: &ChangeLog<Memory>, index: Revision) -> Result<Revision, Box<dyn Error>> {
    Ok(log.commit(log.begin(), |mut entry| {
        let changes = entry.at(index)?;
        println!("entry {index} is new: {}", changes.is_some());
        if let Some(changes) = changes {
            changes.push(
                b"index",
                Some(index.to_string().as_bytes()),
                PrevValue::Unavailable,
            )?;
        }
        entry.append(&mut *log.database().0.write().unwrap())
    })?)
}

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let directory = PathBuf::from(env::args().nth(1).unwrap());
    let database = Memory::default();
    let id = |id| Options::new().replicated(id);
    // A start with the wrong ID commits nothing, so the right ID stays valid.
    drop(ChangeLog::open(database.clone(), id(0x5eed))?);
    drop(ChangeLog::open(database.clone(), id(0xbad))?);
    println!(
        "the right ID again: {}",
        ChangeLog::open(database, id(0x5eed))?.1.bookmark()
    );

    // This log has belonged to another cluster, whose ID entry 0 retires.
    let database = Memory::default();
    drop(ChangeLog::open(database.clone(), id(0x01d))?);
    let (log, hub, dispatcher) = ChangeLog::build(database.clone(), id(0x5eed))?;
    tokio::spawn(dispatcher.run_async());
    let mut watcher = hub.watch("index")?;
    println!("revision {}", apply(&log, 0)?);
    let rows = Vec::from_iter(database.0.read().unwrap().0.clone());
    fs::write(
        directory.join("applied-zero.json"),
        serde_json::to_string(&rows)? + "\n",
    )?;

    apply(&log, 0)?;
    apply(&log, 1)?;
    println!("{:?}", watcher.recv_async().await?);
    Ok(())
}
