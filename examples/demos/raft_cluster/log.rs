//! A Raft log in memory. It outlives the node that writes it, as a disk does.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::mem;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    AnyError, Entry, LogId, LogState, OptionalSend, RaftLogReader, StorageError, StorageIOError,
    Vote,
};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::state_machine::{SnapshotFile, TypeConfig};

/// How long a purge waits for its snapshot, and how often it checks.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The log of one node. Clones share it.
#[derive(Clone, Debug)]
pub struct Log {
    stored: Arc<Mutex<Stored>>,
    file: SnapshotFile,
}

#[derive(Debug, Default)]
struct Stored {
    entries: BTreeMap<u64, Entry<TypeConfig>>,
    archive: Vec<Entry<TypeConfig>>,
    purged: Option<LogId<u64>>,
    committed: Option<LogId<u64>>,
    vote: Option<Vote<u64>>,
}

impl Log {
    /// An empty log, for the node that saves its snapshots in `file`.
    #[must_use]
    pub fn new(file: SnapshotFile) -> Self {
        let stored = Arc::default();
        Self { stored, file }
    }

    /// The entries that were purged, as a store archives them for its backups, and then the others.
    #[must_use]
    pub fn archive(&self) -> Vec<Entry<TypeConfig>> {
        let stored = self.stored.lock();
        let entries = stored.archive.iter().chain(stored.entries.values());
        entries.cloned().collect()
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry<TypeConfig>>, StorageError<u64>> {
        let stored = self.stored.lock();
        let entries = stored.entries.range(range);
        Ok(entries.map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, StorageError<u64>> {
        let stored = self.stored.lock();
        let last = stored.entries.last_key_value();
        Ok(LogState {
            last_purged_log_id: stored.purged,
            last_log_id: last.map(|(_, entry)| entry.log_id).or(stored.purged),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError<u64>> {
        self.stored.lock().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError<u64>> {
        Ok(self.stored.lock().vote)
    }

    async fn save_committed(
        &mut self,
        committed: Option<LogId<u64>>,
    ) -> Result<(), StorageError<u64>> {
        self.stored.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<u64>>, StorageError<u64>> {
        Ok(self.stored.lock().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        flushed: LogFlushed<TypeConfig>,
    ) -> Result<(), StorageError<u64>>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + OptionalSend,
    {
        let entries = entries.into_iter().map(|entry| (entry.log_id.index, entry));
        self.stored.lock().entries.extend(entries);
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> Result<(), StorageError<u64>> {
        self.stored.lock().entries.split_off(&from.index);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId<u64>) -> Result<(), StorageError<u64>> {
        // openraft purges while another task still installs the snapshot. A node that is killed in between would have
        // neither the entries nor the snapshot, and could not start again.
        let began = Instant::now();
        while self.file.last_applied() < Some(upto) {
            if began.elapsed() > INSTALL_TIMEOUT {
                let error = AnyError::error(format!("no saved snapshot contains entry {upto}"));
                return Err(StorageIOError::write_logs(error).into());
            }
            sleep(CHECK_INTERVAL).await;
        }
        let mut stored = self.stored.lock();
        let kept = stored.entries.split_off(&(upto.index + 1));
        let purged = mem::replace(&mut stored.entries, kept);
        stored.archive.extend(purged.into_values());
        stored.purged = Some(upto);
        Ok(())
    }
}
