//! The writer: operations that are made durable, committed and published together.
//!
//! ```text
//!   room? ─▶ upkeep ─▶ run the operations ─▶ journal, synced ─▶ commit ─▶ publish
//! ```
//!
//! | what fails | what becomes of the operations | the writer |
//! | --- | --- | --- |
//! | an operation, or it needs more room than the disk has | nothing was written | goes on |
//! | cleaning meets a damaged page, or has too little space | they are not affected | goes on, and retries later |
//! | the disk has no room | nothing was written | goes on, and succeeds once there is room |
//! | a file was deleted or replaced | nothing was written | is broken |
//! | the journal otherwise, or redb | unknown, until the next start reads the journal | is broken |
//! | the watch engine | they are durable, and answered as such | is broken |
//!
//! A broken writer writes nothing more. The server ends, and its next start recovers.

pub(crate) mod checkpoint;
mod clean;
pub(crate) mod counters;
pub(crate) mod queue;
pub(crate) mod state;
pub(crate) mod transaction;
mod upkeep;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvwatch::Publisher;
use kvwatch_etcd::{Answer, Leases, Operation, StoreError, SystemRecords};
use redb::ReadTransaction;

use self::checkpoint::close;
use self::state::WriterState;
use self::transaction::{Outcome, Transaction};
use self::upkeep::Upkeep;
use super::current::CurrentDatabase;
use super::data_file::DataFile;
use super::disk::held::HeldFiles;
use super::disk::space::{SpaceCheck, has_free, has_space_beside, needed_space};
use super::disk::{DATA, Disk, JOURNAL, is_full};
use super::journal::Journal;
use super::tables::{failed, is_final};
use crate::error::{AnyError, catch};

/// The most bytes of commits that wait for a copy of the database.
const RECORDED_BYTES: usize = 256 * 1024 * 1024;

/// How often the writer looks whether a full disk has room again.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// A commit of one operation in less than this counts as quick.
const QUICK: Duration = Duration::from_millis(1);

/// All that is needed to write. There is one of it, behind a lock.
pub(crate) struct Writer {
    disk: Box<dyn Disk>,
    files: Option<HeldFiles>,
    database: Arc<DataFile>,
    readers: Arc<CurrentDatabase>,
    journal: Journal,
    /// `None` while the writer is closed.
    publisher: Option<Publisher>,
    leases: Arc<Leases>,
    system: Arc<SystemRecords>,
    state: Arc<WriterState>,
    upkeep: Upkeep,
    /// The last commit was of one operation, and quick.
    pub(crate) last_was_quick: bool,
    /// Something may be in one of the files and not in the other: an error now breaks the writer.
    is_half_way: bool,
    is_broken: bool,
    /// The commits since a copy of the database was begun.
    recorded: Option<Recorded>,
}

/// Commits with their numbers and rows.
#[derive(Default)]
pub(crate) struct Recorded {
    pub(crate) commits: Vec<(u64, Vec<u8>)>,
    pub(crate) bytes: usize,
}

impl Writer {
    pub(crate) fn new(
        disk: Box<dyn Disk>,
        readers: Arc<CurrentDatabase>,
        journal: Journal,
        publisher: Publisher,
        leases: Arc<Leases>,
        system: Arc<SystemRecords>,
        state: Arc<WriterState>,
    ) -> io::Result<Self> {
        let writer = Self {
            files: disk.held_files()?,
            disk,
            database: readers.get(),
            readers,
            journal,
            publisher: Some(publisher),
            leases,
            system,
            upkeep: Upkeep::new(Arc::clone(&state)),
            state,
            last_was_quick: false,
            is_half_way: false,
            is_broken: false,
            recorded: None,
        };
        if writer.journal.is_full() {
            writer.set_full();
        }
        Ok(writer)
    }

    /// Tells the rest of the server that the disk is full.
    fn set_full(&self) {
        let needed = needed_space(&*self.disk);
        // The checkpoint takes as much, and so may the next write.
        let times = if self.journal.is_full() { 2 } else { 1 };
        self.state
            .set_full(times * needed + self.database.staged_bytes());
    }

    /// The free bytes that the next checkpoint may take.
    fn needed_space(&self) -> u64 {
        needed_space(&*self.disk) + self.database.staged_bytes()
    }

    /// Whether committing one more operation is likely to be quick.
    pub(crate) fn is_quick(&self) -> bool {
        self.last_was_quick && !self.idle_time().is_zero() && !self.is_full()
    }

    /// Takes the time for which the writer should stay unlocked, so that a copy catches up.
    pub(crate) fn take_pause(&mut self) -> Duration {
        self.upkeep.take_pause()
    }

    /// How long the writer has nothing to do without an operation. Then it needs an empty commit.
    pub(crate) fn idle_time(&self) -> Duration {
        if self.state.is_full() {
            LOOK_INTERVAL
        } else {
            self.upkeep
                .idle_time(&*self.disk, &self.database, &self.journal)
        }
    }

