//! The examples, run as by their users.

mod config_reload;
mod controller;
#[cfg(feature = "web")]
mod flags;
mod lock_wait;
mod pages;
mod quickstart;
mod quickstart_lines;
#[cfg(feature = "raft")]
mod raft_cluster;
mod replay;
mod service_discovery;
#[cfg(feature = "sqlite")]
mod sqlite;

use std::env;
use std::path::{Path, PathBuf};

use clap::Parser;
use kvwatch_examples::AnyError;

/// The program of an example. Cargo builds them all before it runs tests, one folder above, unless it
/// is asked for a single test binary.
fn program(example: &str) -> PathBuf {
    let test = env::current_exe().unwrap();
    let target = test.ancestors().nth(2).unwrap();
    let program = target.join("examples").join(example);
    let changed = |path: &Path| path.metadata().and_then(|file| file.modified()).ok();
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(example);
    assert!(
        changed(&program) > changed(&source.with_extension("rs")),
        "{example} is not built, or old: try `cargo test -p kvwatch-examples -p kvwatch-basics --all-features`"
    );
    program
}

/// Runs a demonstration within the test. The first argument is its name. Returns its output, or the
/// error.
fn output<Args: Parser>(
    arguments: &[&str],
    run: impl FnOnce(&Args, &mut Vec<u8>) -> Result<(), AnyError>,
) -> Result<String, String> {
    let args = Args::try_parse_from(arguments).map_err(|error| error.to_string())?;
    let mut out = Vec::new();
    let done = run(&args, &mut out);
    let out = String::from_utf8(out).expect("it prints text");
    println!("{out}");
    done.map(|()| out).map_err(|error| error.to_string())
}
