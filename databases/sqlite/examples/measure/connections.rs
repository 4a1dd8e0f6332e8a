//! The cost of a new connection, which parses every trigger.

use std::path::Path;
use std::time::{Duration, Instant};

use kvwatch_sqlite::Watched;
use rusqlite::Connection;

use crate::database::Result;

const TABLES: usize = 20;
const TURNS: usize = 200;
/// The first two columns of each kind of table. Eight more follow.
const KINDS: [&str; 3] = [
    "id INTEGER PRIMARY KEY, email TEXT",
    "id INTEGER PRIMARY KEY, email TEXT UNIQUE",
    "id TEXT PRIMARY KEY, email TEXT",
];

pub(crate) fn connections(directory: &Path) -> Result<()> {
    println!(
        "\nOpening and one SELECT, with {TABLES} tables of 10 columns; the fastest of {TURNS} turns\n"
    );
    println!("| tables | plain | watched | ratio |");
    println!("| --- | ---: | ---: | ---: |");
    let more: String = (0..8).map(|nth| format!(", column{nth} TEXT")).collect();
    let names: Vec<String> = (0..TABLES).map(|nth| format!("t{nth}")).collect();
    for (nth, kind) in KINDS.into_iter().enumerate() {
        let path = directory.join(format!("{nth}.db"));
        let create = |name| format!("CREATE TABLE {name}({kind}{more});");
        Connection::open(&path)?.execute_batch(&String::from_iter(names.iter().map(create)))?;
        let plain = fastest(&path)?;
        let watched = names
            .iter()
            .try_fold(Watched::open(&path)?, |it, name| it.table(name));
        drop(watched?.spawn()?);
        let watched = fastest(&path)?;
        let ratio = watched.div_duration_f64(plain);
        println!("| `{kind}` | {plain:.2?} | {watched:.2?} | {ratio:.1} |");
    }
    Ok(())
}

fn fastest(path: &Path) -> Result<Duration> {
    let mut fastest = Duration::MAX;
    for _ in 0..TURNS {
        let start = Instant::now();
        Connection::open(path)?.execute_batch("SELECT * FROM t0")?;
        fastest = fastest.min(start.elapsed());
    }
    Ok(fastest)
}