    /// Whether the last look at the disk has found no room.
    pub(crate) fn is_full(&self) -> bool {
        self.state.is_full()
    }

    /// Whether nothing may be written any more.
    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Runs the first of these operations in order, as many as one commit takes, but at least one.
    /// Makes them durable, and publishes them. Returns their answers.
    ///
    /// # Errors
    /// The reason why nothing was committed, or [`StoreError::Closed`] if the writer
    /// [is broken](Self::is_broken).
    pub(crate) fn commit(&mut self, operations: &[Operation]) -> Result<Vec<Answer>, StoreError> {
        if self.is_broken {
            return Err(StoreError::Closed);
        }
        if let Some(file) = self.files.as_ref().and_then(HeldFiles::lost) {
            self.fail_without(file);
            return Err(StoreError::Closed);
        }
        let single = operations.len() == 1;
        let start = Instant::now();
        let committed = catch(|| {
            self.prepare()?;
            self.try_commit(operations)
        });
        self.last_was_quick = single && start.elapsed() < QUICK;
        let error = match committed {
            Ok(answers) => return Ok(answers),
            Err(error) => error,
        };
        if self.is_half_way || is_final(&error) {
            self.fail(&error);
            return Err(StoreError::Closed);
        }
        Err(error)
    }

    /// Makes sure that the disk has room, and does the work that no operation asked for.
    fn prepare(&mut self) -> Result<(), StoreError> {
        let was_full = self.state.is_full();
        self.check_space(was_full)?;
        self.is_half_way = true;
        let has_checkpointed = self
            .upkeep
            .run(&*self.disk, &self.database, &mut self.journal)?;
        self.is_half_way = false;
        if has_checkpointed {
            self.check_space(was_full)?;
        }
        if was_full {
            self.state.set_working();
        }
        Ok(())
    }

    /// Requires room on the disk. `by_writing` finds limits that the system does not tell, such as a
    /// user's quota.
    fn check_space(&mut self, by_writing: bool) -> Result<(), StoreError> {
        let found = if !has_free(&*self.disk, self.needed_space()) {
            Err(StoreError::Full)
        } else if by_writing {
            let tried = self.journal.try_space(self.needed_space());
            self.check_journal(tried)
        } else {
            Ok(())
        };
        if let Err(StoreError::Full) = found {
            self.set_full();
        }
        found
    }

    fn try_commit(&mut self, operations: &[Operation]) -> Result<Vec<Answer>, StoreError> {
        let began = Instant::now();
        let transaction = self.database.begin_write()?;
        let space = SpaceCheck::new(&*self.disk);
        let mut tables = Transaction::new(&transaction)?.with_space_check(space);
        let answers = tables.run(operations)?;
        let mut outcome = tables.finish()?;
        if !outcome.rows.is_empty() {
            self.append(outcome.commit, &outcome.rows)?;
            self.is_half_way = true;
            let start = Instant::now();
            transaction.commit().map_err(failed)?;
            let commits = &self.state.durations.commits;
            commits.observe(start.elapsed().as_secs_f64());
        }
        self.is_half_way = false;
        self.state.used.change(outcome.added, 0);
        self.record(outcome.commit, std::mem::take(&mut outcome.rows));
        if let Some(revision) = outcome.compacted {
            self.state.set_compacted(revision);
            self.upkeep.note_compaction();
        }
        self.upkeep.charge(outcome.versions, began.elapsed());
        if let Err(error) = self.announce(outcome) {
            // The operations are durable and readable, whatever became of the watches.
            self.fail(&*error);
        }
        Ok(answers)
    }

    /// Makes a commit durable, unless the disk has too little room for it.
    fn append(&mut self, number: u64, rows: &[u8]) -> Result<(), StoreError> {
        // Once the journal has the commit, redb must not run out of room for it.
        if !has_space_beside(&*self.disk, self.journal.growth(rows)) {
            return Err(StoreError::Full);
        }
        let start = Instant::now();
        let appended = self.journal.append(number, rows);
        self.state
            .durations
            .syncs
            .observe(start.elapsed().as_secs_f64());
        let appended = self.check_journal(appended);
        if let Err(StoreError::Full) = appended {
            // A smaller commit may still have room.
            self.check_space(true)?;
        }
        appended
    }

    /// Takes the result of a write to the journal.
    fn check_journal(&mut self, written: io::Result<()>) -> Result<(), StoreError> {
        written.map_err(|error| {
            if is_full(&error) {
                return StoreError::Full;
            }
            // What was written before the error may be on disk.
            self.is_half_way = true;
            StoreError::failed(error)
        })
    }

