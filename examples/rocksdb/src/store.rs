//! The type that the rest of a program sees.

use std::path::Path;

use kvwatch::{Hub, Revision};
use kvwatch_log::{ChangeLog, CommitError, OpenError, Options};

use crate::batch::{Command, Committed};
use crate::database::Rocks;

/// A watched RocksDB. Use either `write`, or `apply` and `install`.
pub struct Store(pub ChangeLog<Rocks>);

impl Store {
    /// A Raft node sets `Options::replicated`, and applies its entries from `hub.revision() + 1` on. At revision 0,
    /// it applies all of them.
    pub fn open(path: &Path, options: Options) -> Result<(Self, Hub), OpenError<rocksdb::Error>> {
        let rocks = Rocks::open(path).map_err(OpenError::Database)?;
        let (log, hub) = ChangeLog::open(rocks, options)?;
        Ok((Self(log), hub))
    }

    /// Commits durably, from any thread. Concurrent writers share a sync.
    pub fn write(&self, commands: &[Command]) -> Committed<Revision> {
        let log = &self.0;
        let revision =
            log.commit_deferred(log.begin(), |it| log.database().commit(it, commands))?;
        log.sync()?;
        Ok(revision)
    }

    /// Applies a chunk of Raft entries. Before you purge the Raft log up to an index, wait until the hub has reached
    /// that index, and then call `ChangeLog::sync`.
    pub fn apply(&self, chunk: &[(Revision, Vec<Command>)]) -> Committed<Revision> {
        let log = &self.0;
        log.commit_deferred(log.begin(), |it| log.database().apply(it, chunk))
    }

    /// Installs a Raft snapshot durably, because the Raft log lacks its entries.
    pub fn install(
        &self,
        index: Revision,
        rows: &[(impl AsRef<[u8]>, impl AsRef<[u8]>)],
    ) -> Committed<()> {
        let (log, rows) = (&self.0, rows.iter().map(|(key, value)| (key, value)));
        let last = log.commit_deferred(log.begin(), |it| log.database().install(it, index, rows))?;
        if last > index {
            // Nothing was installed. To go back to an older state, restore the whole database.
            return Err(CommitError::Revision { given: index, last });
        }
        log.sync()
    }
}
