//! The log as a source for watchers that start in the past or fell far behind.

use std::path::PathBuf;
use std::sync::Arc;

use kvwatch::{Replay, ReplayError, ReplayRequest, Replayed, Revision};
use parking_lot::Mutex;

use crate::capture::state::Position;
use crate::error::{Doing as _, Error};
use crate::file;
use crate::history::doubts::{Doubts, Tolerance};
use crate::history::ends::{End, Ends};
use crate::history::log::{Limits, LogReader, Read, Turns};

/// Connections that are kept for the next reads.
const IDLE: usize = 4;

#[derive(Clone, Debug)]
pub(crate) struct LogReplay {
    path: PathBuf,
    /// `None` once the driver has stopped. Watchers may outlive it, and must not keep the file open.
    idle: Arc<Mutex<Option<Vec<LogReader>>>>,
    /// The end of the last published revision. A log without that row was restored.
    published: Arc<Mutex<End>>,
    /// See [`Limits::pending`].
    pending: Arc<Mutex<Option<Doubts>>>,
    pub(crate) turns: Turns,
    pub(crate) tolerance: Tolerance,
}

impl LogReplay {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            idle: Arc::new(Mutex::new(Some(Vec::new()))),
            published: Arc::default(),
            pending: Arc::default(),
            turns: Turns::default(),
            tolerance: Tolerance::NONE,
        }
    }

    /// Notes a revision and its mark, with the unrecorded doubts up to it, before watchers can ask for it.
    pub(crate) fn reach(&self, end: End, pending: Option<Doubts>) {
        *self.pending.lock() = pending;
        *self.published.lock() = end;
    }

    /// Closes the idle connections, and keeps none from now on.
    pub(crate) fn release(&self) {
        let idle = self.idle.lock().take();
        drop(idle);
    }

    fn with_reader<T>(
        &self,
        read: impl FnOnce(&mut LogReader) -> rusqlite::Result<T>,
    ) -> Result<T, Error> {
        let doing = "read the log";
        let idle = self.idle.lock().as_mut().and_then(Vec::pop);
        let mut reader = match idle {
            Some(reader) => reader,
            None => LogReader::new(
                file::connect(&self.path)?,
                Ends::open(&self.path).doing(doing)?,
                self.turns.clone(),
            ),
        };
        // An error drops the connection, and with it the transaction.
        let result = read(&mut reader).doing(doing)?;
        file::roll_back(&reader.connection).doing(doing)?;
        if let Some(idle) = self.idle.lock().as_mut().filter(|idle| idle.len() < IDLE) {
            idle.push(reader);
        }
        Ok(result)
    }
}

impl Replay for LogReplay {
    fn oldest(&self) -> Revision {
        let removed = self.with_reader(|reader| {
            file::begin_read(&reader.connection)?;
            let floor = Position::read(&reader.connection)?.floor;
            reader.ends.at_or_after(floor)
        });
        // Without an answer, the read decides.
        removed.map_or(1, |removed| removed.unsigned_abs() + 1)
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        // This comes before the snapshot: a doubt that is no longer pending is recorded there.
        let pending = self.pending.lock().clone();
        let limits = Limits {
            events: request.max_events,
            bytes: request.max_bytes,
            selector: Some(request.selector),
            prev_values: request.prev_values,
            tolerance: self.tolerance,
            pending: pending.as_ref(),
        };
        let (from, to) = (request.from.cast_signed(), request.to.cast_signed());
        let read = self.with_reader(|reader| {
            let published = *self.published.lock();
            let span = reader.ends.span(from, to)?;
            file::begin_read(&reader.connection)?;
            let position = Position::read(&reader.connection)?;
            if !published.is_in(&reader.connection)? {
                return Ok(Read::Missing(to));
            }
            reader.read(&span, position.floor, &limits)
        });
        let is_passing =
            matches!(&read, Err(Error::Sqlite { source, .. }) if file::is_passing(source));
        match read {
            Ok(Read::Changes(transactions, upto)) => {
                let upto = upto.unsigned_abs();
                Ok(Replayed { transactions, upto })
            }
            Ok(Read::Missing(upto)) => {
                let oldest = upto.unsigned_abs().max(request.from) + 1;
                Err(ReplayError::Compacted { oldest })
            }
            Err(error) if is_passing => Err(ReplayError::Unavailable(error.into())),
            Err(error) => Err(ReplayError::Failed(error.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use kvwatch::Selector;

    use super::*;

    /// SQLite reports the same error if the process has no free descriptor.
    #[test]
    fn a_file_that_cannot_be_opened_loses_no_revision() {
        let directory = tempfile::tempdir().unwrap();
        let log = LogReplay::new(directory.path().join("app.db"));
        assert_eq!(log.oldest(), 1);
        let read = log.read(ReplayRequest::new(&Selector::all(), 1, 3));
        assert!(matches!(read, Err(ReplayError::Unavailable(_))), "{read:?}");
    }
}