    /// Publishes a commit. It is durable and readable by now, as watchers may expect.
    fn announce(&mut self, mut outcome: Outcome) -> Result<(), AnyError> {
        outcome.update_system(&self.system);
        outcome.update_leases(&self.leases);
        for (_, changes) in &outcome.transactions {
            self.state.writes.count_changes(changes);
        }
        let publisher = self.publisher.as_mut().ok_or(StoreError::Closed)?;
        if !outcome.transactions.is_empty() {
            publisher.publish_transactions(outcome.transactions)?;
        }
        if let Some(revision) = outcome.compacted {
            publisher.compact(revision)?;
        }
        Ok(())
    }

    fn fail(&mut self, reason: &dyn std::error::Error) {
        self.is_broken = true;
        let cause = reason.source().unwrap_or(reason);
        self.state.fail(&cause);
    }

    fn fail_without(&mut self, file: &str) {
        // The latest commits are durable only in the journal. A store that is closed needs none.
        let is_saved = file == JOURNAL && self.close_database().is_ok();
        let remedy = if is_saved {
            "no write is lost"
        } else {
            "restore a snapshot"
        };
        let reason = format!("{file} was deleted or replaced in the data directory: {remedy}");
        self.fail(&io::Error::other(reason));
    }

    /// Requires that this path still leads to the files of the store. It may name another store by now.
    pub(crate) fn require_files_in(&self, folder: &Path) -> Result<(), StoreError> {
        if self.files.as_ref().is_none_or(|files| files.are_in(folder)) {
            return Ok(());
        }
        Err(StoreError::failed(format!(
            "the files of the store are no longer in {}: restart the server with their new path",
            folder.display()
        )))
    }

    fn record(&mut self, number: u64, rows: Vec<u8>) {
        if let Some(recorded) = &mut self.recorded
            && !rows.is_empty()
        {
            recorded.bytes += rows.len();
            if recorded.bytes <= RECORDED_BYTES {
                recorded.commits.push((number, rows));
            } else {
                // There are too many for the copy to catch up. It is told so by `check_recording`.
                recorded.commits = Vec::new();
            }
        }
    }

    /// Begins a copy of the database: returns its state, and keeps every commit from now on.
    ///
    /// # Errors
    /// [`StoreError::Busy`] if there is another copy under way.
    pub(crate) fn begin_recording(&mut self) -> Result<ReadTransaction, StoreError> {
        if self.recorded.is_some() {
            return Err(StoreError::Busy);
        }
        let state = self.database.begin_long_read()?;
        self.recorded = Some(Recorded::default());
        self.upkeep.begin_copy();
        Ok(state)
    }

    /// Whether the copy can still catch up.
    ///
    /// # Errors
    /// [`StoreError::Busy`] if it cannot.
    pub(crate) fn check_recording(&self) -> Result<(), StoreError> {
        let recorded = self.recorded.as_ref().ok_or(StoreError::Closed)?;
        if recorded.bytes > RECORDED_BYTES {
            return Err(StoreError::Busy);
        }
        Ok(())
    }

    /// The commits since the last call.
    ///
    /// # Errors
    /// As [`check_recording`](Self::check_recording).
    pub(crate) fn take_recorded(&mut self) -> Result<Recorded, StoreError> {
        self.check_recording()?;
        Ok(self
            .recorded
            .replace(Recorded::default())
            .unwrap_or_default())
    }

    pub(crate) fn end_recording(&mut self) {
        self.recorded = None;
        self.upkeep = Upkeep::new(Arc::clone(&self.state));
    }

    /// Goes on with a copy that has every commit, and has taken the place of the data file. Returns the old
    /// database. The caller must wake the commit thread, which cleans the copy.
    ///
    /// # Errors
    /// If the place may not be durable. The writer is broken then.
    pub(crate) fn go_on_with(
        &mut self,
        copy: Arc<DataFile>,
        synced: Result<(), StoreError>,
    ) -> Result<[Arc<DataFile>; 2], StoreError> {
        self.end_recording();
        let followed = self
            .files
            .as_mut()
            .map_or(Ok(()), |files| files.follow(DATA));
        if let Err(error) = synced.and(followed.map_err(StoreError::failed)) {
            self.fail(&error);
            return Err(error);
        }
        let read = self.readers.replace(Arc::clone(&copy));
        Ok([read, std::mem::replace(&mut self.database, copy)])
    }

    /// Ends the watches, and then makes every commit durable in the data file, so that the store can be closed.
    pub(crate) fn close(mut self) {
        self.publisher = None;
        if self.is_broken {
            return;
        }
        if let Some(file) = self.files.as_ref().and_then(HeldFiles::lost) {
            self.fail_without(file);
        } else if let Err(error) = self.close_database() {
            self.fail(&error);
        }
    }

    fn close_database(&self) -> Result<(), StoreError> {
        if !has_free(&*self.disk, self.needed_space()) {
            return Err(StoreError::Full);
        }
        catch(|| close(&self.database))
    }
}
