//! The store: its files, its writer, and the watch engine that it publishes to. It knows no flag and no socket.
//!
//! ```text
//!   recovery     opens the files, and makes them one state again
//!   writer       commits operations, and publishes them
//!   view         reads one state
//!   replay       reads past events for watchers
//!   export       snapshots and hashes
//!   defragment   replaces the data file with a smaller copy
//!   scrub        verifies a store that no server uses
//!     current      the database that readers use
//!     data_file    redb, and what it has collected since the last checkpoint
//!     tables       the rows of the data file
//!     used         the bytes in use
//!     journal      the commits since the last checkpoint
//!       disk         the directory, and its free space
//! ```

mod current;
pub(crate) mod data_file;
mod defragment;
pub(crate) mod disk;
pub(crate) mod export;
#[cfg(test)]
mod faults;
pub(crate) mod format;
mod journal;
mod open_error;
mod options;
#[cfg(test)]
mod quota_tests;
pub(crate) mod recovery;
mod replay;
pub(crate) mod scrub;
pub(crate) mod tables;
mod used;
mod view;
pub(crate) mod writer;

use std::fmt;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvwatch::{Builder, EventRef, Hub, Revision};
use kvwatch_etcd::ReadTransaction as _;
use kvwatch_etcd::wire::mvccpb::Event;
use kvwatch_etcd::{
    Answer, KeysHash, Leases, Operation, Query, Size, SnapshotFile, StoreError, SystemRecords,
    record,
};
use tokio::sync::watch;

use self::current::CurrentDatabase;
use self::data_file::DataFile;
use self::disk::space::disk_usage;
use self::disk::{DATA, Disk, Folder, require_finished_restore};
use self::export::Turns;
use self::export::hash::{hash_all, hash_keys};
pub use self::open_error::OpenError;
pub use self::options::StoreOptions;
use self::recovery::{Recovered, recover};
use self::replay::ReplayLog;
use self::tables::is_final;
pub(crate) use self::view::ReadView;
use self::writer::Writer;
use self::writer::counters::{Durations, Writes};
use self::writer::queue::Queue;
use self::writer::state::{Condition, WriterState};
use crate::error::{catch, run_blocking};

/// The longest data file whose bytes in use are measured when it is opened. A longer one would delay the start,
/// and is measured when its size is first asked for.
const MEASURED_AT_START: u64 = 128 * 1024 * 1024;

/// A multi-version store on redb for etcd's clients, to be served with
/// [`Etcd`](kvwatch_etcd::Etcd).
///
/// An operation is answered once it is on disk. Operations that wait at the same time share a
/// commit. At most 256 MiB of operations wait; beyond that they are refused with
/// [`StoreError::Busy`]. Dropping the store [stops](Self::stop) it.
pub struct Store {
    database: Arc<CurrentDatabase>,
    folder: PathBuf,
    file: PathBuf,
    cluster_id: u64,
    hub: Hub,
    leases: Arc<Leases>,
    system: Arc<SystemRecords>,
    queue: Queue,
    state: Arc<WriterState>,
    snapshots: Arc<Turns>,
}

impl Store {
    /// Opens the store in `folder`, or creates it.
    ///
    /// Starts two threads: the engine's dispatcher and the one that commits.
    ///
    /// # Errors
    /// If the folder or a file in it cannot be used, is damaged, or is in use, or if a restore into the folder has
    /// not finished.
    pub fn open(folder: &Path, options: &StoreOptions) -> Result<Self, OpenError> {
        let disk = Folder::create(folder).map_err(|error| OpenError::of(folder, error))?;
        require_finished_restore(folder).map_err(|error| OpenError::of(folder, error))?;
        Self::open_on(disk, folder, options)
    }

