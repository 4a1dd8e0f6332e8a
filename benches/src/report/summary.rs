//! The first table of the page: the rows that matter most, as ratios to the best peer.

use std::borrow::Borrow;

use crate::peers::names;
use crate::row::{Estimate, Row, Unit};
use crate::statistics;

/// The number of separate runs behind each row.
pub(crate) const SUMMARY_RUNS: usize = 3;

const HEAD: &str = "\
The ratio is kvwatch's speed divided by that of the best peer: above 1, kvwatch is faster. Each run has a ratio, the median
over its rounds. The table shows the median of the runs, and the spread is from the lowest to the highest. A row is a win
or a loss only if all runs agree. A ratio compares the same rounds, so on a noisy row it can differ from that of the two medians.

| workload | kvwatch | best peer | faster | ratio | spread |
| --- | --- | --- | --- | --- | --- |
";

/// The headlines of the README's rows.
const IN_README: [&str; 9] = [
    "a loaded Raft node, 100 watchers per key: throughput",
    "a loaded Raft node, 100 watchers per key: latency, p50",
    "a loaded Raft node, 1 or 10 watchers per key: throughput",
    "a loaded Raft node, 1 or 10 watchers per key: latency, p50",
    "throughput to 1,000 tasks that watch one key",
    "memory per watcher",
    "an idle Raft node's apply loop: its own time",
    "latency from task to task on an idle runtime, p50",
    "latency of 20,000 wakes/s from a thread to a busy runtime, p50",
];

/// The table. `is_rival` tells the peers that compete from the bare channels.
pub(super) fn render(rows: &[Row], is_rival: impl Fn(&str) -> bool) -> String {
    let lines = rows.iter().filter_map(|row| cells(row, &is_rival));
    lines.fold(HEAD.to_owned(), |table, cells| table + &line(&cells))
}

/// The README's rows of that table, beside d-engine and the best other peer. The winner's figure is bold.
pub(super) fn render_short(rows: &[Row], is_rival: impl Fn(&str) -> bool) -> String {
    let head = ["workload", names::OURS, names::D_ENGINE, "best other peer"];
    let mut table = line(&head) + &line(&["---"; 4]);
    for headline in IN_README {
        let row = find(rows, headline);
        let [_, _, _, winner, ..] = cells(row, &is_rival).expect("all peers were measured");
        let cell = |name| {
            if winner == bold(name) {
                bold(&figure(row, name))
            } else {
                figure(row, name)
            }
        };
        let other = best_peer(row, |name| is_rival(name) && name != names::D_ENGINE);
        let (other, _) = other.expect("the row has another peer");
        table += &line(&[
            headline.replace(", p50", ""),
            cell(names::OURS),
            cell(names::D_ENGINE),
            format!("{other}: {}", cell(other)),
        ]);
    }
    table
}

pub(super) fn find<'a>(rows: &'a [Row], headline: &str) -> &'a Row {
    let row = rows.iter().find(|row| row.headline == Some(headline));
    row.expect("the summary has this row")
}

/// The median of kvwatch or of a peer, with its unit.
pub(super) fn figure(row: &Row, name: &str) -> String {
    let estimate = row.estimate_of(name).expect("all peers were measured");
    readable(row.unit, estimate.median)
}

fn bold(text: &str) -> String {
    format!("**{text}**")
}

fn best_peer(row: &Row, is_rival: impl Fn(&str) -> bool) -> Option<(&'static str, &Estimate)> {
    let rivals = row.peers.iter().filter(|(name, _)| is_rival(name));
    let measured = rivals.filter_map(|(name, estimate)| Some((*name, estimate.as_ref()?)));
    let speed = |estimate: &Estimate| row.unit.speed(estimate.median);
    measured.max_by(|a, b| speed(a.1).total_cmp(&speed(b.1)))
}

