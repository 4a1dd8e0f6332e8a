//! Commits per second, with and without triggers.

use std::path::Path;
use std::time::{Duration, Instant};

use kvwatch_sqlite::{Driver, Watched};
use rusqlite::Connection;

use crate::database::{INSERT, Result, create};

/// Each cell of the table of commits is measured in short turns, so that other programs disturb all alike.
const TURN: Duration = Duration::from_millis(50);
const TURNS: usize = 60;

/// How a transaction is committed.
enum Writer {
    Plain(Connection),
    /// Beside a program that follows.
    Followed(Connection, #[expect(dead_code, reason = "it runs")] Driver),
    /// Through that program.
    Driven(Connection, Driver),
}

impl Writer {
    fn new(directory: &Path, kind: usize, name: &str) -> Result<Self> {
        let (connection, path) = create(directory.join(format!("{name}-{kind}.db")))?;
        let follow = || Watched::open(&path)?.table("t")?.spawn();
        Ok(match kind {
            0 => Self::Plain(connection),
            1 => Self::Followed(connection, follow()?.1),
            _ => Self::Driven(connection, follow()?.1),
        })
    }

    fn commit(&mut self, first: i64, rows: i64) -> Result<()> {
        let insert = |connection: &Connection| -> rusqlite::Result<()> {
            let mut insert = connection.prepare_cached(INSERT)?;
            (first..first + rows).try_for_each(|id| insert.execute([id, id]).map(drop))
        };
        match self {
            Self::Plain(connection) | Self::Followed(connection, _) => {
                let transaction = connection.transaction()?;
                insert(&transaction)?;
                transaction.commit()?;
            }
            Self::Driven(connection, driver) => {
                let transaction = driver.begin(connection)?;
                insert(&transaction)?;
                transaction.commit()?;
            }
        }
        Ok(())
    }
}

pub(crate) fn commits(directory: &Path) -> Result<()> {
    println!("\ncommits per second, synced to disk (WAL, synchronous = FULL), in {TURNS} turns\n");
    println!("| rows | plain SQLite | watched, any writer | | watched, `Driver::begin` | |");
    println!("| ---: | ---: | ---: | ---: | ---: | ---: |");
    for rows in [1, 10, 100, 1_000] {
        let mut writers = Vec::new();
        for kind in 0..3 {
            let name = format!("commits-{rows}");
            writers.push((Writer::new(directory, kind, &name)?, 0_i64, Duration::ZERO));
        }
        for _ in 0..TURNS {
            for (writer, next, time) in &mut writers {
                let start = Instant::now();
                while start.elapsed() < TURN {
                    writer.commit(*next, rows)?;
                    *next += rows;
                }
                *time += start.elapsed();
            }
        }
        let rate = |(_, rows_done, time): &(Writer, i64, Duration)| {
            *rows_done as f64 / rows as f64 / time.as_secs_f64()
        };
        let [plain, followed, driven] = [0, 1, 2].map(|kind| rate(&writers[kind]));
        println!(
            "| {rows} | {plain:.0} | {followed:.0} | {:.2} | {driven:.0} | {:.2} |",
            followed / plain,
            driven / plain
        );
    }
    Ok(())
}
