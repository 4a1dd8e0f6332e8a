//! The wait for the reader of a pipe. No line counts as delivered while it is still in the pipe.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::stdout;
use crate::error::Error;

/// No event tells that a pipe is empty, so it is polled at pauses within these bounds.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// The most time that `--once` waits for its reader. A parent may read only after `tail` has exited.
const ONCE_WAITS: Duration = Duration::from_secs(5);

pub(super) struct Reader {
    is_once: bool,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    CaughtUp,
    /// There are new lines.
    Due,
    AwaitedSince(Instant),
    /// A wait of `--once` has timed out, and the pipe has not been seen empty since.
    Late,
}

impl Reader {
    pub(super) fn new(is_once: bool) -> Self {
        let phase = Phase::CaughtUp;
        Self { is_once, phase }
    }

    /// Notes new lines. Call it before they are flushed, because they would hide that a late reader has caught up.
    pub(super) fn expect_lines(&mut self) -> Result<(), Error> {
        if self.phase != Phase::Late || !stdout::has_unread().map_err(Error::output)? {
            self.phase = Phase::Due;
        }
        Ok(())
    }

    /// Whether the pipe has lines that are worth waiting for.
    pub(super) fn is_behind(&self) -> bool {
        matches!(self.phase, Phase::Due | Phase::AwaitedSince(_))
            && stdout::has_unread().unwrap_or(true)
    }

    /// Returns the time until the next call, or `None` if the wait for the flushed lines is over.
    pub(super) fn pause(&mut self) -> Result<Option<Duration>, Error> {
        let began = match self.phase {
            Phase::CaughtUp | Phase::Late => return Ok(None),
            Phase::Due => Instant::now(),
            Phase::AwaitedSince(began) => began,
        };
        self.phase = if !stdout::has_unread().map_err(Error::output)? {
            Phase::CaughtUp
        } else if self.is_once && began.elapsed() >= ONCE_WAITS {
            Phase::Late
        } else {
            Phase::AwaitedSince(began)
        };
        // The pause grows, so that an idle reader costs little CPU time.
        let pause = (began.elapsed() / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        Ok(matches!(self.phase, Phase::AwaitedSince(_)).then_some(pause))
    }

    /// Waits until the pipe is empty. If its reader leaves first, [`stdout::closed`] ends `tail` during this wait.
    pub(super) async fn wait(&mut self) -> Result<(), Error> {
        while let Some(pause) = self.pause()? {
            sleep(pause).await;
        }
        Ok(())
    }
}
