//! The command line.

use std::env;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::{Parser, Subcommand, ValueEnum};
use tokio::runtime;

use crate::group::Group;
use crate::machine::Machine;
use crate::peer::Setup;
use crate::peers::Peers;
use crate::progress::OUTSTANDING;
use crate::report::{Report, SUMMARY_RUNS};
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
    /// The folder of the pages for readers: renews the summary, the appendix and the README above it, all from
    /// three runs. In each run, the rows of the summary get --rounds, and the others one round
    #[arg(long, conflicts_with_all = ["workloads", "summary", "peer", "rows", "options"])]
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
        // As many workers as tokio gets.
        .env("ASYNC_STD_THREAD_COUNT", "2")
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
    let mut groups = select(args, workloads, scale);
    // The machine's speed drifts for minutes at a time, so the rounds of one run can agree on a wrong ratio.
    let has_summary = args.summary || args.page.is_some();
    for _ in 0..if has_summary { SUMMARY_RUNS } else { 1 } {
        for selected in &mut groups {
            let is_minor = has_summary && !selected.group.has_headline();
            selected.run(peers, scale, if is_minor { 1 } else { rounds })?;
        }
    }
    let rows = Vec::from_iter(groups.iter().flat_map(|selected| selected.group.results()));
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

/// A group to measure, and the arguments by which a child finds it.
struct Selected {
    workload: Workload,
    index: usize,
    group: Group,
}

/// The groups that the arguments ask for, without the rows that they leave out.
fn select(args: &Args, workloads: &[Workload], scale: Scale) -> Vec<Selected> {
    let mut selected = Vec::new();
    for &workload in workloads {
        for (index, mut group) in workload.groups(scale).into_iter().enumerate() {
            group.rows.retain(|row| args.options || !row.is_of_option());
            if args.summary {
                group.rows.retain(|row| row.headline.is_some());
            }
            let is_named = args.rows.is_empty() || args.rows.iter().any(|text| group.has_row(text));
            if is_named && !group.rows.is_empty() {
                selected.push(Selected {
                    workload,
                    index,
                    group,
                });
            }
        }
    }
    selected
}

impl Selected {
    fn run(&mut self, peers: &Peers, scale: Scale, rounds: usize) -> Result<(), String> {
        eprintln!("{}: {} ...", self.group.workload, self.group.rows[0].name);
        let workload = self.workload.to_possible_value().expect("none is skipped");
        let index = self.index.to_string();
        let calibration = format!("--steps-per-ms={}", scale.steps_per_ms);
        for _ in 0..rounds {
            self.group.run_round(peers, |case| {
                let case = case.to_string();
                let mut arguments = vec![workload.get_name(), &index, &case, &calibration];
                arguments.extend(scale.quick.then_some("--quick"));
                run_in_child(&arguments)
            })?;
        }
        Ok(())
    }
}
