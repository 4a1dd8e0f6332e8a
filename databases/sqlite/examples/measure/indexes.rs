//! The cost of an insert in a small and in a large table, with each kind of index.

use std::path::Path;
use std::time::{Duration, Instant};

use kvwatch_sqlite::Watched;
use rusqlite::Connection;

use crate::database::{Result, connect};

const SIZES: [i64; 2] = [10_000, 1_000_000];
const TURNS: usize = 41;
const INSERTS: i64 = 100;
/// A turn ends early after this time, as it does if each insert scans the table.
const TURN: Duration = Duration::from_millis(100);

/// The name of each kind, its primary key, and its index.
const KINDS: [(&str, &str, &str); 9] = [
    ("none", "id", ""),
    ("text key", "email", ""),
    ("not unique", "id", "CREATE INDEX i ON t(email)"),
    ("unique", "id", "CREATE UNIQUE INDEX i ON t(email)"),
    (
        "unique, two columns, `NOCASE`",
        "id",
        "CREATE UNIQUE INDEX i ON t(team, email COLLATE NOCASE)",
    ),
    (
        "unique, partial",
        "id",
        "CREATE UNIQUE INDEX i ON t(email) WHERE deleted IS NULL",
    ),
    (
        "unique, expression",
        "id",
        "CREATE UNIQUE INDEX i ON t(lower(email))",
    ),
    (
        "unique, partial, expression",
        "id",
        "CREATE UNIQUE INDEX i ON t(team, lower(email) COLLATE NOCASE) WHERE deleted IS NULL AND team > 0",
    ),
    (
        "unique, generated column",
        "id",
        "CREATE UNIQUE INDEX i ON t(address)",
    ),
];

pub(crate) fn indexes(directory: &Path) -> Result<()> {
    println!(
        "\nµs per insert with ascending keys, without the commit; the fastest of {TURNS} turns\n"
    );
    println!(
        "| index | plain, 10,000 rows | plain, a million | watched, 10,000 | watched, a million | ratio |"
    );
    println!("| --- | ---: | ---: | ---: | ---: | ---: |");
    for (name, key, index) in KINDS {
        let directory = tempfile::tempdir_in(directory)?;
        let paths = SIZES.map(|rows| directory.path().join(format!("{rows}.db")));
        let mut connections = [
            fill(&paths[0], key, index, SIZES[0])?,
            fill(&paths[1], key, index, SIZES[1])?,
        ];
        let [plain_small, plain_large] = fastest(&mut connections)?;
        for path in &paths {
            // The triggers stay.
            drop(Watched::open(path)?.table("t")?.spawn()?);
        }
        let [small, large] = fastest(&mut connections)?;
        let ratio = large / small;
        println!(
            "| {name} | {plain_small:.1} | {plain_large:.1} | {small:.1} | {large:.1} | {ratio:.2} |"
        );
    }
    Ok(())
}

fn fill(path: &Path, key: &str, index: &str, rows: i64) -> Result<Connection> {
    let connection = connect(path)?;
    connection.execute_batch(&format!(
        "PRAGMA synchronous = OFF;
         CREATE TABLE t(id INTEGER, email TEXT, team INT, deleted INT, address AS ('mailto:' || email),
             PRIMARY KEY({key}));
         {index};
         WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT {rows})
         INSERT INTO t SELECT i, printf('%07d@example.org', i), 1, NULL FROM n"
    ))?;
    Ok(connection)
}

/// Inserts into both tables in turns. The fastest turn is one that no other program has interrupted.
fn fastest(connections: &mut [Connection; 2]) -> Result<[f64; 2]> {
    let mut times = [f64::INFINITY; 2];
    for _ in 0..TURNS {
        for (connection, time) in connections.iter_mut().zip(&mut times) {
            *time = time.min(turn(connection)?);
        }
    }
    Ok(times)
}

/// The µs that an insert takes. The rows are rolled back.
fn turn(connection: &mut Connection) -> Result<f64> {
    let transaction = connection.transaction()?;
    let mut insert = transaction
        .prepare_cached("INSERT INTO t VALUES(?1, printf('%07d@example.org', ?1), 1, NULL)")?;
    let (start, mut count) = (Instant::now(), 0);
    while count < INSERTS && start.elapsed() < TURN {
        insert.execute([SIZES[1] + count])?;
        count += 1;
    }
    Ok(start.elapsed().as_secs_f64() * 1e6 / count.max(1) as f64)
}
