//! What watching costs a SQLite database:
//! `cargo run --release -p kvwatch-sqlite --example measure -- [TOPIC].. [DIRECTORY]`.
//!
//! | topic | measures |
//! | --- | --- |
//! | `commits` | commits per second, with and without triggers |
//! | `connections` | opening a connection, with and without triggers |
//! | `indexes` | an insert at 10,000 and at a million rows, with each kind of index |
//! | `latency` | the time from a commit to its event |
//! | `idle` | the CPU time of an idle follower |
//! | `locks` | failures of transactions that read and then write |
//! | `shell` | failures of the `sqlite3` shell, which has no busy timeout |
//! | `retention` | the file and the writer's waits while the log is trimmed |
//! | `unfollowed` | the size of the log while no follower runs |
//! | `memory` | the memory of a follower with a backlog |
//! | `read-only` | the read-only mode at several table sizes |
//! | `tables` | a start, an installation and a read-only poll with hundreds of tables |
//!
//! Without a topic it measures all. Its files are in a temporary directory within DIRECTORY, or within the current one.

mod commits;
mod connections;
mod database;
mod follower;
mod indexes;
mod latency;
mod locks;
mod log;
mod read_only;
mod tables;

use std::env;
use std::path::Path;
use std::time::Duration;

use database::Result;

type Topic = (&'static str, fn(&Path) -> Result<()>);

const TOPICS: [Topic; 12] = [
    ("commits", commits::commits),
    ("connections", connections::connections),
    ("indexes", indexes::indexes),
    ("latency", latency::latency),
    ("idle", follower::idle),
    ("locks", locks::transactions),
    ("shell", locks::shell),
    ("retention", log::retention),
    ("unfollowed", log::unfollowed),
    ("memory", log::memory),
    ("read-only", read_only::read_only),
    ("tables", tables::tables),
];

fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["--write", path, events, pause] => latency::write_events(
            path.as_ref(),
            events.parse()?,
            Duration::from_millis(pause.parse()?),
        ),
        ["--follow", path, setting] => follower::follow(path.as_ref(), setting),
        ["--catch-up", path, bookmark, changes] => {
            log::catch_up(path.as_ref(), bookmark, changes.parse()?)
        }
        _ => measure(&arguments),
    }
}

fn measure(arguments: &[&str]) -> Result<()> {
    let (mut chosen, mut directory) = (Vec::new(), ".");
    for argument in arguments {
        match TOPICS
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(argument))
        {
            Some(topic) => chosen.push(*topic),
            None if Path::new(argument).is_dir() => directory = argument,
            None => {
                let topics = TOPICS.map(|(name, _)| name).join(", ");
                return Err(
                    format!("`{argument}` is neither a directory nor one of {topics}").into(),
                );
            }
        }
    }
    if chosen.is_empty() {
        chosen.extend(TOPICS);
    }
    for (_, measure) in chosen {
        measure(tempfile::tempdir_in(directory)?.path())?;
    }
    Ok(())
}
