//! The appendix's tables of the loaded Raft node: all four figures of a peer in one line, and the limit without watches.

use crate::peers::names;
use crate::row::Row;

const HEAD: &str = "
| clients; keys × watchers per key | peer | M deliveries/s | p50, µs | p99, µs | lost, % |
| --- | --- | --- | --- | --- | --- |
";

/// `rows` has four consecutive rows for each node, in the order of the columns.
pub(super) fn table(rows: &[&Row]) -> String {
    let mut table = HEAD.to_owned();
    for figures in rows.chunks(4) {
        let (node, _) = figures[0].name.rsplit_once(", ").unwrap_or_default();
        let peers = figures[0].peers.iter().map(|(name, _)| *name);
        for peer in [names::OURS].into_iter().chain(peers) {
            let cell = |row: &&Row| Some(row.unit.figure(row.estimate_of(peer)?.median));
            if let Some(cells) = figures.iter().map(cell).collect::<Option<Vec<_>>>() {
                table += &format!("| {node} | {peer} | {} |\n", cells.join(" | "));
            }
        }
    }
    table
}

const LIMIT_HEAD: &str = "\
With one watcher per key, each write is one delivery. The writes of the same node without any watch are therefore the limit for every
engine: where kvwatch reaches over half of them, no engine can deliver twice as many events. This table comes from runs of its own, so
kvwatch's figures differ from those above.

| clients; keys × watchers per key | no watches, M writes/s | kvwatch, M writes/s | share of the limit |
| --- | --- | --- | --- |
";

/// `rows` has the writes of each node.
pub(super) fn limit(rows: &[&Row]) -> String {
    let line = |row: &&Row| {
        let limit = row.estimate_of(names::NO_WATCHES)?.median;
        let ours = row.estimate_of(names::OURS)?.median;
        Some(format!(
            "| {} | {} | {} | {:.0} % |\n",
            row.name,
            row.unit.figure(limit),
            row.unit.figure(ours),
            100.0 * ours / limit
        ))
    };
    LIMIT_HEAD.to_owned() + &String::from_iter(rows.iter().filter_map(line))
}
