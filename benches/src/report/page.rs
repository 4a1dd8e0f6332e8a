//! The pages for readers: the summary, and an appendix with a table for each workload and the plots.

use clap::ValueEnum;

use super::{loaded, summary, sweep};
use crate::peers::names;
use crate::row::{Estimate, Row, Unit};
use crate::workloads::Workload;

/// The page with the summary. Its other sections have the results of other commands.
pub(super) const FILE: &str = "benchmarks.md";
/// The directory of the appendix and its plots, beside that page.
pub(super) const APPENDIX_DIRECTORY: &str = "internals";
pub(super) const APPENDIX: &str = "benchmark-tables.md";

pub(super) const README: &str = "../README.md";

pub(super) const SUMMARY_HEADING: &str = "\n## The engine\n";
pub(super) const README_HEADING: &str = "\n## Speed\n";

const METHOD: &str = "
## Method

Every peer runs the same program: 16-byte keys and 64-byte values, at most 8,192 events in flight, and receivers that
check that they get each event in order. The peers take turns, so noise affects all of them. Compare the figures of one
row with each other, not with another machine's.

- **Watch engines and broadcasts** do the job of kvwatch. [d-engine](https://docs.rs/d-engine-core) and
  [sled](https://docs.rs/sled) know which watcher wants which key. tokio's `broadcast` (events by value, or behind an
  `Arc`), async-broadcast, bus and multiqueue2 deliver every event to every receiver, which then filters by key.
- **Direct** is a map of unbounded tokio channels, to which the writer sends by itself. It has no prefixes, no history and no bound
  for a slow watcher. *Direct async-channel* and *direct crossbeam* are the same map with the unbounded channels of those crates.
- **Bare channels** have one receiver and match nothing. They are the limit, not an alternative. The *pipe* is two
  channels and the thread between them, as in any engine with a dispatcher. disruptor is a limit too: its reader never sleeps, and
  only peeks at a number in the ring. A watcher of kvwatch owns its event.
- **Only wakes** wakes a task for each event, and delivers nothing. It shows the cost of tokio's wakes and polls. It is no strict
  limit, because an engine can deliver several events with one wake.
- kvwatch runs with its defaults, a history included, and with the feature `tokio`. Tasks receive with `recv_async`. `make bench W='w1 --options'` adds rows for other options.
- *Polled* watchers flatter every peer: one thread drains them all, and knows which has the next event.
- The row with 1,000 *waiting tasks* depends on the flow control. Here, a publisher with 8,192 events in flight sleeps until half of
  them are received. With other flow control, or none, the ratio to direct changes.
- *Long values* come in bursts of 1,024 events with random keys, from a thread to tasks on one worker. The clock runs from a burst's
  first publish to its last receipt.
- On a *busy* runtime, eight pairs of tasks pass messages, and delays from task to task are counted in those. These rows need the feature `tokio`.
- Where a *handler blocks*, a task publishes on a runtime with two workers. The first watcher that receives the event blocks its worker.
- On the *loaded node*, clients await their writes of random keys for 300 ms. One task commits for 50 µs, and then applies and publishes up to 256 writes.
  Watchers are tasks on the same two workers. Nothing limits the events in flight, so a peer may lose some. Each bounded channel of d-engine and the router holds
  65,536 events, like kvwatch's history. The first event and one delivery in 61 are timed, and the clock runs until the last of those. The means are geometric, apart from that of the lost share.
- On *async-std*, the same node has two workers too. The applying task yields after each commit, because async-std has no budget that would make it yield.
- On *plain threads*, each watcher blocks on a thread of its own. The applying thread sleeps for 50 µs per commit, and then applies and publishes one write per client.
- In the *idle node's apply loop*, a task publishes a chunk of entries on each tick of the timer. The means cover eight shapes, from one watcher to 1,000.
  *Task* means `inline_dispatch(false)` with `run_async`. The *router* is d-engine's design: a `broadcast` to one task, and a channel per watcher.

Each row shows the two best peers and the best bare channel. The command prints all of them, and each case behind a mean. The best figure,
without the bare channels, is **bold**.
";

/// They match no keys, and are no alternative to kvwatch.
const CHANNELS: [&str; 7] = [
    names::DISRUPTOR,
    names::RTRB,
    names::CROSSBEAM,
    names::FLUME,
    names::TOKIO_MPSC,
    names::PIPE,
    names::WAKES,
];

/// The README's definitions of the peers other than d-engine. It shows only those that its table names.
const PEERS: [(&str, &str); 6] = [
    (
        names::DIRECT,
        "a map of tokio channels, to which the writer sends by itself",
    ),
    (
        names::ROUTER,
        "d-engine's design: a task forwards events to a channel per watcher",
    ),
    (names::BROADCAST, "tokio's broadcast channel"),
    (
        names::BROADCAST_ARC,
        "tokio's broadcast channel, with each event behind an `Arc`",
    ),
    (names::BUS, "a crate for broadcasts"),
    (names::MULTIQUEUE, "a crate for broadcasts"),
];

/// The rows that matter most, with their command and hardware.
pub(super) fn summary(rows: &[Row], rounds: usize, machine: &str) -> String {
    format!(
        "`make bench W='--summary --rounds {rounds}'` measures these rows: medians of three runs of {} each, on {machine}\n\n{}",
        rounds_in_words(rounds),
        summary::render(rows, |peer| !CHANNELS.contains(&peer)),
    )
}

fn rounds_in_words(rounds: usize) -> String {
    match rounds {
        1 => "one round".to_owned(),
        _ => format!("{rounds} rounds"),
    }
}

/// The README's section.
pub(super) fn speed(rows: &[Row], machine: &str) -> String {
    let hardware = machine.lines().next().unwrap_or_default();
    let table = summary::render_short(rows, |peer| !CHANNELS.contains(&peer));
    let named = PEERS
        .iter()
        .filter(|(name, _)| table.contains(&format!("| {name}: ")));
    let definitions: String = named
        .map(|(name, what)| format!("- *{name}* is {what}.\n"))
        .collect();
    let as_task = summary::find(
        rows,
        "that loop with the dispatcher as a task: its own time",
    );
    let as_task = summary::figure(as_task, names::OURS);
    format!(
        "{table}\n`make bench` measures these medians in three runs, on {hardware} A row without a bold figure is a tie. On the loaded node, \
         clients await their writes, one task applies them, and tasks watch. Its figures are means over four shapes with 100 watchers per key, \
         and over ten others with up to 100,000 watchers. \
         Only delivered events count: under this load, all but direct can lose some, and kvwatch reports that as a lag.\n\n\
         - *d-engine* is the watch manager of the Raft engine `d-engine-core`.\n\
         {definitions}\n\
         The last three rows are among kvwatch's largest losses. On an idle tokio runtime, a publish dispatches its own events, and wakes another \
         worker thread, which costs a system call. In return, a watcher that blocks cannot stall the publisher.\n\
         [`inline_dispatch(false)` with the dispatcher as a task](docs/library/cost.md#keep-an-apply-loop-short) shortens the apply loop's own time to {as_task}, \
         but gives up that protection.\n\
         Two busy workers accept only about 10,000 wakes per second from other threads, so \
         [give such watchers a runtime of their own](docs/library/guarantees.md#a-thread-wakes-tasks-on-a-busy-tokio-runtime).\n\
         Above about 100,000 publishes per second, one watcher polls between events, and keeps a core busy. \
         If all cores are busy, kvwatch's p99 latency can reach milliseconds where a channel's stays at microseconds.\n\
         [Benchmarks](docs/{FILE}) has more rows, also for async-std and plain threads.\n",
    )
}

/// Replaces a section of a page, or appends it.
pub(super) fn with_section(page: &str, heading: &str, text: &str) -> String {
    let (before, rest) = page.split_once(heading).unwrap_or((page, ""));
    let after = rest.find("\n## ").map_or("", |start| &rest[start..]);
    format!("{before}{heading}\n{text}{after}")
}

/// The appendix. `plots` are the names of the files beside it.
pub(super) fn appendix(rows: &[Row], plots: &[&str], rounds: usize, machine: &str) -> String {
    let rounds = match rounds {
        1 => "one round".to_owned(),
        _ => format!("{rounds} rounds of the summary's comparisons, and one round of the others"),
    };
    let mut page = format!(
        "# Appendix: all benchmarks of the engine\n\n[Benchmarks](../{FILE}) has the rows that matter most.\n\n\
         `make bench` writes this page from three runs. Each run has {rounds}.\n\
         The figures are medians over the rounds of all runs, on {machine}\n{METHOD}",
    );
    for workload in Workload::value_variants() {
        let value = workload.to_possible_value().expect("none is skipped");
        let is_its = |row: &&Row| row.workload.eq_ignore_ascii_case(value.get_name());
        let own = Vec::from_iter(rows.iter().filter(is_its));
        if own.is_empty() {
            continue;
        }
        let (means, others): (Vec<&Row>, Vec<&Row>) =
            own.iter().partition(|row| row.name.contains("mean, "));
        let body = match workload {
            Workload::Sweep => sweep::overview(rows),
            Workload::Loaded | Workload::AsyncStd | Workload::Threads => {
                table(&means) + &loaded::table(&others)
            }
            Workload::Limit => loaded::limit(&own),
            Workload::Apply => table(&means),
            _ => table(&own),
        };
        let title = value.get_help().map(ToString::to_string);
        page.push_str(&format!(
            "\n## {}\n\n`make bench W={}`\n\n{body}",
            title.unwrap_or_default(),
            value.get_name()
        ));
    }
    if !plots.is_empty() {
        page.push_str("\n## Plots\n");
    }
    for plot in plots {
        let title = plot.trim_end_matches(".svg").replace('-', " ");
        page.push_str(&format!("\n![{title}]({plot})\n"));
    }
    page
}

fn table(rows: &[&Row]) -> String {
    let lines: String = rows.iter().copied().map(line).collect();
    format!("| | kvwatch | best peers | bare channel |\n| --- | --- | --- | --- |\n{lines}")
}

fn line(row: &Row) -> String {
    let ours = row.ours.as_ref().map(|ours| (names::OURS, ours));
    let measured = row
        .peers
        .iter()
        // Some goals compare two configurations of kvwatch.
        .filter(|(name, _)| *name != names::OURS)
        .filter_map(|(name, estimate)| Some((*name, estimate.as_ref()?)));
    let (mut channels, mut engines): (Vec<_>, Vec<_>) =
        measured.partition(|(name, _)| CHANNELS.contains(name));
    let rank = |estimate: &Estimate| match row.unit.is_rate() {
        true => -estimate.median,
        false => estimate.median,
    };
    let by_rank = |a: &(_, &Estimate), b: &(_, &Estimate)| rank(a.1).total_cmp(&rank(b.1));
    engines.sort_by(by_rank);
    engines.truncate(2);
    channels.sort_by(by_rank);
    channels.truncate(1);
    let best = engines.iter().chain(&ours).map(|peer| rank(peer.1));
    let best = best.fold(f64::INFINITY, f64::min);
    let figure = |estimate: &Estimate, bold: bool| {
        let figure = row.unit.figure(estimate.median);
        match bold {
            true => format!("**{figure}**"),
            false => figure,
        }
    };
    let list = |peers: &[(&str, &Estimate)], can_be_best: bool| {
        let each = peers.iter().map(|(name, estimate)| {
            let bold = can_be_best && rank(estimate) == best;
            format!("{name} {}", figure(estimate, bold))
        });
        each.collect::<Vec<_>>().join(", ")
    };
    format!(
        "| {}, {} | {} | {} | {} |\n",
        row.name,
        unit_name(row.unit),
        ours.map_or(String::new(), |(_, ours)| {
            figure(ours, !engines.is_empty() && rank(ours) == best)
        }),
        list(&engines, true),
        list(&channels, false),
    )
}

pub(super) fn unit_name(unit: Unit) -> &'static str {
    match unit {
        Unit::Bytes => "bytes",
        other => other.scale().0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_only_the_summary() {
        let page = "# Title\n\n## The engine\n\nold\n\n## HTTP\n\nkept\n";
        assert_eq!(
            with_section(page, SUMMARY_HEADING, "new\n"),
            page.replace("old", "new")
        );
    }
}
