//! The flags of `tail` and `run`.

use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueHint};

use super::keys::Keys;
use super::{count, duration, help, size};

const MAX_DELAY: Duration = Duration::from_secs(2);

/// The flags that `tail` and `run` share.
#[derive(Debug, Args)]
pub(crate) struct Follow {
    #[command(flatten)]
    pub(crate) keys: Keys,
    /// Start with the current keys, and repeat them if changes are missing
    #[arg(long, help_heading = help::OUTPUT)]
    pub(crate) state: bool,
    /// Keep the position in this file, and resume from it
    #[arg(long, value_name = "FILE", help_heading = help::MODE)]
    pub(crate) position: Option<PathBuf>,
    /// Consume this slot of PostgreSQL: each change comes at least once
    ///
    /// `kvwatch install --slot` creates it. Changes that were passed on are gone for other consumers of the slot, also
    /// after `tail`.
    #[arg(long, value_name = "NAME", help_heading = help::MODE)]
    pub(crate) slot: Option<String>,
    /// Answer a slot's consumer that has stopped after a migration: users=id,name,-ssn@3f2a91c0
    ///
    /// The consumer prints the names of its next change. Delete each `?` to show that name, or replace it by `-` to drop
    /// its values. Keep the rest as printed. May be repeated.
    #[arg(long, value_name = "ANSWER", requires = "slot")]
    #[arg(help_heading = help::ROWS, hide_short_help = true)]
    pub(crate) earlier: Vec<String>,
    /// Add the previous value to each change, where the source has it
    #[arg(long, help_heading = help::OUTPUT)]
    pub(crate) prev: bool,
    /// End each transaction with a `commit` line
    #[arg(long, help_heading = help::OUTPUT, hide_short_help = true)]
    pub(crate) commits: bool,
    /// Pass on a SQLite file's changes right after ADD COLUMN, without the new column
    ///
    /// By default, a reset replaces them until the triggers are repaired. With a state, the flag has no effect.
    #[arg(long, conflicts_with_all = ["key_columns", "conditions", "columns"])]
    #[arg(help_heading = help::OUTPUT, hide_short_help = true)]
    pub(crate) incomplete_rows: bool,
    /// Report only warnings and errors
    #[arg(long, short, help_heading = help::OUTPUT)]
    pub(crate) quiet: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Tail {
    #[command(flatten)]
    pub(crate) follow: Follow,
    /// Print the current keys, or the changes since --position, and exit
    #[arg(long, help_heading = help::OUTPUT)]
    pub(crate) once: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Run {
    #[command(flatten)]
    pub(crate) follow: Follow,
    /// Give each run all current keys instead of changes
    ///
    /// No run starts if they are unchanged.
    #[arg(long, conflicts_with_all = ["prev", "commits", "max_backlog", "max_rows", "dead_letters"])]
    #[arg(help_heading = help::MODE)]
    pub(crate) whole_state: bool,
    /// After a restart or a gap, pass only the rows that differ
    ///
    /// It keeps a hash of each row beside --position, and loads the first state in several runs.
    #[arg(long, requires = "position", conflicts_with = "whole_state", help_heading = help::MODE)]
    pub(crate) incremental: bool,
    /// Pass at most this many rows per run
    ///
    /// A larger transaction or state comes in parts.
    #[arg(long, value_name = "COUNT", value_parser = count::parse::<NonZeroUsize>)]
    #[arg(help_heading = help::RUNS)]
    pub(crate) max_rows: Option<NonZeroUsize>,
    /// Append rows that the command refuses with status 65 to this file, and go on. Status 75 means "try later"
    ///
    /// Smaller runs find the row, so its transaction comes in parts.
    #[arg(long, value_name = "FILE", help_heading = help::RUNS)]
    pub(crate) dead_letters: Option<PathBuf>,
    /// Catch up, and exit with the command's status
    #[arg(long, help_heading = help::RUNS)]
    pub(crate) once: bool,
    /// Start the command after this long without a change
    #[arg(long, value_name = "TIME", default_value = "100ms", value_parser = duration::parse)]
    #[arg(help_heading = help::RUNS, hide_short_help = true)]
    pub(crate) settle: Duration,
    /// Start it at the latest this long after a change
    ///
    /// Default: 2s, or twice --settle if that is longer.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    #[arg(help_heading = help::RUNS, hide_short_help = true)]
    max_delay: Option<Duration>,
    /// End a run that takes longer than this, and try again
    ///
    /// Default: no limit.
    #[arg(long, value_name = "TIME", value_parser = duration::parse_positive)]
    #[arg(help_heading = help::RUNS)]
    pub(crate) timeout: Option<Duration>,
    /// The most input that may wait for the command
    ///
    /// A reset replaces a larger backlog.
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = size::parse, conflicts_with = "slot")]
    #[arg(help_heading = help::RUNS, hide_short_help = true)]
    pub(crate) max_backlog: usize,
    /// Serve /livez, /readyz and /metrics at this address
    ///
    /// They show no key and no value, and need no token.
    #[arg(long, value_name = "HOST:PORT", help_heading = help::RUNS)]
    pub(crate) listen: Option<String>,
    /// The program and its arguments. No shell reads them
    #[arg(last = true, required = true, value_hint = ValueHint::CommandName)]
    pub(crate) command: Vec<OsString>,
}

impl Run {
    /// Whether a start may end between the runs of one backlog, so that the position file should keep their progress.
    ///
    /// Without `--once`, the process keeps that progress in memory. With `--state`, the next start repeats the whole
    /// transaction and any search, because a state may replace the lines to which they refer.
    pub(crate) fn may_end_midway(&self) -> bool {
        let divides_runs = self.max_rows.is_some() || self.dead_letters.is_some();
        self.once && divides_runs && !self.follow.state
    }

    /// The value of `--max-delay`. Its default never cancels a given `--settle`.
    pub(crate) fn max_delay(&self) -> Duration {
        self.max_delay.unwrap_or(MAX_DELAY.max(self.settle * 2))
    }

    /// The value of `--max-delay` for the reset of a start. Its default ignores `--settle`, because no change must settle.
    pub(crate) fn max_start_delay(&self) -> Duration {
        self.max_delay.unwrap_or(MAX_DELAY)
    }
}
