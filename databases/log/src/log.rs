//! The change log: commits in order, each published once it is on disk.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kvwatch::{Builder, Dispatcher, Hub, Revision, WaitError};

use crate::commits::Core;
use crate::database::LogDatabase;
use crate::entry::{Appended, Entry};
use crate::epochs::{self, Engine, Launch, Started};
use crate::error::{CommitError, OpenError, ReadError};
use crate::options::Options;
use crate::positions::LogPositions;
use crate::publishing::Publishing;
use crate::replay::{self, Source};
use crate::source::{Handle, Slot};
use crate::transaction::{Keeps, Transaction};
use crate::unsynced::Unsynced;
use crate::worker;

/// For the dispatcher, which needs microseconds for each event.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The owner of the threads that dispatch and trim.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Threads {
    Own,
    Callers,
}

/// The change log of a database, and the engine that delivers it.
///
/// It is the base of crates such as `kvwatch-redb`. The crate collects the changes of a transaction in a
/// [`Transaction`], and commits both through [`commit`](Self::commit). The log assigns the revision or takes the
/// [caller's](Entry::at), keeps the
/// order, publishes, serves watchers that start in the past, and removes old transactions.
///
/// Dropping it delivers everything that was published, and ends the engine. The database stays open for
/// watchers that still read from it, until the last of them and the last [`Hub`] are dropped.
/// [`into_database`](Self::into_database) ends them at once.
#[must_use = "dropping it ends the engine"]
pub struct ChangeLog<D: LogDatabase> {
    core: Arc<Core<D>>,
    keeps: Keeps,
    threads: Threads,
    /// Removes old transactions, and looks for those of other processes.
    worker: Option<JoinHandle<()>>,
}

impl<D: LogDatabase> ChangeLog<D> {
    /// Opens the log in a database, or begins one, and starts its engine. One thread dispatches, and another enforces
    /// the retention. [`build`](Self::build) needs neither.
    ///
    /// # Errors
    /// If the database cannot be read or written, or what it contains was not written by this crate.
    pub fn open(database: D, options: Options) -> Result<(Self, Hub), OpenError<D::Error>> {
        let spawn = |engine: Builder| engine.spawn().map(|(publisher, hub)| (publisher, hub, ()));
        let (log, hub, ()) = Self::start(database, options, spawn, Threads::Own)?;
        Ok((log, hub))
    }

