//! Receiving in a server, whose threads must not wait for the store's log.

use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::{task, time};

use crate::{RecvError, ReplayJob, Watcher};

/// How long the first steps of a replay are kept for clients that return a little later.
const LINGER: Duration = Duration::from_secs(10);

/// Like [`Watcher::poll_ready`], but one of tokio's blocking threads reads the store's log for all watchers.
pub fn poll_ready_without_blocking(
    watcher: &mut Watcher,
    cx: &mut Context<'_>,
) -> Poll<Result<(), RecvError>> {
    watcher.poll_ready_with(cx, spawn)
}

fn spawn(job: ReplayJob) {
    task::spawn_blocking(move || {
        if let Some(steps) = job.run() {
            Handle::current().spawn(async move {
                time::sleep(LINGER).await;
                drop(steps);
            });
        }
    });
}
