//! Receiving in a server, whose live clients must not wait for the store's log or for other clients.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::{task, time};

use super::turn::Turn;
use crate::{RecvError, ReplayJob, Watcher};

/// How long the first pages of a replay are kept for clients that return a little later.
const LINGER: Duration = Duration::from_secs(10);

/// A backlog is small if it takes at most this many polls, none of which waits or finds more than this many events.
const SMALL_POLLS: u8 = 8;
const SMALL_EVENTS: usize = 1_024;

/// Polls the watcher of one client.
#[derive(Debug, Default)]
pub struct Paced {
    turn: Turn,
    /// The polls since the watcher fell behind, until it runs out of events. Above [`SMALL_POLLS`], it takes turns.
    polls: u8,
}

impl Paced {
    /// Like [`Watcher::poll_ready`], but a watcher with a large backlog waits for its turn, and one of tokio's blocking
    /// threads reads the store's log for all watchers.
    pub fn poll_ready(
        &mut self,
        watcher: &mut Watcher,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), RecvError>> {
        if !watcher.is_behind() && (self.polls == 0 || watcher.is_empty()) {
            self.polls = 0;
            return watcher.poll_ready_with(cx, spawn);
        }
        self.polls = self.polls.saturating_add(1);
        if !self.has_backlog() {
            let polled = watcher.poll_ready_with(cx, spawn);
            let is_large = match polled {
                Poll::Ready(ready) => ready.is_ok() && watcher.len() > SMALL_EVENTS,
                Poll::Pending => watcher.is_behind(),
            };
            if is_large {
                self.polls = u8::MAX;
            }
            if !is_large || polled.is_pending() {
                return polled;
            }
        }
        ready!(self.turn.poll(cx));
        watcher.poll_ready_with(cx, spawn)
    }

    /// Whether the watcher has a large backlog.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.polls > SMALL_POLLS
    }
}

fn spawn(job: ReplayJob) {
    task::spawn_blocking(move || {
        if let Some(pages) = job.run() {
            Handle::current().spawn(async move {
                time::sleep(LINGER).await;
                drop(pages);
            });
        }
    });
}
