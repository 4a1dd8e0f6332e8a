//! The sweep's results: geometric means, worst cells, and its section of the appendix.

use crate::cell::{Cell, Family, Publisher};
use crate::peers::names;
use crate::row::{Estimate, Row};
use crate::statistics;

const METHOD: &str = "\
Each case runs for 150 ms without a warm-up, and allocates events as it publishes them. A publishing thread runs beside
one tokio worker. A publishing task shares two workers with the watchers, and yields while it waits. The *router* is a
`broadcast` to one task, which forwards to a channel per watcher. kvwatch, the router and direct also have an idle watcher.

- *work*: the store is saturated, and needs this long per write by itself.
- *rate*: latency counts from when an event was due. A cell counts only if a peer keeps up, with a p50 below 1 ms.
- *burst*: the store sleeps for 2 ms before each burst. Latency counts from the publish of the last event.

A ratio is kvwatch's time divided by the best peer's: below 1, kvwatch is faster. CPU time is that of the whole process
per event. It includes the store's work, and its busy waiting at a fixed rate.

In the plot of the sweep, a cell is red if its ratio exceeds the goal: 1.25 for a saturated store, and 2 for a latency.
";

/// A cell's time, as a multiple of the best peer's.
pub(super) struct Ratio {
    pub(super) cell: Cell,
    pub(super) value: f64,
    /// Whether the cell's goal is met. `None` if no peer keeps up.
    pub(super) met: Option<bool>,
}

impl Ratio {
    /// `None` unless the row has a cell's goal, and both sides were measured.
    pub(super) fn from_row(row: &Row) -> Option<Self> {
        let verdict = row.verdicts.first()?;
        let (value, _) = verdict.ratio.as_ref()?;
        Some(Self {
            cell: row.cell?,
            value: *value,
            met: verdict.met,
        })
    }
}

/// The table of geometric means and worst cells. Empty if no cell was judged.
pub(super) fn means(rows: &[Row]) -> String {
    let mut lines = String::new();
    for publisher in [Publisher::Thread, Publisher::Task] {
        for family in Family::ALL {
            lines.extend(mean_line(rows, publisher, family));
        }
    }
    if lines.is_empty() {
        return lines;
    }
    format!(
        "\n| publisher | ratio to the best peer | cells | geometric mean | worst ratio | worst cell |\n\
         | --- | --- | --- | --- | --- | --- |\n{lines}"
    )
}

fn mean_line(rows: &[Row], publisher: Publisher, family: Family) -> Option<String> {
    let judged: Vec<Ratio> = rows
        .iter()
        .filter_map(Ratio::from_row)
        .filter(|ratio| ratio.cell.publisher == publisher && ratio.cell.load.family() == family)
        .filter(|ratio| ratio.met.is_some())
        .collect();
    let worst = judged.iter().max_by(|a, b| a.value.total_cmp(&b.value))?;
    let values: Vec<f64> = judged.iter().map(|ratio| ratio.value).collect();
    Some(format!(
        "| {publisher} | {} | {} | {:.2} | {:.2} | {} |\n",
        family.title(),
        judged.len(),
        statistics::geometric_mean(&values),
        worst.value,
        worst.cell,
    ))
}

/// The method and the means.
pub(super) fn overview(rows: &[Row]) -> String {
    format!("{METHOD}{}", means(rows))
}

/// The overview, and one line per cell.
pub(super) fn section(rows: &[Row]) -> String {
    let mut section = overview(rows);
    for family in Family::ALL {
        let readings = match family {
            Family::Saturated => "time per write / CPU time",
            Family::FixedRate | Family::Bursts => "p50 / p99 / CPU time",
        };
        section.push_str(&format!(
            "\n| {readings}, µs | kvwatch | router | direct | broadcast | ratio |\n\
             | --- | --- | --- | --- | --- | --- |\n"
        ));
        for cell_rows in rows.chunk_by(|a, b| a.cell == b.cell) {
            if let Some(ratio) = Ratio::from_row(&cell_rows[0])
                && ratio.cell.load.family() == family
            {
                section.push_str(&cell_line(cell_rows, &ratio));
            }
        }
    }
    section
}

fn cell_line(rows: &[Row], ratio: &Ratio) -> String {
    let columns = [names::OURS, names::ROUTER, names::DIRECT, names::BROADCAST].map(|peer| {
        let figure = |row: &Row| Some(row.unit.figure(estimate(row, peer)?.median));
        let figures: Vec<String> = rows.iter().filter_map(figure).collect();
        figures.join(" / ")
    });
    let verdict = match ratio.met {
        Some(_) => format!("{:.2}", ratio.value),
        None => "no peer keeps up".to_owned(),
    };
    format!("| {} | {} | {verdict} |\n", ratio.cell, columns.join(" | "))
}

fn estimate<'a>(row: &'a Row, peer: &str) -> Option<&'a Estimate> {
    if peer == names::OURS {
        return row.ours.as_ref();
    }
    let (_, estimate) = row.peers.iter().find(|(name, _)| *name == peer)?;
    estimate.as_ref()
}
