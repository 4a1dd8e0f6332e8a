//! The command `migrate`.

#[cfg(unix)]
mod steps;
#[cfg(unix)]
pub(crate) mod watchdog;

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;

use kvwatch_sqlite::Migration;
use tokio::runtime::Builder;
use tokio::time;

use crate::args::connection;
use crate::args::typos;
use crate::database::migrating;
use crate::database::sqlite::Database;
use crate::error::Error;
use crate::os::lookup;
use crate::terminal::say;

/// The time between two checks for the end of the program.
const POLL: Duration = Duration::from_millis(10);

/// Runs a program while the file has no triggers, and returns its status.
pub(crate) fn run(file: &Path, command: &[OsString]) -> Result<ExitCode, Error> {
    if connection(file).is_some() {
        return Err("PostgreSQL has no triggers of kvwatch: run the migration by itself".into());
    }
    let location = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    // The first migration of a deployment creates the file.
    if is_missing(file) && !file.to_string_lossy().contains("://") {
        return run_without_file(file, command);
    }
    let database = Database::inspect(file)?;
    if database.status.watched.is_empty() {
        // Most programs create an empty database at a mistyped path.
        let reason = if database.status.tables.is_empty() {
            "the database has no tables yet"
        } else {
            "not installed"
        };
        say(format_args!(
            "{}: {reason}, so there are no triggers to suspend",
            file.display()
        ));
        return execute(command, None);
    }
    if database.status.is_suspended {
        if migrating::is_step_of(file) {
            return execute(command, None);
        }
        say("waiting for another migration");
    }
    let migration = Migration::begin(file).map_err(|error| database.explain(&error))?;
    let status = execute(command, Some(&location));
    let finished = match &status {
        Ok(code) if *code == ExitCode::SUCCESS => migration.succeed(),
        _ => migration.finish(),
    };
    let Err(error) = finished else {
        return status;
    };
    let cause = if file.exists() {
        database.explain(&error).to_string()
    } else {
        format!("{} is gone", file.display())
    };
    let remedy = remedy(&database);
    say(format_args!("{cause}. The triggers are missing: {remedy}"));
    status.map(|code| {
        if code == ExitCode::SUCCESS {
            ExitCode::FAILURE
        } else {
            code
        }
    })
}

fn is_missing(file: &Path) -> bool {
    matches!(file.try_exists(), Ok(false))
}

/// Runs a program that may create the file. Only its end tells a first deployment from a mistyped path.
fn run_without_file(file: &Path, command: &[OsString]) -> Result<ExitCode, Error> {
    let name = file.display();
    say(format_args!(
        "{name} does not exist, so there are no triggers to suspend"
    ));
    let status = execute(command, None)?;
    if is_missing(file) {
        let advice = typos::file_advice(file).unwrap_or_else(|| "check the path".to_owned());
        say(format_args!(
            "warning: the command has not created {name}. If it uses another file, that file has kept its triggers: \
             {advice}"
        ));
    }
    Ok(status)
}

/// Says how to restore the triggers that the database had `before` the migration.
fn remedy(before: &Database<'_>) -> String {
    let mut tables = before.watched_names();
    match Database::inspect(before.path) {
        // The migration has dropped the list of watched tables too.
        Ok(now) if now.status.watched.is_empty() => tables.retain(|table| now.has_table(table)),
        Err(_) if !before.path.exists() => {}
        // Without names, `install` repairs the watched tables and skips the missing ones.
        _ => tables.clear(),
    }
    let install = before.install_command(&tables);
    if tables.is_empty() {
        return format!("run `{install}`");
    }
    format!("run `{install}`. If you had chosen columns, name them again with --columns")
}

/// Runs the program with our input and output. From then on, signals that ask for a stop end only the program.
fn execute(command: &[OsString], locked: Option<&Path>) -> Result<ExitCode, Error> {
    let (program, arguments) = command.split_first().ok_or("name a program after --")?;
    let mut command = lookup::command(program);
    command
        .args(arguments)
        .envs(locked.map(|file| (migrating::VARIABLE, file)));
    let runtime = Builder::new_current_thread().enable_all().build();
    let status = runtime.and_then(|runtime| runtime.block_on(supervise(&mut command)));
    status
        .map(exit_code)
        .map_err(|error| format!("cannot run {}: {error}", program.display()).into())
}

/// Runs the program to its end, and passes signals on.
#[cfg(unix)]
async fn supervise(command: &mut Command) -> io::Result<ExitStatus> {
    use std::io::IsTerminal as _;

    use rustix::process::{Pid, Signal};
    use tokio::signal::unix::{SignalKind, signal};

    let watchdog = watchdog::Watchdog::spawn();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut quit = signal(SignalKind::quit())?;
    let steps = steps::Steps::adopt();
    let child = command.spawn()?;
    // This comes later, so that the program inherits the effect of `nohup`.
    let mut hangup = signal(SignalKind::hangup())?;
    let watchdog = watchdog.and_then(|watchdog| watchdog.watch(&[child.id()]));
    if let Err(error) = &watchdog {
        say(format_args!(
            "warning: no watchdog ({error}), so the migration would outlast a kill of this process"
        ));
    }
    // A terminal sends Ctrl-C to the program too, and a second one could interrupt its rollback.
    let has_terminal = io::stdin().is_terminal() || io::stderr().is_terminal();
    let mut next_signal = async || {
        tokio::select! {
            _ = interrupt.recv(), if !has_terminal => Signal::INT,
            _ = quit.recv(), if !has_terminal => Signal::QUIT,
            _ = hangup.recv() => Signal::HUP,
            _ = terminate.recv() => Signal::TERM,
        }
    };
    let status = loop {
        if let Some(status) = steps::try_wait(&child)? {
            break status;
        }
        if let Ok(signal) = time::timeout(POLL, next_signal()).await {
            steps::send(Pid::from_child(&child), signal);
        }
    };
    // A program that has succeeded may leave background jobs on purpose.
    if !status.success() {
        steps.end(watchdog.ok(), next_signal).await;
    }
    Ok(status)
}

/// Runs the program to its end, and catches Ctrl-C, which the console sends to the program too.
#[cfg(windows)]
async fn supervise(command: &mut Command) -> io::Result<ExitStatus> {
    let _interrupt = tokio::signal::windows::ctrl_c()?;
    let mut child = command.spawn()?;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        time::sleep(POLL).await;
    }
}

/// The status as a shell reports it.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code();
    #[cfg(unix)]
    let code =
        code.or(std::os::unix::process::ExitStatusExt::signal(&status).map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok())
        .map_or(ExitCode::FAILURE, ExitCode::from)
}
