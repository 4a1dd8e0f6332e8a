//! The start of the user's command.

use std::ffi::OsString;
use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use super::input::Input;
use super::marker::Marker;
use super::system::Job;
use crate::args::Run;
use crate::error::Error;
use crate::os::lookup;
use crate::terminal::{quote, say};

/// Words that only a shell understands.
const OPERATORS: [&str; 6] = ["|", "||", "&&", ">", ">>", "<"];

const SETSID_EXITS: &str =
    "`setsid` exits at once, which ends the run and erases its input: write `setsid --wait`";

/// Whether a successful run consumes its lines for good. With `--whole-state`, each run gets all rows again.
pub(super) fn needs_each_line(args: &Run) -> bool {
    args.follow.slot.is_some() || (args.follow.position.is_some() && !args.whole_state)
}

/// Refuses a program that cannot start. Otherwise a typo would show only at the first change.
pub(super) fn check(args: &Run) -> Result<(), Error> {
    let command = &args.command;
    let program = Path::new(&command[0]);
    if command[1..]
        .iter()
        .any(|word| OPERATORS.iter().any(|it| word == it))
    {
        say("warning: no shell reads the command: for a pipe or a list, write -- sh -c 'COMMAND'");
    }
    if program.ends_with("setsid") && !has_wait_option(&command[1..]) {
        if needs_each_line(args) {
            let daemon = "For a server that needs no input, write -- sh -c 'setsid SERVER &'";
            return Err(format!("{SETSID_EXITS}. {daemon}").into());
        }
        say(format_args!("warning: {SETSID_EXITS}"));
    }
    if can_start(program) {
        return Ok(());
    }
    let text = program.to_string_lossy();
    let name = quote(&text);
    Err(match program.metadata() {
        // The rest of such a line may have a password, so the message leaves it out.
        Err(_) if text.contains([' ', '|', ';', '&', '=', '$']) => {
            "no shell reads the command: write its words without quotes around them all, or -- sh -c 'COMMAND'".to_owned()
        }
        Err(_) => format!("cannot find the program {name}: check its name and PATH"),
        Ok(found) if found.is_dir() => format!("{name} is a directory: name a program"),
        Ok(_) if can_start(&Path::new(".").join(program)) => format!("{name} is not in PATH: write ./{name}"),
        Ok(_) if cfg!(windows) => format!("{name} is no .exe, .bat or .cmd file: put its interpreter before it"),
        Ok(_) if !text.contains('/') => format!("{name} is not in PATH, and not executable: run `chmod +x {name}`, and write ./{name}"),
        Ok(_) => format!("{name} is not executable: run `chmod +x {name}`, or put its interpreter before it"),
    }
    .into())
}

/// Whether `setsid` gets `--wait`, or `-w` as in `-fw`. Its options end at the name of its program.
fn has_wait_option(words: &[OsString]) -> bool {
    words
        .iter()
        .map(|word| word.to_string_lossy())
        .take_while(|word| word.starts_with('-'))
        // No other option of `setsid` has this letter.
        .any(|option| option.contains('w'))
}

fn can_start(program: &Path) -> bool {
    lookup::find(program).is_some()
}

/// Starts the command with `stdin` as its input.
pub(super) fn spawn(words: &[OsString], input: &Input, stdin: File) -> Result<Job, String> {
    let mut command = lookup::command(&words[0]);
    command.args(&words[1..]).stdin(stdin);
    let marker = Marker::add_to(&mut command);
    let recorded = input.record(&marker)?;
    let job = Job::spawn(&mut command, marker).map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => "check its permissions",
            ErrorKind::WouldBlock | ErrorKind::OutOfMemory => {
                "check the limits on processes and memory"
            }
            _ if !can_start(words[0].as_ref()) => "put the program back",
            _ if cfg!(windows) => "check that it is a program for this system",
            _ => "a script needs a first line such as #!/bin/sh, and Unix line ends",
        };
        format!(
            "cannot start {} ({error}; {remedy})",
            quote(words[0].display())
        )
    })?;
    if let Some((mut record, mut file)) = recorded {
        record.set_group(&job);
        // The command runs by now, and the first line also leads to it.
        let _incomplete = record.append_to(&mut file);
    }
    Ok(job)
}
