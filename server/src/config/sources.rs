//! What sets the options: the command line, variables of the environment, and a file, in the server's words or
//! in etcd's.
//!
//! ```text
//!   command line ─▶ command_line ─┐
//!   environment ──▶ environment ──┼─▶ settings ─▶ completion ─▶ words that clap parses
//!   file ─────────▶ file ─────────┘               ├ names, table: what etcd's settings mean
//!                                               └ values: etcd's units and special values
//! ```
//!
//! The command line counts before `KVWATCH_*`, and those before `ETCD_*`. As with etcd, a file replaces all of
//! them, except for the options that etcd does not have. The start fails if that would drop a restriction.

mod bitnami;
mod command_line;
mod completion;
mod environment;
mod exposure;
mod file;
mod names;
mod setting;
mod table;
mod values;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::Command;

pub(crate) use self::completion::Completed;
use self::completion::Completion;
use self::names::Names;
use self::setting::{FILE, Setting};

/// Completes a command line with the other sources.
///
/// # Errors
/// Why a setting cannot be used, and what to do instead.
pub(crate) fn complete(
    words: Vec<OsString>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    command: &Command,
) -> Result<Completed, String> {
    let is_command = |word: &OsString| !word.as_encoded_bytes().starts_with(b"-");
    let asks = |word: &OsString| {
        ["-h", "--help", "-V", "--version"]
            .iter()
            .any(|flag| word == flag)
    };
    if words.get(1).is_some_and(is_command) || words.iter().any(asks) {
        return Ok(Completed::of_line(words));
    }
    let names = Names::of(command);
    let (others, line) = command_line::read(words, &names);
    let variables: BTreeMap<_, _> = variables.into_iter().collect();
    let [ours, etcds] = environment::read(variables.clone());
    let mut sources = vec![line, ours, etcds];
    let mut completion = Completion::new(others, &names);
    let file = take_file(&mut sources);
    if let Some(file) = &file {
        let in_file = file::read(file)?;
        completion.replace_by_file(&mut sources, &in_file)?;
        sources.push(in_file);
    }
    for source in sources {
        completion.add(source)?;
    }
    bitnami::check(&variables, completion.has("user-file"), file.is_some())?;
    completion.finish()
}

/// The file that the first of these sources names.
fn take_file(sources: &mut [Vec<Setting>]) -> Option<PathBuf> {
    let mut file = None;
    for source in sources {
        source.retain(|setting| {
            let names_file = FILE.contains(&&*setting.name);
            if names_file && file.is_none() {
                file = setting.value.clone().filter(|value| !value.is_empty());
            }
            // clap refuses the flag without its value.
            !names_file || setting.value.is_none()
        });
    }
    file.map(PathBuf::from)
}