    /// Like [`open`](Self::open), but without threads: for a store with many logs, or a test with a paused clock. Run
    /// the [`Dispatcher`] as a task, as after [`Builder::build`].
    ///
    /// Commits enforce the [retention](Options::retention): [`Entry::append`] also removes old records. The log can
    /// exceed its limits by one more commit, and expired records stay until the next commit or
    /// [`remove_old`](Self::remove_old). A [shared](Options::shared) log still starts one thread, which polls and trims.
    ///
    /// Dropping the log does not wait for the dispatcher, which delivers the remaining events and returns. Keep
    /// [`inline_dispatch`](Builder::inline_dispatch) on if tasks commit: otherwise a full ingress or a
    /// [`shutdown`](Self::shutdown) needs the dispatcher's task, which the committing task may hold back.
    ///
    /// ```
    /// # use kvwatch_log::{ChangeLog, LogDatabase, OpenError, Options};
    /// # fn start<D: LogDatabase>(database: D, group_id: u64) -> Result<(), OpenError<D::Error>> {
    /// let (log, hub, dispatcher) = ChangeLog::build(database, Options::new().replicated(group_id))?;
    /// tokio::spawn(dispatcher.run_async());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn build(
        database: D,
        options: Options,
    ) -> Result<(Self, Hub, Dispatcher), OpenError<D::Error>> {
        Self::start(database, options, Builder::build, Threads::Callers)
    }

    fn start<T>(
        database: D,
        options: Options,
        launch: Launch<T>,
        threads: Threads,
    ) -> Result<(Self, Hub, T), OpenError<D::Error>> {
        let slot = Slot::new(database);
        let Options { keeps, shared, .. } = options;
        let source = Source::new(Arc::clone(&slot), keeps.values);
        let builder = options.engine.replay(source);
        let engine = Engine { builder, launch };
        let Started {
            publisher,
            hub,
            dispatcher,
            last,
        } = match options.replicated {
            Some(epoch) => epochs::start_in(&slot, engine, epoch)?,
            None => epochs::start(&slot, engine, shared.is_some(), options.restored)?,
        };
        if shared.is_some() {
            slot.shared_epoch.get_or_init(|| hub.epoch());
        }
        let unsynced = Unsynced::new(options.replicated.is_some());
        let publishing = Publishing::new(publisher, epochs::of(&hub), last, unsynced, keeps.values);
        // Polling needs a timer.
        let has_worker = threads == Threads::Own || shared.is_some();
        let core = Arc::new(Core::new(
            slot,
            publishing,
            options.retention,
            keeps,
            options.replicated.is_some(),
            has_worker,
        ));
        let worker = if has_worker {
            worker::start(&core, shared).map_err(OpenError::Thread)?
        } else {
            None
        };
        let log = Self {
            core,
            keeps,
            threads,
            worker,
        };
        Ok((log, hub, dispatcher))
    }

    /// The database.
    #[must_use]
    pub fn database(&self) -> impl Deref<Target = D> + '_ {
        let database = self.core.slot.get();
        database.expect("only `into_database` takes it, and that consumes the log")
    }

    /// The database, for readers that may outlive this log.
    #[must_use]
    pub fn handle(&self) -> Handle<D> {
        Handle(Arc::clone(&self.core.slot))
    }

    /// A transaction that records what the [`Options`] ask for.
    #[must_use]
    pub fn begin(&self) -> Transaction {
        Transaction::with(self.keeps)
    }

    /// Whether events have values: see [`Options::values`].
    #[must_use]
    pub fn keeps_values(&self) -> bool {
        self.keeps.values
    }

    /// Whether an event after this revision may have an empty value in place of the real one. Check this before you
    /// decode the values of past events.
    ///
    /// In a log that keeps values, it concerns only records of format 1, which do not say whether their empty values
    /// are real. Later formats give a lag for a missing value.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn may_lack_values_after(&self, revision: Revision) -> Result<bool, ReadError<D::Error>> {
        if !self.keeps.values {
            return Ok(true);
        }
        let read = self
            .core
            .slot
            .read(|log| replay::may_lack_values_after(log, revision));
        read.unwrap_or(Ok(false))
    }

    /// Commits a transaction of the database together with its record, and publishes it. Returns its revision,
    /// or the last one if it has no changes.
    ///
    /// `commit` appends the [`Entry`] to the rows of the log, commits, and returns what `append` returned. The
    /// database must then be on disk, and readable at this revision. No two commits run at the same time. If
    /// the database lets several write transactions be open at once, all changes must be made, or checked for
    /// conflicts, within `commit`, and [recorded](Entry::record) there.
    ///
    /// Each commit syncs while the others wait, and the log cannot tell a failed sync from an aborted transaction.
    /// With concurrent writers, use [`commit_deferred`](Self::commit_deferred) and [`sync`](Self::sync).
    ///
    /// Also publishes what was committed and not published before, for example because a thread panicked in
    /// between.
    ///
    /// # Errors
    /// As `commit`; [`Record`](CommitError::Record) if the last record cannot be read;
    /// [`Unpublished`](CommitError::Unpublished) if the engine has ended;
    /// [`SyncFailed`](CommitError::SyncFailed), without calling `commit`, after a failed [`sync`](Self::sync).
    pub fn commit(
        &self,
        transaction: Transaction,
        commit: impl FnOnce(Entry<'_>) -> Result<Appended, CommitError<D::Error>>,
    ) -> Result<Revision, CommitError<D::Error>> {
        self.core.commit(transaction, true, commit)
    }

    /// [`commit`](Self::commit) for a transaction that need not be on disk when `commit` returns. Watchers get
    /// it after the next [`sync`](Self::sync), durable commit, acknowledgement or shutdown. A
    /// [replicated](Options::replicated) log delivers it at once. Do not defer commits in a
    /// [shared](Options::shared) database, because other processes publish each commit that they see.
    ///
    /// # Errors
    /// As [`commit`](Self::commit).
    pub fn commit_deferred(
        &self,
        transaction: Transaction,
        commit: impl FnOnce(Entry<'_>) -> Result<Appended, CommitError<D::Error>>,
    ) -> Result<Revision, CommitError<D::Error>> {
        self.core.commit(transaction, false, commit)
    }

    /// Puts all earlier commits on disk, and then publishes the [deferred](Self::commit_deferred) ones.
    ///
    /// Threads that call this at the same time share one [`LogDatabase::sync`], and other threads keep committing
    /// meanwhile. For group commit, each writer calls `commit_deferred` and then `sync`. A reader of the database
    /// may see a commit before its sync, but no watcher does.
    ///
    /// Right after a shared sync, the next one waits up to 2 ms for the same writers. A single writer never waits.
    ///
    /// Do not call this within a commit, or while the same thread has a write transaction open.
    ///
    /// # Errors
    /// [`SyncFailed`](CommitError::SyncFailed) if this sync or an earlier one has failed, or if an acknowledgement or
    /// a trim has failed while commits were not on disk. The outcome of the
    /// deferred commits is unknown until you open the database again. After
    /// [`Unpublished`](CommitError::Unpublished), they are on disk. Also fails if the log cannot be read.
    pub fn sync(&self) -> Result<(), CommitError<D::Error>> {
        self.core.sync()
    }

    /// Publishes what is in the log and was not published: commits of other processes. Returns the revision
    /// that was published last. The log does this by itself if the database is [shared](Options::shared).
    /// For deferred commits, call [`sync`](Self::sync).
    ///
    /// # Errors
    /// If the log cannot be read, or the engine has ended.
    pub fn publish_committed(&self) -> Result<Revision, CommitError<D::Error>> {
        self.core.publish_committed()
    }

    /// Removes what exceeds the [retention](Options::retention). The log does this by itself, some time after
    /// the commit that exceeds it.
    ///
    /// Do not call this while the same thread has a write transaction open.
    ///
    /// # Errors
    /// If the log cannot be read or written.
    pub fn remove_old(&self) -> Result<(), CommitError<D::Error>> {
        while self.core.remove_step()?.is_unfinished {}
        Ok(())
    }

    /// The positions of subscriptions, in this database.
    #[must_use]
    pub fn positions(&self) -> LogPositions<D> {
        LogPositions::new(&self.core)
    }

    /// Delivers everything that was published, and then ends every watcher. The database stays open. What is
    /// committed later is delivered after the next start: see [`Unpublished`](CommitError::Unpublished).
    ///
    /// # Errors
    /// [`Timeout`](WaitError::Timeout): the shutdown goes on in the background.
    pub fn shutdown(&self, timeout: Duration) -> Result<(), WaitError> {
        if let Err(error) = self.core.publish_deferred() {
            tracing::warn!(%error, "the last commits are delivered after the next start");
        }
        self.core.shutdown(timeout)
    }

    /// Ends the engine, waits for reads of the log that are under way, and returns the database. Watchers still
    /// get what is in their queues and in the engine's history. For the rest they get a lag, which moves their
    /// bookmarks. Once the database is watched again, resume from the bookmark before that lag.
    #[must_use = "dropping it closes the database"]
    pub fn into_database(mut self) -> D {
        self.end();
        let database = self.core.slot.close();
        database.expect("only this takes it, and it consumes the log")
    }

    fn end(&mut self) {
        self.core.limits.stop();
        if let Some(worker) = self.worker.take() {
            // If it has panicked, the panic was reported.
            drop(worker.join());
        }
        // A panic is the engine's reason to end: it learns of it when the publisher is dropped.
        if !thread::panicking() {
            self.core.close_rolled_back_epoch();
            let timeout = match self.threads {
                Threads::Own => CLOSE_TIMEOUT,
                // The dispatcher's task may need this thread.
                Threads::Callers => Duration::ZERO,
            };
            // After the timeout, the engine ends in the background.
            _ = self.shutdown(timeout);
        }
    }
}

impl<D: LogDatabase> Drop for ChangeLog<D> {
    fn drop(&mut self) {
        self.end();
    }
}

impl<D: LogDatabase> fmt::Debug for ChangeLog<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChangeLog").finish_non_exhaustive()
    }
}
