//! The `kvwatch` command.
//!
//! ```text
//!   the commands
//!     tail        prints changes
//!     run         runs a command on them
//!     serve       serves them over HTTP, with a page
//!     install     install, status and remove
//!     migrate     runs a migration without the triggers
//!
//!   what they share, from the top down
//!     follow      the loop of tail and run: positions, restores and resets
//!     source      one source for SQLite, PostgreSQL, etcd or a kvwatch server
//!     rules       who gets which rows, under which keys and with which columns
//!     database    the tables and errors of SQLite and PostgreSQL
//!     args        the command line, its help, and the tips for its mistakes
//!     os          signals, processes, systemd and the allocator
//!     terminal    text for people
//! ```

#![forbid(unsafe_code)]

mod args;
mod database;
mod error;
mod follow;
mod install;
mod migrate;
mod os;
mod rules;
mod run;
mod serve;
mod source;
mod tail;
mod terminal;

use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::CommandFactory as _;
use clap_complete::Shell;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use crate::args::{Command, Run, Tail, typos, usage};
use crate::error::Error;
use crate::os::allocator;
use crate::os::stop::until_stopped;

fn main() -> ExitCode {
    #[cfg(unix)]
    if migrate::watchdog::is_requested() {
        return migrate::watchdog::run();
    }
    let command = usage::parse();
    let mut targets = Targets::new();
    if let Command::Tail(Tail { follow, .. }) | Command::Run(Run { follow, .. }) = &command {
        allocator::favor_speed();
        terminal::set_quiet(follow.quiet);
        if follow.quiet {
            // This only says that PostgreSQL is polled, as the notice of SQLite's read-only mode does.
            targets = targets.with_target("kvwatch_postgres::polling", LevelFilter::OFF);
        }
    } else {
        allocator::favor_memory();
    }
    let targets = targets
        .with_default(LevelFilter::WARN)
        // Each client is told of its own lag. A line for each of thousands would flood the log.
        .with_target("kvwatch_core::missed", LevelFilter::OFF)
        // Each source on top of the store's repeats these. Its follower or the driver gives the cause.
        .with_target("kvwatch::source::layer", LevelFilter::OFF);
    let log = tracing_subscriber::fmt::layer()
        .with_writer(|| {
            terminal::erase_bar();
            io::stderr()
        })
        .with_target(false)
        .log_internal_errors(false);
    tracing_subscriber::registry()
        .with(targets)
        .with(log)
        .init();
    typos::warn(&command);
    let result = match command {
        Command::Tail(args) => until_stopped(0, |stop| tail::run(args, stop)),
        Command::Run(args) => until_stopped(0, |stop| run::run(args, stop)),
        Command::Serve(args) => until_stopped(0, |stop| serve::run(*args, stop)),
        Command::Install(args) => install::install(&args),
        Command::Status {
            file,
            slot: Some(slot),
            ..
        } => install::probe(&file, &slot),
        Command::Status { file, tables, .. } => install::status(&file, &tables),
        Command::Remove(args) => install::remove(&args),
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
            terminal::say(typos::hide_secrets(error));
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
