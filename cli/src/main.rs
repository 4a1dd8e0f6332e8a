//! The `kvwatch` command.
//!
//! ```text
//!   args        the command line and its help
//!   usage       the tips for its mistakes
//!   tail        prints changes
//!   run         runs a command on them
//!     follow      the loop of both: positions, restores and resets
//!     lookup      finds the command, also for migrate
//!     sharing     waits for files that other programs have open on Windows
//!   serve       serves them over HTTP, with a page
//!     source      one source for SQLite, PostgreSQL, etcd or a kvwatch server
//!       rules       who gets which of its rows, under which keys and with which columns
//!     stop        SIGINT and SIGTERM
//!     systemd     the notification that a command is ready
//!   postgres    install, status and remove for PostgreSQL
//!   triggers    the same for SQLite
//!   migrate     runs a migration without the triggers
//!     migrating   tells its steps not to wait for it
//!     procfs      other processes, as Linux shows them
//!     database    the tables of a SQLite file, and its errors in the terms of this command
//!     typed       the right spelling of what people type
//!   allocator   returns free memory to the system
//! ```

#![forbid(unsafe_code)]

mod allocator;
mod args;
mod database;
mod error;
mod follow;
mod lookup;
mod migrate;
mod migrating;
mod postgres;
mod procfs;
mod rules;
mod run;
mod serve;
mod sharing;
mod source;
mod stop;
mod systemd;
mod tail;
mod terminal;
mod triggers;
mod typed;
mod usage;

use std::io::{self, Write as _};
use std::path::Path;
use std::process::{self, ExitCode};
use std::time::Duration;

use clap::CommandFactory as _;
use clap_complete::Shell;
use tokio::runtime::Runtime;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::args::Command;
use crate::error::Error;
use crate::postgres::connection;
use crate::stop::Stop;

fn main() -> ExitCode {
    #[cfg(unix)]
    if migrate::watchdog::is_requested() {
        return migrate::watchdog::run();
    }
    let command = usage::parse();
    match command {
        Command::Tail(_) | Command::Run(_) => allocator::favor_speed(),
        _ => allocator::favor_memory(),
    }
    let targets = Targets::new()
        .with_default(LevelFilter::WARN)
        // Each client is told of its own lag. A line for each of thousands would flood the log.
        .with_target("kvwatch_core::engine::catch_up", LevelFilter::OFF)
        // Each hub and each source on top of the store's repeats these. Its follower or the driver gives the cause.
        .with_target("kvwatch_core::engine::deferred", LevelFilter::OFF)
        .with_target("kvwatch::source::layer", LevelFilter::OFF);
    let log = tracing_subscriber::fmt::layer()
        .with_writer(io::stderr)
        .with_target(false)
        .log_internal_errors(false);
    tracing_subscriber::registry()
        .with(targets)
        .with(log)
        .init();
    typed::warn(&command);
    let result = match command {
        Command::Tail(args) => until_stopped(0, |stop| tail::run(args, stop)),
        Command::Run(args) => until_stopped(0, |stop| run::run(args, stop)),
        Command::Serve(args) => until_stopped(0, |stop| serve::run(*args, stop)),
        Command::Install(ref args) if let Some(it) = connection(&args.file) => {
            postgres::install(it, args)
        }
        Command::Remove(ref args) if let Some(it) = connection(&args.file) => {
            postgres::remove(it, args)
        }
        Command::Status {
            ref file,
            ref tables,
        } if let Some(it) = connection(file) => postgres::status(it, tables),
        Command::Install(args::Install { sql: true, .. })
        | Command::Remove(args::Remove { sql: true, .. }) => {
            Err("--sql is for PostgreSQL: for a SQLite file, leave it out".into())
        }
        Command::Install(args) => finish(&args.file, || triggers::install(&args)),
        Command::Status { file, tables } => triggers::status(&file, &tables),
        Command::Remove(args) => finish(&args.file, || triggers::remove(&args)),
        Command::Migrate { file, command } => match migrate::run(&file, &command) {
            Ok(status) => return status,
            Err(error) => Err(error),
        },
        Command::Completions { shell } => print_completions(shell),
    };
    match result {
        Ok(()) | Err(Error::ClosedPipe) => ExitCode::SUCCESS,
        Err(Error::Locked(reason)) => {
            terminal::say(format_args!(
                "{reason}: try again when its writer has committed"
            ));
            ExitCode::FAILURE
        }
        Err(error) => {
            terminal::say(typed::hide_secrets(error));
            ExitCode::FAILURE
        }
    }
}

fn print_completions(shell: Shell) -> Result<(), Error> {
    // The generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Command::command(), "kvwatch", &mut script);
    io::stdout().write_all(&script).map_err(Error::output)
}

/// Runs a write to a database. A signal ends it, but not while that would leave its lock directory behind.
fn finish(file: &Path, write: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
    const INTERRUPTED: i32 = 130;
    let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    let lock = file.with_added_extension("lock");
    let is_held = move || {
        lock.metadata()
            .is_ok_and(|it| it.is_dir() && it.permissions().readonly())
    };
    until_stopped(INTERRUPTED, async |stop| {
        tokio::spawn(async move {
            stop.requested().await;
            while is_held() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            process::exit(INTERRUPTED);
        });
        write()
    })
}

/// Runs a command on this thread. It may block, because signals and connections have the runtime's threads.
fn until_stopped<F>(exit_code: i32, run: impl FnOnce(Stop) -> F) -> Result<(), Error>
where
    F: Future<Output = Result<(), Error>>,
{
    let runtime = Runtime::new().map_err(|error| format!("cannot start threads: {error}"))?;
    let result = runtime.block_on(async { run(Stop::on_signal(exit_code)?).await });
    runtime.shutdown_background();
    result
}