fn line(cells: &[impl Borrow<str>]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

fn cells(row: &Row, is_rival: impl Fn(&str) -> bool) -> Option<[String; 6]> {
    let (title, ours) = (row.headline?, row.ours.as_ref()?);
    let (name, best) = best_peer(row, is_rival)?;
    let rounds = ours.rounds.iter().zip(&best.rounds);
    let ratios: Vec<f64> = rounds
        .map(|(&ours, &best)| row.unit.speed(ours) / row.unit.speed(best))
        .collect();
    let runs = ratios.chunks(ratios.len().div_ceil(SUMMARY_RUNS));
    let mut runs: Vec<f64> = runs.map(statistics::median).collect();
    runs.sort_by(f64::total_cmp);
    let ratio = statistics::median(&runs);
    // Rounded as the table shows them, so that the verdict agrees with the printed spread.
    let low = two_digits(runs[0]);
    let high = two_digits(runs[runs.len() - 1]);
    let shown = |text: &str| text.parse().expect("it is a formatted number");
    Some([
        title.to_owned(),
        readable(row.unit, ours.median),
        format!("{name}: {}", readable(row.unit, best.median)),
        faster(name, shown(&low), shown(&high)),
        two_digits(ratio),
        format!("{low} to {high}"),
    ])
}

/// A positive ratio with two significant digits.
fn two_digits(ratio: f64) -> String {
    // Round first, because that may add a digit, as from 9.96 to 10.
    let rounded: f64 = format!("{ratio:.1e}").parse().unwrap_or(ratio);
    let decimals = (1.0 - rounded.log10().floor()).clamp(0.0, 9.0) as usize;
    format!("{rounded:.decimals$}")
}

/// A figure with its unit. A time has at most three digits.
fn readable(unit: Unit, reading: f64) -> String {
    match unit {
        Unit::Nanoseconds if reading >= 1e3 => readable(Unit::Microseconds, reading / 1e3),
        Unit::Microseconds if reading >= 1e3 => format!("{} ms", unit.figure(reading / 1e3)),
        _ => unit.format(reading),
    }
}

/// The cell that names the winner, given the spread of the ratio.
fn faster(peer: &str, low: f64, high: f64) -> String {
    if low > 1.0 {
        bold(names::OURS)
    } else if high < 1.0 {
        bold(peer)
    } else {
        "tie".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spread_that_includes_one_is_tied() {
        assert_eq!(faster("peer", 0.81, 1.02), "tie");
        assert_eq!(faster("peer", 1.0, 1.0), "tie");
        assert_eq!(faster("peer", 1.01, 1.79), "**kvwatch**");
    }

    #[test]
    fn ratios_have_two_significant_digits() {
        let ratios = [0.003_88, 0.68, 0.996, 1.45, 9.96, 14.02, 254.0];
        let shown = ["0.0039", "0.68", "1.0", "1.4", "10", "14", "250"];
        assert_eq!(ratios.map(two_digits), shown);
    }

    #[test]
    fn long_times_get_a_larger_unit() {
        assert_eq!(readable(Unit::Nanoseconds, 114.0), "114 ns");
        assert_eq!(readable(Unit::Nanoseconds, 36_792.0), "36.8 µs");
        assert_eq!(readable(Unit::Microseconds, 41_244.0), "41.2 ms");
    }

    /// A row of latencies beside a slow peer, this fast one, and a bare channel.
    fn row(ours: &[f64], fast: &[f64]) -> Row {
        let estimate = |rounds: &[f64]| Estimate::new(rounds.into());
        Row {
            workload: "W8",
            name: "p50".to_owned(),
            unit: Unit::Microseconds,
            ours: estimate(ours),
            peers: vec![
                ("slow", estimate(&vec![50.0; ours.len()])),
                ("fast", estimate(fast)),
                ("bare", estimate(&vec![1.0; ours.len()])),
            ],
            verdicts: Vec::new(),
            cell: None,
            plot: None,
            headline: Some("latency"),
        }
    }

    #[test]
    fn shows_a_loss_as_a_ratio_below_one() {
        let row = row(&[8.0, 10.0, 20.0], &[4.0, 6.0, 5.0]);
        assert_eq!(
            line(&cells(&row, |name| name != "bare").unwrap()),
            "| latency | 10.0 µs | fast: 5.00 µs | **fast** | 0.50 | 0.25 to 0.60 |\n"
        );
    }

    #[test]
    fn one_dissenting_run_makes_a_tie() {
        let runs = row(&[2.0, 2.0, 2.0, 5.0, 5.0, 1.0, 2.0, 2.0, 2.0], &[4.0; 9]);
        let cells = cells(&runs, |name| name != "bare").unwrap();
        assert_eq!(cells[3..], ["tie", "2.0", "0.80 to 2.0"]);
    }
}
