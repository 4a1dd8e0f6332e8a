//! `tail --slot`, which confirms the transactions whose lines have left its buffer and its pipe.

use std::io::Write;
use std::time::Duration;

use kvwatch_postgres::{Consumer, Error as PostgresError, SlotEvent};
use tokio::time::{Instant, timeout_at};

use super::reader::Reader;
use super::stdout;
use crate::database::postgres::require_loaded;
use crate::error::Error;
use crate::follow::{Lines, LoadReporter, SlotSource};
use crate::os::stop::Stop;

/// The transactions of this time share one sync of the output.
const CONFIRM_AFTER: Duration = Duration::from_millis(100);

/// The transactions that are printed, and not yet confirmed.
struct Unconfirmed {
    has_commits: bool,
    is_once: bool,
    reader: Reader,
}

/// Confirms when it is dropped, if the pipe is empty. A reader such as `head` leaves right after its last line,
/// which cancels the wait for it before the next poll.
struct ConfirmIfRead<'a>(&'a mut Consumer);

impl Drop for ConfirmIfRead<'_> {
    fn drop(&mut self) {
        if matches!(stdout::has_unread(), Ok(false)) {
            self.0.confirm();
        }
    }
}

pub(super) async fn print(
    mut source: SlotSource<'_>,
    mut lines: Lines<impl Write>,
    is_once: bool,
    stop: &Stop,
) -> Result<(), Error> {
    let mut unconfirmed = Unconfirmed {
        has_commits: false,
        is_once,
        reader: Reader::default(),
    };
    while let Some(consumer) = stop.or(source.connect(|_| ())).await {
        let mut consumer = consumer?;
        let ended = stop
            .or(print_until_end(&mut consumer, &mut lines, &mut unconfirmed))
            .await;
        let failure = ended.transpose()?.flatten();
        // After a signal, the time limit of `stop` ends a wait for the reader.
        unconfirmed.confirm(&mut consumer, &mut lines).await?;
        let Some(failure) = failure else {
            if is_once {
                require_loaded(&consumer)?;
            }
            break;
        };
        source.note_end(failure)?;
    }
    Ok(())
}

/// Returns the error of the connection, or `None` once `--once` has caught up. It waits only between two lines.
async fn print_until_end(
    consumer: &mut Consumer,
    lines: &mut Lines<impl Write>,
    unconfirmed: &mut Unconfirmed,
) -> Result<Option<PostgresError>, Error> {
    let mut confirm_at = None;
    let mut progress = LoadReporter::new(true);
    loop {
        if consumer.is_empty() {
            lines.out.flush().map_err(Error::output)?;
            // A backlog that never runs dry must not starve the request to stop.
            tokio::task::yield_now().await;
            if confirm_at.take_if(|due| *due <= Instant::now()).is_some() {
                unconfirmed.confirm(consumer, lines).await?;
            }
        }
        let received = match confirm_at.filter(|_| consumer.is_empty()) {
            Some(due) => timeout_at(due, consumer.recv_async()).await,
            None => Ok(consumer.recv_async().await),
        };
        match received {
            Err(_due) => {}
            Ok(Err(error)) => return Ok(Some(error)),
            Ok(Ok(SlotEvent::CaughtUp)) if unconfirmed.is_once => return Ok(None),
            Ok(Ok(SlotEvent::Stopping)) => unconfirmed.confirm(consumer, lines).await?,
            Ok(Ok(event)) => {
                lines.slot_event(&event)?;
                unconfirmed.has_commits |= matches!(event, SlotEvent::Commit { .. });
                if let SlotEvent::Commit {
                    ends_page: true, ..
                } = event
                {
                    progress.note_page(consumer);
                    unconfirmed.confirm(consumer, lines).await?;
                } else if let SlotEvent::Commit { .. } = event {
                    confirm_at.get_or_insert_with(|| Instant::now() + CONFIRM_AFTER);
                }
            }
        }
    }
}

impl Unconfirmed {
    async fn confirm(
        &mut self,
        consumer: &mut Consumer,
        lines: &mut Lines<impl Write>,
    ) -> Result<(), Error> {
        if self.has_commits {
            self.reader.expect_lines();
        }
        lines
            .out
            .flush()
            .and_then(|()| stdout::sync())
            .map_err(Error::output)?;
        if self.has_commits {
            let _on_cancel = ConfirmIfRead(consumer);
            self.reader.wait().await?;
        }
        consumer.confirm();
        self.has_commits = false;
        Ok(())
    }
}
