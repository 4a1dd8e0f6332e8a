//! Receiving in a server, whose live clients must not wait for the store's log or for other clients.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::{task, time};

use super::turn::Turn;
use crate::{RecvError, ReplayJob, Watcher};

/// How long the first steps of a replay are kept for clients that return a little later.
const LINGER: Duration = Duration::from_secs(10);

/// Polls the watcher of one client.
#[derive(Debug, Default)]
pub struct Paced {
    turn: Turn,
    has_backlog: bool,
}

impl Paced {
    /// Like [`Watcher::poll_ready`], but a watcher with a backlog waits for its turn, and one of tokio's blocking
    /// threads reads the store's log for all watchers.
    pub fn poll_ready(
        &mut self,
        watcher: &mut Watcher,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), RecvError>> {
        self.has_backlog = watcher.is_behind() || self.has_backlog && !watcher.is_empty();
        if self.has_backlog {
            ready!(self.turn.poll(cx));
        }
        watcher.poll_ready_with(cx, spawn)
    }

    /// Whether the watcher has fallen behind, and has not run out of events since.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.has_backlog
    }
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
