//! The appendix's table of the loaded Raft node, with all four figures of a peer in one line.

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
