//! A thread with a runtime of its own, so that callers need none.

use std::panic::resume_unwind;
use std::pin::pin;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kvwatch::BuildError;
use kvwatch::receives::block_until;

use crate::error::Error;

/// Runs a future on a new thread.
pub(crate) fn spawn<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<JoinHandle<Result<T, Error>>, Error> {
    let run = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(BuildError::Spawn)?;
        let done = runtime.block_on(work);
        // A lookup of a host name may still hang.
        runtime.shutdown_background();
        Ok(done)
    };
    let thread = thread::Builder::new().name("kvwatch-postgres".to_owned());
    Ok(thread.spawn(run).map_err(BuildError::Spawn)?)
}

/// Runs a future to its end. Unlike a runtime on the caller's thread, this also works within another runtime.
pub(crate) fn run<T: Send + 'static>(
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    spawn(work)?
        .join()
        .unwrap_or_else(|panic| resume_unwind(panic))?
}

/// Waits on this thread for a future that needs no runtime. `None` is a timeout.
pub(crate) fn block_on<T>(work: impl Future<Output = T>, timeout: Duration) -> Option<T> {
    let mut work = pin!(work);
    let deadline = Instant::now().checked_add(timeout);
    block_until(deadline, |cx| work.as_mut().poll(cx))
}