    /// Opens the store whose files are on `disk`.
    pub(crate) fn open_on(
        disk: impl Disk,
        folder: &Path,
        options: &StoreOptions,
    ) -> Result<Self, OpenError> {
        let Recovered {
            database,
            journal,
            cluster_id,
        } = recover(&disk, folder, options)?;
        let file = folder.join(DATA);
        defragment::remove_copy(folder);
        let database = Arc::new(CurrentDatabase::new(Arc::new(database)));
        let leases = Arc::new(Leases::default());
        let system = Arc::new(SystemRecords::default());
        let state = Arc::new(WriterState::default());
        let read = catch(|| {
            if options.verify && disk.length(DATA) <= MEASURED_AT_START {
                state.used.measure(&database.get())?;
            }
            let snapshot = ReadView::of(&database.get())?;
            for (lease, ttl) in snapshot.all_leases()? {
                leases.grant(lease, ttl);
            }
            snapshot.system_records("", &mut |name, record| {
                if !leases.restore(name, &record) {
                    system.set(name, Some(record));
                }
                ControlFlow::Continue(())
            })?;
            state.set_compacted(snapshot.compacted());
            Ok(snapshot.revision())
        });
        let revision = read.map_err(|error| OpenError::of(&file, error))?;
        let log = ReplayLog {
            database: Arc::downgrade(&database),
        };
        let engine = Builder::new()
            .start_revision(revision)
            .history_events(options.history)
            .replay(log)
            .spawn();
        let (publisher, hub) = engine.map_err(|error| OpenError::of(folder, error))?;
        let writer = Writer::new(
            Box::new(disk),
            Arc::clone(&database),
            journal,
            publisher,
            Arc::clone(&leases),
            Arc::clone(&system),
            Arc::clone(&state),
        );
        let writer = writer.map_err(|error| OpenError::of(folder, error))?;
        let queue = Queue::start(writer, Arc::clone(&leases), Arc::clone(&state));
        Ok(Self {
            database,
            folder: folder.to_owned(),
            file,
            cluster_id,
            hub,
            leases,
            system,
            queue: queue.map_err(|error| OpenError::of(folder, error))?,
            state,
            snapshots: Arc::default(),
        })
    }

    pub(crate) fn conditions(&self) -> watch::Receiver<Condition> {
        self.state.conditions()
    }

    pub(crate) fn database(&self) -> Arc<DataFile> {
        self.database.get()
    }

    pub(crate) fn durations(&self) -> &Durations {
        &self.state.durations
    }

    pub(crate) fn writes(&self) -> &Writes {
        &self.state.writes
    }

    /// Defragments the store, whose files are on `disk`.
    pub(crate) async fn defragment_on(&self, disk: impl Disk) -> Result<(), StoreError> {
        // Until a compaction is finished, the bytes in use include rows that the copy leaves out.
        let rows = if self.state.is_clean() {
            Some(kvwatch_etcd::Store::used(self).await?)
        } else {
            None
        };
        let (folder, writer) = (self.folder.clone(), Arc::clone(&self.queue.writer));
        let (database, used) = (Arc::clone(&self.database), Arc::clone(&self.state.used));
        let wake = self.queue.waker();
        run_blocking(move || {
            let defragmented = defragment::defragment(&disk, &folder, &writer, rows);
            // The copy has the rows that were compacted meanwhile.
            wake();
            defragmented?;
            used.measure(&database.get())
        })
        .await
    }

    /// The hub to register watchers at.
    #[must_use]
    pub fn hub(&self) -> Hub {
        self.hub.clone()
    }

    /// The id of the single-member cluster that this store is, chosen when the store was created.
    #[must_use]
    pub fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Stops the store: commits everything accepted so far, then ends the watches. Later
    /// operations are refused with [`StoreError::Closed`].
    ///
    /// Blocks until the data file is durable. An unfinished compaction resumes when the store is opened again.
    /// Stopping twice does nothing more.
    ///
    /// # Errors
    /// The reason why the store [failed](Self::failed), now or before. Every answered write is in its
    /// files all the same.
    pub fn stop(&self) -> Result<(), String> {
        // The queue drops the writer and so the publisher, which ends the watches.
        self.queue.stop();
        self.state.failure().map_or(Ok(()), Err)
    }

    /// Waits until the store can no longer be written, and returns the reason: its disk fails, or the
    /// watch engine. Later writes are refused with [`StoreError::Closed`]. Open the store again to go
    /// on; a program does best to end, and to be started anew.
    ///
    /// Cancel safety: nothing is lost if the future is dropped.
    pub async fn failed(&self) -> String {
        self.state.failed().await
    }
}

