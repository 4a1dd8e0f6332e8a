//! The log as a source for watchers that start in the past or fell far behind.
//!
//! A *replay* reads published revisions from the log again, for one watcher and on a separate connection. For example, the
//! hub starts at revision 90, and a watcher resumes after revision 40. Replays deliver its changes up to revision 90. If
//! the log has trimmed them, or they are doubtful, the replay fails with [`ReplayError::Compacted`].

use std::path::PathBuf;
use std::sync::Arc;

use kvwatch::{Replay, ReplayError, ReplayRequest, Replayed, Revision};
use parking_lot::Mutex;

use crate::capture::state::Position;
use crate::error::{Doing as _, Error};
use crate::file;
use crate::history::doubts::{DoubtPolicy, DoubtfulRanges};
use crate::history::ends::{End, Ends};
use crate::history::log::{Limits, LogReader, Read, Turns};

/// The most idle connections that are kept for later reads.
const IDLE: usize = 4;

#[derive(Clone, Debug)]
pub(crate) struct LogReplay {
    path: PathBuf,
    /// `None` once the driver has stopped. Watchers may outlive it, and must not keep the file open.
    idle: Arc<Mutex<Option<Vec<LogReader>>>>,
    /// The end of the last published revision. A log without that row was restored.
    published: Arc<Mutex<End>>,
    /// See [`Limits::pending`].
    pending: Arc<Mutex<Option<DoubtfulRanges>>>,
    pub(crate) turns: Turns,
    pub(crate) policy: DoubtPolicy,
}

impl LogReplay {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            idle: Arc::new(Mutex::new(Some(Vec::new()))),
            published: Arc::default(),
            pending: Arc::default(),
            turns: Turns::default(),
            policy: DoubtPolicy::WITHHOLD_ALL,
        }
    }

    /// Notes a revision and its mark, with the unrecorded doubts up to it, before watchers can ask for it.
    pub(crate) fn set_published(&self, end: End, pending: Option<DoubtfulRanges>) {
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
        // If the file cannot be read now, report no revision as trimmed. The replay itself finds out later.
        removed.map_or(1, |removed| removed.unsigned_abs() + 1)
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        // Copy the pending doubts before taking the snapshot. If a repair has cleared one by now, the snapshot has its record.
        let pending = self.pending.lock().clone();
        let limits = Limits {
            events: request.max_events,
            bytes: request.max_bytes,
            selector: Some(request.selector),
            prev_values: request.prev_values,
            policy: self.policy,
            pending: pending.as_ref(),
        };
        let (from, to) = (request.from.cast_signed(), request.to.cast_signed());
        let read = self.with_reader(|reader| {
            let published = *self.published.lock();
            let span = reader.ends.span(from, to)?;
            file::begin_read(&reader.connection)?;
            let position = Position::read(&reader.connection)?;
            // A backup was restored, and the follower has not noticed yet. The rows may differ from the published ones.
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
            // A temporary error, such as a lack of descriptors, loses no revision, so the hub may retry.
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
