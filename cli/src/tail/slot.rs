//! `tail --slot`, which confirms the transactions whose lines it has flushed.

use std::io::Write;
use std::time::Duration;

use kvwatch_postgres::{Consumer, Error as PostgresError, SlotEvent};
use tokio::time::{Instant, timeout_at};

use super::stdout;
use crate::error::Error;
use crate::follow::{Lines, LoadReporter, SlotSource};
use crate::os::stop::Stop;

/// The transactions of this time share one sync of the output.
const CONFIRM_AFTER: Duration = Duration::from_millis(100);

pub(super) async fn print(
    mut source: SlotSource<'_>,
    mut lines: Lines<impl Write>,
    is_once: bool,
    stop: &Stop,
) -> Result<(), Error> {
    while let Some(consumer) = stop.or(source.connect(|_| ())).await {
        let mut consumer = consumer?;
        let ended = stop
            .or(print_until_end(&mut consumer, &mut lines, is_once))
            .await;
        let failure = ended.transpose()?.flatten();
        confirm(&mut consumer, &mut lines)?;
        let Some(failure) = failure else {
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
    is_once: bool,
) -> Result<Option<PostgresError>, Error> {
    let mut confirm_at = None;
    let mut progress = LoadReporter::new(true);
    loop {
        if consumer.is_empty() {
            lines.out.flush().map_err(Error::output)?;
            // A backlog that never runs dry must not starve the request to stop.
            tokio::task::yield_now().await;
            if confirm_at.take_if(|due| *due <= Instant::now()).is_some() {
                confirm(consumer, lines)?;
            }
        }
        let received = match confirm_at.filter(|_| consumer.is_empty()) {
            Some(due) => timeout_at(due, consumer.recv_async()).await,
            None => Ok(consumer.recv_async().await),
        };
        match received {
            Err(_due) => {}
            Ok(Err(error)) => return Ok(Some(error)),
            Ok(Ok(SlotEvent::CaughtUp)) if is_once => return Ok(None),
            Ok(Ok(SlotEvent::Stopping)) => confirm(consumer, lines)?,
            Ok(Ok(event)) => {
                lines.slot_event(&event)?;
                if let SlotEvent::Commit {
                    ends_page: true, ..
                } = event
                {
                    progress.note_page(consumer);
                    confirm(consumer, lines)?;
                } else if let SlotEvent::Commit { .. } = event {
                    confirm_at.get_or_insert_with(|| Instant::now() + CONFIRM_AFTER);
                }
            }
        }
    }
}

fn confirm(consumer: &mut Consumer, lines: &mut Lines<impl Write>) -> Result<(), Error> {
    lines
        .out
        .flush()
        .and_then(|()| stdout::sync())
        .map_err(Error::output)?;
    consumer.confirm();
    Ok(())
}