/// Runs a query on the newest state of the store. Returns its revision too.
fn run(
    database: &DataFile,
    state: &WriterState,
    query: Query,
) -> Result<(Answer, Revision), StoreError> {
    let answer = catch(|| {
        let snapshot = ReadView::of(database)?;
        Ok((query.run(&snapshot)?, snapshot.revision()))
    });
    if let Err(error) = &answer
        && is_final(error)
    {
        state.fail(error);
    }
    answer
}

impl kvwatch_etcd::Store for Store {
    async fn read(&self, query: Query) -> Result<Answer, StoreError> {
        let (answer, revision) = if query.is_small() {
            run(&self.database.get(), &self.state, query)?
        } else {
            // The query may read the whole store, so it runs outside the threads that serve clients.
            let (database, state) = (self.database.get(), Arc::clone(&self.state));
            run_blocking(move || run(&database, &state, query)).await?
        };
        if self.hub.revision() < revision {
            // The writer is about to publish it. A client must not see the revisions go back, nor get
            // from a new watch what it has read. If the engine has ended, the answer is good as well.
            let _ended = self.hub.wait_for_async(revision).await;
        }
        Ok(answer)
    }

    async fn write(&self, operation: Operation) -> Result<Answer, StoreError> {
        let waits_for_space = operation.is_physical_compaction();
        let answer = self.state.writes.count(self.queue.write(operation)).await;
        if waits_for_space && answer.is_ok() {
            self.state.cleaned().await?;
        }
        answer
    }

    fn event(&self, event: EventRef<'_>) -> Event {
        record::event(event)
    }

    fn encode_event(&self, event: EventRef<'_>, bytes: &mut Vec<u8>) {
        record::encode_event(event, bytes);
    }

    fn leases(&self) -> &Leases {
        &self.leases
    }

    fn system_records(&self) -> &SystemRecords {
        &self.system
    }

    /// Reports a large file as all used until it is measured, which the first call starts.
    fn size(&self) -> Size {
        let on_disk = disk_usage(&self.file);
        let used = self.state.used.pages().unwrap_or_else(|| {
            self.state.used.request(self.database.get());
            on_disk
        });
        // The newest pages are only in memory, and their rows in the journal.
        let allocated = on_disk.max(used);
        Size { allocated, used }
    }

    async fn snapshot(&self) -> Result<SnapshotFile, StoreError> {
        export::stream(self.database(), self.snapshots.clone(), self.folder.clone()).await
    }

    async fn hash_keys(&self, revision: Option<Revision>) -> Result<KeysHash, StoreError> {
        let database = self.database.get();
        run_blocking(move || hash_keys(&database, revision)).await
    }

    async fn hash_all(&self) -> Result<u32, StoreError> {
        let database = self.database.get();
        run_blocking(move || hash_all(&database)).await
    }

    async fn used(&self) -> Result<u64, StoreError> {
        Arc::clone(&self.state.used).rows(self.database.get()).await
    }

    async fn defragment(&self) -> Result<(), StoreError> {
        self.defragment_on(Folder::existing(&self.folder)).await
    }

    fn errors(&self) -> Vec<String> {
        self.state.errors()
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        drop(self.stop());
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("file", &self.file)
            .field("leases", &self.leases)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::stream::{FuturesUnordered, StreamExt};
    use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
    use kvwatch_etcd::wire::etcdserverpb::{CompactionRequest, RangeRequest};
    use kvwatch_etcd::{Etcd, Store as _};
    use redb5::ReadableTableMetadata;
    use tempfile::TempDir;

    use super::*;
    use crate::store::faults::{self, put_all};
    use crate::store::tables::VERSIONS;
    use crate::store::writer::queue::{BYTES, CALL_BYTES};

    fn put() -> Operation {
        faults::put("key", "value")
    }

    /// A store with one put, which counts as quick however long it took here.
    async fn quick_store() -> (TempDir, Store) {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path(), &StoreOptions::default()).unwrap();
        assert!(store.write(put()).await.is_ok());
        store.queue.writer.lock().as_mut().unwrap().last_was_quick = true;
        (folder, store)
    }

