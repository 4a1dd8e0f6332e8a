//! A small store on redb, loaded with the history of a git repository, and watched in every way.
//! `--help` lists the options. The program is in `lib.rs`.

use std::process::ExitCode;

use clap::Parser;
use kvwatch_quickstart::{Args, run};

fn main() -> ExitCode {
    match run(&Args::parse(), &mut std::io::stdout()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quickstart: {error}");
            ExitCode::FAILURE
        }
    }
}
