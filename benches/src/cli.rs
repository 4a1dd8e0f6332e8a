//! The command line.

use std::env;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::{Parser, Subcommand, ValueEnum};
use tokio::runtime;

use crate::machine::Machine;
use crate::peer::Setup;
use crate::peers::Peers;
use crate::progress::OUTSTANDING;
use crate::report::{Report, SUMMARY_RUNS};
use crate::row::Row;
use crate::work;
use crate::workloads::{Scale, Workload};

/// Measures kvwatch beside its peers, and reports which goals are met.
#[derive(Debug, Parser)]
#[command(
    name = "bench",
    subcommand_negates_reqs = true,
    args_conflicts_with_subcommands = true
)]
struct Args {
    /// The workloads to measure; all of them if none is named
    #[arg(value_enum)]
    workloads: Vec<Workload>,
    /// The number of rounds; the table shows their median
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// The folder for the table (Markdown and JSON) and the plots (SVG)
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
    /// Measure only the rows of the summary, which include those of the README, in three runs
    #[arg(long)]
    summary: bool,
    /// The folder of the pages for readers: renews the summary, the appendix and the README above it, all from this run
    #[arg(long, conflicts_with_all = ["workloads", "summary", "peer", "rows", "quick", "options"])]
    page: Option<PathBuf>,
    /// Measure only this peer, by its name in the table (may be repeated)
    #[arg(long)]
    peer: Vec<String>,
    /// Measure only the groups with a row whose name contains this text (may be repeated)
    #[arg(long, value_name = "TEXT")]
    rows: Vec<String>,
    /// Also measure kvwatch with options other than its defaults
    #[arg(long)]
    options: bool,
    /// A tenth of the events and at most 100,000 watchers: a trial run, whose figures do not count
    #[arg(long)]
    quick: bool,
    /// Passed by `cargo bench`, and ignored
    #[arg(long, hide = true)]
    bench: bool,
    #[command(subcommand)]
    child: Option<Child>,
}

#[derive(Debug, Subcommand)]
enum Child {
    /// Runs one case once and prints its readings
    #[command(name = CHILD, hide = true)]
    Case {
        #[arg(value_enum)]
        workload: Workload,
        /// The index of the workload's group
        group: usize,
        /// The index of the group's case
        case: usize,
        /// The parent's calibration of a store's work
        #[arg(long)]
        steps_per_ms: Option<u64>,
        #[arg(long)]
        quick: bool,
    },
}

/// The subcommand under which this program runs itself for each measurement. In one process, the
/// state in which one peer leaves the allocator would change the figures of the next.
const CHILD: &str = "case";

/// Runs the program with the arguments of this process.
#[must_use]
pub fn run(peers: Peers) -> ExitCode {
    let args = Args::parse();
    let result = match args.child {
        Some(Child::Case {
            workload,
            group,
            case,
            steps_per_ms,
            quick,
        }) => {
            let steps_per_ms = steps_per_ms.unwrap_or_else(work::calibrate);
            let scale = Scale {
                quick,
                steps_per_ms,
            };
            run_case(&peers, workload, (group, case), scale)
        }
        None => peers
            .only(&args.peer)
            .and_then(|peers| run_groups(&peers, &args)),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs one case in this process, the child.
fn run_case(
    peers: &Peers,
    workload: Workload,
    (group, case): (usize, usize),
    scale: Scale,
) -> Result<(), String> {
    let runtime = runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .build()
        .map_err(|error| format!("cannot start a tokio runtime: {error}"))?;
    let setup = Setup {
        runtime: runtime.handle().clone(),
        // Twice as many, because a peer may queue markers of its own beside the events.
        capacity: 2 * OUTSTANDING,
    };
    let groups = workload.groups(scale);
    let group = groups.get(group).ok_or("there is no such group")?;
    let case = group.cases.get(case).ok_or("there is no such case")?;
    let readings = peers.run(case.peer, &case.job, &setup);
    for reading in readings.ok_or("there is no such peer")? {
        println!("{reading}");
    }
    Ok(())
}

/// Runs one case in a child process, and returns its readings.
fn run_in_child(arguments: &[&str]) -> Result<Vec<f64>, String> {
    let program =
        env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
    let output = Command::new(program)
        .arg(CHILD)
        .args(arguments)
        .output()
        .map_err(|error| format!("cannot start this program: {error}"))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{} failed: {stderr}", arguments.join(" ")));
    }
    String::from_utf8_lossy(&output.stdout)
        .split_whitespace()
        .map(|reading| {
            let parsed = reading.parse();
            parsed.map_err(|error| format!("{reading:?} is not a reading: {error}"))
        })
        .collect()
}

fn run_groups(peers: &Peers, args: &Args) -> Result<(), String> {
    let scale = Scale {
        quick: args.quick,
        steps_per_ms: work::calibrate(),
    };
    let workloads = match &args.workloads[..] {
        [] => {
            eprintln!(
                "measuring every workload; w1 as an argument measures that one, --help lists \
                 workloads and options"
            );
            Workload::value_variants()
        }
        named => named,
    };
    let rounds = usize::from(args.rounds);
    let machine = Machine::prepare();
    let mut rows = run_once(peers, args, workloads, scale, args.summary)?;
    if args.summary || args.page.is_some() {
        // The machine's speed drifts for minutes at a time, so the rounds of one run can agree on a wrong ratio.
        for _ in 1..SUMMARY_RUNS {
            let later = run_once(peers, args, workloads, scale, true)?;
            let headlines = rows.iter_mut().filter(|row| row.headline.is_some());
            headlines
                .zip(later)
                .for_each(|(row, later)| row.add_run(later));
        }
    }
    if rows.is_empty() && !args.rows.is_empty() {
        return Err(format!("no row's name contains any of {:?}", args.rows));
    }
    let report = Report::new(rows, rounds, args.quick, &machine);
    println!("{}", report.markdown(peers));
    let mut written = Vec::new();
    if args.summary {
        println!("{}", report.summary());
    } else {
        written.extend(report.write(peers, &args.out)?);
    }
    if let Some(folder) = &args.page {
        written.extend(report.write_summary(folder)?);
        written.extend(report.write_appendix(folder)?);
    }
    for path in written {
        eprintln!("wrote {}", path.display());
    }
    Ok(())
}

/// Measures each selected row, or only those of the summary.
fn run_once(
    peers: &Peers,
    args: &Args,
    workloads: &[Workload],
    scale: Scale,
    is_summary: bool,
) -> Result<Vec<Row>, String> {
    let calibration = format!("--steps-per-ms={}", scale.steps_per_ms);
    let mut rows = Vec::new();
    for workload in workloads {
        let value = workload.to_possible_value().expect("none is skipped");
        for (index, mut group) in workload.groups(scale).into_iter().enumerate() {
            group.rows.retain(|row| args.options || !row.is_of_option());
            if is_summary {
                group.rows.retain(|row| row.headline.is_some());
            }
            if !args.rows.is_empty() && !args.rows.iter().any(|text| group.has_row(text)) {
                continue;
            }
            if let Some(row) = group.rows.first() {
                eprintln!("{}: {} ...", group.workload, row.name);
            }
            let measured = group.run(peers, usize::from(args.rounds), |case| {
                let (group, case) = (index.to_string(), case.to_string());
                let mut arguments = vec![value.get_name(), &group, &case, &calibration];
                arguments.extend(args.quick.then_some("--quick"));
                run_in_child(&arguments)
            })?;
            rows.extend(measured);
        }
    }
    Ok(rows)
}