    #[tokio::test]
    async fn a_small_write_is_committed_by_its_caller_when_nothing_else_waits() {
        let (_folder, store) = quick_store().await;
        let mut write = Box::pin(store.write(put()));
        assert!(write.as_mut().now_or_never().is_none());
        assert_eq!(store.hub().revision(), 3);
        // While the writer is locked, another write does not block on it and is not lost.
        let slot = store.queue.writer.lock();
        let mut next = Box::pin(store.write(put()));
        assert!(next.as_mut().now_or_never().is_none());
        assert_eq!(store.hub().revision(), 3);
        drop(slot);
        assert!(write.await.is_ok());
        assert!(next.await.is_ok());
        assert_eq!(store.hub().revision(), 4);
        store.stop().unwrap();
        assert!(matches!(store.write(put()).await, Err(StoreError::Closed)));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_read_shows_no_revision_that_is_not_published() {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(folder.path(), &StoreOptions::default()).unwrap());
        let (hub, etcd) = (store.hub(), Etcd::builder(store.hub(), Arc::clone(&store)));
        let etcd = etcd.build();
        let writing = tokio::spawn(async move {
            for _ in 0..200 {
                assert!(store.write(put()).await.is_ok());
            }
        });
        while !writing.is_finished() {
            let range = RangeRequest {
                key: "key".into(),
                ..RangeRequest::default()
            };
            let answer = etcd.range(tonic::Request::new(range)).await.unwrap();
            let read = answer.into_inner().header.unwrap().revision;
            assert!(hub.revision() >= read.cast_unsigned());
        }
        writing.await.unwrap();
    }

    #[tokio::test]
    async fn fails_once_its_files_are_deleted() {
        for name in [DATA, disk::JOURNAL] {
            let (folder, store) = quick_store().await;
            std::fs::remove_file(folder.path().join(name)).unwrap();
            assert!(matches!(store.write(put()).await, Err(StoreError::Closed)));
            assert!(store.stop().unwrap_err().contains("was deleted"));
        }
    }

    #[tokio::test]
    async fn stopping_keeps_the_journal_of_a_replaced_file() {
        let (folder, store) = quick_store().await;
        let (data, copy) = (folder.path().join(DATA), folder.path().join("copy"));
        std::fs::copy(&data, &copy).unwrap();
        std::fs::rename(copy, data).unwrap();
        assert!(store.stop().unwrap_err().contains("replaced"));
        drop(store);
        let store = Store::open(folder.path(), &StoreOptions::default()).unwrap();
        assert!(faults::get(&store, "key", None).unwrap().is_some());
    }

    #[tokio::test]
    async fn writes_are_refused_when_too_many_bytes_wait() {
        let (_folder, store) = quick_store().await;
        // An open transaction blocks the commit thread, and a caller that tried to commit.
        let blocker = store.database().begin_write().unwrap();
        let revoke = || store.write(Operation::revoke(7));
        let most = BYTES / CALL_BYTES;
        let mut waiting = FuturesUnordered::new();
        let refused = (0..=most).find_map(|_| {
            let mut next = Box::pin(revoke());
            let answer = next.as_mut().now_or_never();
            if answer.is_none() {
                waiting.push(next);
            }
            answer
        });
        assert!(matches!(refused, Some(Err(StoreError::Busy))));
        assert!(waiting.len() > most / 2);
        blocker.abort().unwrap();
        while let Some(answer) = waiting.next().await {
            assert!(answer.is_ok());
        }
        assert!(revoke().await.is_ok());
    }

    #[tokio::test]
    async fn a_physical_compaction_is_answered_once_old_versions_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(folder.path(), &StoreOptions::default()).unwrap());
        let etcd = Etcd::builder(store.hub(), Arc::clone(&store)).build();
        for _ in 0..40 {
            etcd.txn(put_all(0..128, false)).await.unwrap();
        }
        let compaction = CompactionRequest {
            revision: 41,
            physical: true,
        };
        etcd.compact(tonic::Request::new(compaction)).await.unwrap();
        let transaction = store.database().begin_read().unwrap();
        let versions = transaction.open_table(VERSIONS).unwrap();
        assert_eq!(versions.len().unwrap(), 128);
    }
}
