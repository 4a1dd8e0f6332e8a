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
pub(crate) mod faults;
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
#[cfg(test)]
mod tests;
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
            .last_commit(revision)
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

    /// Waits until the hub has a revision that was read from the data file.
    async fn wait_until_published(&self, revision: Revision) {
        if self.hub.revision() < revision {
            // The writer is about to publish it. A client must not see the revisions go back, nor get
            // from a new watch what it has read. If the engine has ended, the answer is good as well.
            let _ended = self.hub.wait_for_async(revision).await;
        }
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
        self.wait_until_published(revision).await;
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
        let stream = export::stream(self.database(), self.snapshots.clone(), self.folder.clone());
        let (file, revision) = stream.await?;
        self.wait_until_published(revision).await;
        Ok(file.with_revision(revision))
    }

    async fn hash_keys(&self, revision: Option<Revision>) -> Result<KeysHash, StoreError> {
        let database = self.database.get();
        let (hash, current) = run_blocking(move || hash_keys(&database, revision)).await?;
        self.wait_until_published(current).await;
        Ok(hash)
    }

    async fn hash_all(&self) -> Result<u32, StoreError> {
        Ok(self.hash_all_with_revision().await?.0)
    }

    async fn hash_all_with_revision(&self) -> Result<(u32, Option<Revision>), StoreError> {
        let database = self.database.get();
        let (hash, revision) = run_blocking(move || hash_all(&database)).await?;
        self.wait_until_published(revision).await;
        Ok((hash, Some(revision)))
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
