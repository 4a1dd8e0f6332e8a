//! The graceful end on SIGINT and SIGTERM.

use std::sync::Arc;
use std::time::Duration;
use std::{io, process};

use tokio::runtime::Runtime;
use tokio::sync::{Mutex, MutexGuard, watch};

use crate::error::Error;

/// How long a command may take to finish. A reader that does not read would hold it for ever.
const GRACE: Duration = Duration::from_secs(3);

/// The request to stop.
#[derive(Clone, Debug)]
pub(crate) struct Stop {
    is_requested: watch::Receiver<bool>,
    exit: Arc<Mutex<()>>,
}

impl Stop {
    /// The process ends with `exit_code` if the command does not finish in time.
    pub(crate) fn on_signal(exit_code: i32) -> Result<Self, Error> {
        let signal = signal().map_err(|error| format!("cannot handle signals: {error}"))?;
        let (stop, is_requested) = watch::channel(false);
        let exit = Arc::new(Mutex::new(()));
        let held = Arc::clone(&exit);
        tokio::spawn(async move {
            signal.await;
            stop.send_replace(true);
            tokio::time::sleep(GRACE).await;
            let _free = held.lock().await;
            process::exit(exit_code);
        });
        Ok(Self { is_requested, exit })
    }

    /// Suspends the time limit for as long as the guard lives.
    pub(crate) async fn hold(&self) -> MutexGuard<'_, ()> {
        self.exit.lock().await
    }

    /// Waits for the request.
    pub(crate) async fn requested(mut self) {
        if self.is_requested.wait_for(|it| *it).await.is_err() {
            // The runtime is ending, which is no signal.
            std::future::pending::<()>().await;
        }
    }

    /// Runs a future until the request, and returns `None` then.
    pub(crate) async fn or<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.clone().requested() => None,
            output = future => Some(output),
        }
    }
}

/// Runs a command on this thread. It may block, because signals and connections have the runtime's threads.
pub(crate) fn until_stopped<F>(exit_code: i32, run: impl FnOnce(Stop) -> F) -> Result<(), Error>
where
    F: Future<Output = Result<(), Error>>,
{
    let runtime = Runtime::new().map_err(|error| format!("cannot start threads: {error}"))?;
    let result = runtime.block_on(async { run(Stop::on_signal(exit_code)?).await });
    runtime.shutdown_background();
    result
}

#[cfg(unix)]
fn signal() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

#[cfg(windows)]
fn signal() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = tokio::signal::windows::ctrl_c()?;
    Ok(async move { _ = interrupt.recv().await })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_of_the_runtime_is_no_request() {
        let runtime = || Runtime::new().unwrap();
        let stop = runtime().block_on(async { Stop::on_signal(0) }).ok();
        assert_eq!(runtime().block_on(stop.unwrap().or(async { 7 })), Some(7));
    }
}
