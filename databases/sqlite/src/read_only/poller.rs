//! The loop that polls a database, and publishes how its tables have changed.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use kvwatch::Publisher;
use parking_lot::Mutex;

use super::file::Stamp;
use super::schedule::Schedule;
use super::tables::{Tables, difference};
use crate::error::Error;
use crate::follow::latest::Latest;

/// How long a read waits for a writer's lock. A later poll tries again.
const PATIENCE: Duration = Duration::from_millis(100);

/// Why the last read failed, if it did.
pub(super) type LastError = Arc<Mutex<Option<Arc<Error>>>>;

pub(super) struct Poller {
    pub(super) tables: Tables,
    pub(super) publisher: Publisher,
    pub(super) latest: Arc<Latest>,
    pub(super) error: LastError,
    pub(super) interval: Duration,
}

impl Poller {
    /// Polls until the sender of `stop` is dropped, or until an error that no retry fixes.
    pub(super) fn run(mut self, stop: &Receiver<()>) {
        let mut schedule = Schedule::new(Instant::now());
        let mut known = None;
        while stop.recv_timeout(self.interval) == Err(RecvTimeoutError::Timeout) {
            let stamp = Stamp::of(&self.tables.path).ok();
            let has_wal = stamp.as_ref().is_some_and(Stamp::has_wal);
            let has_changed = stamp != known;
            known = stamp;
            let start = Instant::now();
            if !schedule.is_due(start, has_changed, has_wal) {
                continue;
            }
            let error = self.publish().err().map(Arc::new);
            schedule.note_read(start, Instant::now(), error.is_none(), has_wal);
            let earlier = std::mem::replace(&mut *self.error.lock(), error.clone());
            match error {
                Some(error) if !error.is_retryable() => {
                    tracing::error!(%error, "the database cannot be followed");
                    return self.publisher.start_reset();
                }
                Some(error) if earlier.is_none() => {
                    tracing::warn!(%error, "the database cannot be read");
                }
                _ => {}
            }
        }
    }

    /// Reads the tables, and publishes their changes as one revision.
    fn publish(&mut self) -> Result<(), Error> {
        let rows = self.tables.read(PATIENCE)?;
        let (revision, old) = self.latest.get();
        let changes = difference(&old, &rows);
        if !changes.is_empty() {
            // A mirror that has seen a revision must be able to read it.
            self.latest.set(revision + 1, rows);
            self.publisher
                .publish_transaction(changes)
                .map_err(|_| Error::Stopped)?;
        }
        Ok(())
    }
}
