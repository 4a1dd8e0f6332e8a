//! The latency of the read-only mode, which grows with the table.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use kvwatch_sqlite::{ReadOnly, table};

use crate::database::{Result, create};

const COMMITS: usize = 21;

pub(crate) fn read_only(directory: &Path) -> Result<()> {
    println!(
        "\nthe read-only mode, from the end of a lone commit to its event, in ms, of {COMMITS} commits (WAL)\n"
    );
    println!("| rows | counted MiB | p50 | slowest |\n| ---: | ---: | ---: | ---: |");
    for rows in [100, 10_000, 100_000] {
        let (connection, path) = create(directory.join(format!("{rows}.db")))?;
        let fill = "WITH n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n LIMIT ?1) \
                    INSERT INTO t SELECT i, 'some name of a usual length', i FROM n";
        connection.execute(fill, [rows])?;
        let (hub, _driver) = ReadOnly::open(&path)?.table("t")?.spawn()?;
        let size = "SELECT sum(length('t/' || id || json_object('id', id, 'name', name, 'value', value)) + 128) \
                    / 1048576.0 FROM t";
        let size: f64 = connection.query_row(size, [], |row| row.get(0))?;
        let mut watcher = hub.watch(table("t"))?;
        let mut times = Vec::new();
        for _ in 0..COMMITS {
            thread::sleep(Duration::from_millis(fastrand::u64(200..1_000)));
            connection.execute("UPDATE t SET value = value + 1 WHERE id = 0", [])?;
            let committed = Instant::now();
            watcher.recv()?;
            times.push(committed.elapsed().as_secs_f64() * 1e3);
        }
        times.sort_by(f64::total_cmp);
        println!(
            "| {rows} | {size:.2} | {:.0} | {:.0} |",
            times[COMMITS / 2],
            times[COMMITS - 1]
        );
    }
    Ok(())
}
