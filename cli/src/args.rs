//! The command line.
//!
//! [`usage`] has the tips for a line that does not parse, and [`typos`] the warnings for one that does.

mod columns;
mod connection;
mod count;
mod duration;
mod follow;
mod help;
mod install;
mod jwt;
mod keys;
mod label;
mod rules;
mod rules_file;
mod serve;
mod size;
mod swallowed;
pub(crate) mod typos;
pub(crate) mod usage;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Parser;
use clap_complete::Shell;

pub(crate) use self::columns::{Condition, KeyColumns};
pub(crate) use self::connection::{FROM_VARIABLE, connection};
pub(crate) use self::follow::{Follow, Run, Tail};
pub(crate) use self::install::{Install, Remove};
pub(crate) use self::jwt::Jwt;
pub(crate) use self::keys::Keys;
pub(crate) use self::label::Label;
pub(crate) use self::rules::{Comparison, Operand, RuleFlag};
pub(crate) use self::serve::{Serve, VISITOR};

/// Follow a SQLite file, a PostgreSQL database, an etcd cluster or a kvwatch server.
#[derive(Debug, Parser)]
#[command(name = "kvwatch", version, max_term_width = 100)]
#[command(help_template = help::TEMPLATE, before_help = help::KVWATCH, after_help = help::COMMANDS)]
pub(crate) enum Command {
    /// Print each change: readable on a terminal, and as JSON lines in a pipe
    #[command(help_template = help::TEMPLATE, before_help = help::TAIL)]
    #[command(after_help = help::MORE, after_long_help = help::CREDENTIALS)]
    Tail(Tail),
    /// Run a command after changes, with their JSON lines as its input, until it succeeds
    #[command(help_template = help::TEMPLATE, before_help = help::RUN)]
    #[command(after_help = help::MORE, after_long_help = help::CREDENTIALS)]
    Run(Run),
    /// Serve keys and their changes over HTTP, with a live page
    #[command(help_template = help::TEMPLATE, before_help = help::SERVE)]
    #[command(after_help = help::MORE, after_long_help = help::CREDENTIALS)]
    Serve(Box<Serve>),
    /// Let followers get each change: add triggers to SQLite, or a publication to PostgreSQL
    #[command(help_template = help::TEMPLATE, before_help = help::INSTALL)]
    Install(Install),
    /// Show which tables of a database are installed, and how followers get their changes
    #[command(help_template = help::TEMPLATE, before_help = help::STATUS)]
    Status {
        /// A SQLite file, or postgres://USER@HOST/DATABASE
        #[arg(value_name = "DATABASE")]
        file: PathBuf,
        /// Check this table, also if it is not installed. May be repeated
        #[arg(long = "table", value_name = "NAME")]
        tables: Vec<String>,
        /// Check only this slot of PostgreSQL, and exit with 1 if it has missed changes, or needs a load or a list of columns
        #[arg(long, value_name = "NAME", conflicts_with = "tables")]
        slot: Option<String>,
    },
    /// Undo `install`. A SQLite file loses its log and its choices of columns
    #[command(help_template = help::TEMPLATE, before_help = help::REMOVE)]
    Remove(Remove),
    /// Migrate a SQLite file without the triggers, and put them back, also after a failure
    #[command(help_template = help::TEMPLATE, before_help = help::MIGRATE)]
    Migrate {
        /// A SQLite file
        file: PathBuf,
        /// The program that migrates it, and its arguments
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Print a script that completes this command in a shell
    #[command(help_template = help::TEMPLATE, before_help = help::COMPLETIONS)]
    Completions {
        /// The shell
        #[arg(ignore_case = true)]
        shell: Shell,
    },
}

impl Command {
    /// Resolves the two forms of `--columns`.
    fn complete(mut self) -> Result<Self, clap::Error> {
        let completed = match &mut self {
            // Only the server knows the tables of a slot.
            Self::Tail(Tail { follow, .. }) | Self::Run(Run { follow, .. })
                if follow.slot.is_none() =>
            {
                follow.keys.complete_columns()
            }
            Self::Serve(args) => args.keys.complete_columns(),
            Self::Install(args) => args.complete_columns(),
            _ => Ok(()),
        };
        completed.map_err(|text| {
            clap::Error::raw(clap::error::ErrorKind::ValueValidation, format!("{text}\n"))
        })?;
        Ok(self)
    }
}
