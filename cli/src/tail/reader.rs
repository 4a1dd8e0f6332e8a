//! The wait for the reader of a pipe. No line counts as delivered while it is still in the pipe.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::stdout;
use crate::error::Error;
use crate::terminal::say;

/// No event tells that a pipe is empty, so it is polled at pauses within these bounds.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// A parent that reads only after `tail` has exited would wait for ever, so `tail` explains a wait of this length.
const EXPLAIN_AFTER_SECONDS: u32 = 5;

/// Says once that the pipe has stayed unread. It needs a task of its own, because a full pipe blocks the thread that prints.
pub(super) async fn explain_long_wait() {
    let mut checks = 0;
    while checks <= EXPLAIN_AFTER_SECONDS {
        sleep(Duration::from_secs(1)).await;
        let has_unread = stdout::has_unread().unwrap_or(false);
        checks = if has_unread { checks + 1 } else { 0 };
    }
    say("waiting, because the reader of the pipe has not read all lines");
}

#[derive(Default)]
pub(super) struct Reader {
    /// The time of the newest lines, until the reader has read them.
    awaited_since: Option<Instant>,
}

impl Reader {
    pub(super) fn expect_lines(&mut self) {
        self.awaited_since = Some(Instant::now());
    }

    /// Whether the pipe has lines that are worth waiting for.
    pub(super) fn is_behind(&self) -> bool {
        self.awaited_since.is_some() && stdout::has_unread().unwrap_or(true)
    }

    /// Returns the time until the next call, or `None` if the wait for the flushed lines is over.
    pub(super) fn pause(&mut self) -> Result<Option<Duration>, Error> {
        let Some(waited) = self.awaited_since.map(|since| since.elapsed()) else {
            return Ok(None);
        };
        if !stdout::has_unread().map_err(Error::output)? {
            self.awaited_since = None;
            return Ok(None);
        }
        // The pause grows, so that an idle reader costs little CPU time.
        Ok(Some((waited / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)))
    }

    /// Waits until the pipe is empty. If its reader leaves first, [`stdout::closed`] ends `tail` during this wait.
    pub(super) async fn wait(&mut self) -> Result<(), Error> {
        while let Some(pause) = self.pause()? {
            sleep(pause).await;
        }
        Ok(())
    }
}
