//! The program: the command line, the log, and the signals that end it.

mod command_line;
mod commands;
mod log;
mod remedy;
mod restore;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::CommandFactory as _;
use kvwatch_http::systemd;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::Level;

use self::command_line::CommandLine;
use self::log::LogOptions;
use crate::config::{ListenAddress, ServerOptions};
use crate::error::AnyError;

/// How long the program waits for the last work of its threads. A query goes on when its client has
/// left, and may read the whole store.
const THREADS_GRACE: Duration = Duration::from_secs(2);

/// How often systemd is told that the server still starts or stops.
const START_STEP: Duration = Duration::from_secs(20);
const STOP_STEP: Duration = Duration::from_secs(5);

/// The program: parses the command line and serves until SIGTERM or ctrl-C.
#[must_use]
pub fn main() -> ExitCode {
    let (line, notes) = CommandLine::of_process();
    line.log.start();
    for note in notes {
        tracing::warn!("{note}");
    }
    let ended = match line.command {
        Some(command) => command.run(CommandLine::command()),
        None => run(line.serve, &line.log),
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let mut message = format!("kvwatch-server: {error}");
            let mut source = error.source();
            while let Some(error) = source {
                message += &format!("\n  because: {error}");
                source = error.source();
            }
            if let Some(remedy) = remedy::of_folder(&*error) {
                message += &format!("\n  {remedy}");
            }
            let message = line.log.line(Level::ERROR, message);
            // `eprintln!` panics where nothing can be written.
            drop(io::stderr().write_all(message.as_bytes()));
            ExitCode::FAILURE
        }
    }
}

fn run(options: ServerOptions, log: &LogOptions) -> Result<(), AnyError> {
    if let Err(error) = kvwatch_http::raise_open_file_limit() {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
    let mut runtime = Builder::new_multi_thread();
    if let Some(threads) = options.threads {
        runtime.worker_threads(threads.get());
    }
    let runtime = runtime.enable_all().build()?;
    run_to_end(runtime, serve_until_signal(options, log))
}

/// Runs `program`, and leaves behind what does not end with it.
fn run_to_end<T>(runtime: Runtime, program: impl Future<Output = T>) -> T {
    let ended = runtime.block_on(program);
    runtime.shutdown_timeout(THREADS_GRACE);
    ended
}

async fn serve_until_signal(options: ServerOptions, log: &LogOptions) -> Result<(), AnyError> {
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
        systemd::notify("STOPPING=1");
        // A task, because closing the store blocks this thread.
        tokio::spawn(report_slow_stop());
    };
    let (is_ready, ready) = oneshot::channel();
    let listening = |addresses: &[ListenAddress]| {
        for address in addresses {
            let line = log.line(Level::INFO, format!("listening on {address}"));
            // The caller may have closed the output.
            drop(io::stdout().write_all(line.as_bytes()));
        }
        systemd::notify("READY=1");
        // The other end may be gone.
        let _ = is_ready.send(());
    };
    let starting = ask_for_time(ready);
    tokio::join!(options.serve(listening, stop), starting).0
}

/// Has systemd wait for a server that starts: to open a large store takes minutes. Returns once it is ready, or
/// never will be.
async fn ask_for_time(mut ready: oneshot::Receiver<()>) {
    while timeout(START_STEP, &mut ready).await.is_err() {
        extend_timeout(2 * START_STEP);
    }
}

/// Tells the log and systemd that the server is still stopping, until the program ends.
async fn report_slow_stop() {
    loop {
        sleep(STOP_STEP).await;
        tracing::warn!("still shutting down: a kill would lose no acknowledged write");
        extend_timeout(2 * STOP_STEP);
    }
}

/// Asks systemd for so much more time to start or stop.
fn extend_timeout(time: Duration) {
    systemd::notify(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros()));
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_query_that_goes_on_does_not_keep_the_program() {
        let (end, ended) = mpsc::channel::<()>();
        let runtime = Builder::new_multi_thread().build().unwrap();
        run_to_end(runtime, async {
            drop(tokio::task::spawn_blocking(move || ended.recv()));
        });
        drop(end);
    }
}
