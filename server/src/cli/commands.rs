//! What the program does instead of serving.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use clap_complete::Shell;

use super::restore::{self, RestoreArgs};
use crate::error::AnyError;
use crate::progress::Progress;
use crate::snapshot::{back_up, check};
use crate::store::scrub::scrub_with;

/// What the program does instead of serving.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Verify the journal, every page and every record of a store that no server uses
    Scrub {
        /// The folder of the store
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
    /// Write a store that no server uses as a snapshot, which etcd can restore too
    ///
    /// `etcdctl snapshot save` does the same while the server runs.
    Backup {
        /// The folder of the store
        #[arg(long, alias = "data-dir", value_name = "DIR")]
        data: PathBuf,
        /// The snapshot, which is replaced if it exists. It may be a pipe, or - for the standard output
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Make a new store from a snapshot of etcd or of this server
    Restore(RestoreArgs),
    /// Verify a snapshot, or a store that no server uses, and say what is in it
    Check {
        /// The snapshot, or the folder of the store
        #[arg(value_name = "FILE|DIR")]
        path: PathBuf,
    },
    /// Print the completions that the release archive contains
    #[command(hide = true)]
    Completions { shell: Shell },
}

impl Command {
    /// Runs the command. `program` describes the whole command line.
    pub(crate) fn run(self, mut program: clap::Command) -> Result<(), AnyError> {
        match self {
            Self::Scrub { data } => print_scrubbed(&data),
            Self::Backup { data, file } if file.as_os_str() == "-" => {
                back_up(&data, Path::new("/dev/stdout"))
            }
            Self::Backup { data, file } => back_up(&data, &file),
            Self::Restore(args) => restore::run(&args),
            Self::Check { path } => {
                let checked = check(&path, &Progress::on_terminal())?;
                for warning in &checked.warnings {
                    eprintln!("warning: {warning}");
                }
                println!("{checked}");
                Ok(())
            }
            Self::Completions { shell } => {
                // The generator panics if a write fails.
                let mut script = Vec::new();
                clap_complete::generate(shell, &mut program, "kvwatch-server", &mut script);
                Ok(io::stdout().write_all(&script)?)
            }
        }
    }
}

fn print_scrubbed(folder: &Path) -> Result<(), AnyError> {
    let scrubbed = scrub_with(folder, &Progress::on_terminal())?;
    println!("{scrubbed}");
    if scrubbed.damaged > 0 {
        return Err("the store is damaged".into());
    }
    Ok(())
}
