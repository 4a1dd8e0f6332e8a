//! Starting a store: what the last run left in its two files becomes one state again.
//!
//! ```text
//!   redb, verified ─▶ its last commit ─▶ the journal's commits after it ─▶ are all there? ─▶ checkpoint
//! ```
//!
//! After a clean stop redb has every commit, and a missing journal loses nothing.
//!
//! No commit that the files held is overwritten before the checkpoint, so a start that is interrupted can
//! be repeated. On a full disk the checkpoint is left to the writer: until there is room, the store can
//! only be read.

mod files;
mod known_format;
pub(crate) mod memtables;

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb::{ReadableTableMetadata, StorageBackend};

pub(crate) use self::files::Writes;
use self::files::open_files;
use super::data_file::DataFile;
use super::disk::space::has_space;
use super::disk::{DATA, Disk, JOURNAL};
use super::format;
use super::journal::{Journal, Replayed};
use super::open_error::OpenError;
use super::options::StoreOptions;
use super::tables::counts::{self, COUNTS};
use super::tables::versions::Versions;
use super::tables::{
    ATTACHED, CLUSTER, COMMIT, COMPACTED, FIRST, FORMAT, IN_USE, LEASES, LOG, POSITIONS, REVISION,
    STATE, SYSTEM, VERSIONS, failed, number,
};
use super::writer::checkpoint::checkpoint;
use super::writer::queue::BATCH;
use super::writer::transaction;
use crate::error::{AnyError, catch};

/// How far numbers jump when lost writes are accepted: more commits, and more revisions, than a
/// journal can hold. So none of theirs is used again.
const JUMP: u64 = 1 << 24;

/// The most revisions of a commit: those of its operations, and of the leases that expired.
const COMMIT_REVISIONS: u64 = 2 * BATCH as u64;

/// The files of a store.
pub(crate) struct Recovered {
    pub(crate) database: DataFile,
    /// Full, unless a checkpoint has brought the data file up to date.
    pub(crate) journal: Journal,
    pub(crate) cluster_id: u64,
}

/// Opens the files of a store, or creates them.
///
/// # Errors
/// If a file cannot be used, is damaged, or answered writes are missing. `folder` is for messages.
pub(crate) fn recover(
    disk: &impl Disk,
    folder: &Path,
    options: &StoreOptions,
) -> Result<Recovered, OpenError> {
    if has_space(disk) {
        let recovered = read(disk, folder, options, Writes::Direct).and_then(|mut recovered| {
            checkpoint(&recovered.database, &mut recovered.journal)
                .map_err(|(file, error)| OpenError::of(&folder.join(file), error))?;
            Ok(recovered)
        });
        // The space may run out on the way, or have a limit that the system does not tell. redb then has to be
        // opened again.
        if !recovered.as_ref().is_err_and(OpenError::is_full) {
            return recovered;
        }
    }
    read(disk, folder, options, Writes::Staged)
}

/// Reads what the files hold. Loses nothing of it.
///
/// # Errors
/// As [`recover`].
pub(crate) fn read(
    disk: &impl Disk,
    folder: &Path,
    options: &StoreOptions,
    writes: Writes,
) -> Result<Recovered, OpenError> {
    let (database, journal_file) = open_files(disk, folder, options.verify, writes)?;
    let (data, journal) = (folder.join(DATA), folder.join(JOURNAL));
    let of_data = |error: StoreError| OpenError::of(&data, error);
    catch(|| memtables::merge(&database)).map_err(of_data)?;
    let found = catch(|| create_tables(&database)).map_err(of_data)?;
    if found.is_new {
        tracing::info!(folder = %folder.display(), "created a new store");
    }
    let replayed = replay(journal_file, &database, found);
    let (journal_file, replayed) = replayed.map_err(|error| OpenError::of(&journal, error))?;
    // After a clean stop a journal without marks has nothing that redb lacks.
    let lost = replayed.is_incomplete() && (found.in_use || replayed.written.is_some());
    if lost && !options.accept_loss {
        return Err(OpenError::WritesMissing {
            journal,
            position: replayed.end,
            written: replayed.written,
            last: replayed.last,
            revision: catch(|| last_revision(&database)).map_err(of_data)?,
        });
    }
    catch(|| go_on(&database, &replayed, lost)).map_err(of_data)?;
    Ok(Recovered {
        database,
        journal: journal_file,
        cluster_id: found.cluster_id,
    })
}

/// What the data file says of itself.
#[derive(Clone, Copy)]
pub(crate) struct Found {
    is_new: bool,
    cluster_id: u64,
    /// The last commit.
    commit: u64,
    /// The server that used the store did not close it.
    in_use: bool,
}

/// Creates missing tables, and sets the format. Any memtables must be merged first.
pub(crate) fn create_tables(database: &DataFile) -> Result<Found, StoreError> {
    let transaction = database.begin_write()?;
    let versions = Versions::of(transaction.open_table(VERSIONS).map_err(failed)?);
    let mut counts = transaction.open_table(COUNTS).map_err(failed)?;
    if counts.is_empty().map_err(failed)? {
        counts::build(&mut counts, &versions)?;
    }
    drop((versions, counts));
    transaction.open_table(LOG).map_err(failed)?;
    transaction.open_table(POSITIONS).map_err(failed)?;
    transaction.open_table(LEASES).map_err(failed)?;
    transaction.open_table(ATTACHED).map_err(failed)?;
    transaction.open_table(SYSTEM).map_err(failed)?;
    let mut state = transaction.open_table(STATE).map_err(failed)?;
    let is_new = number(&state, REVISION)? == 0;
    if is_new {
        state.insert(REVISION, FIRST).map_err(failed)?;
        // It only has to differ from other stores' ids.
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.map_err(StoreError::failed)?.as_nanos() as u64;
        state.insert(CLUSTER, now | 1).map_err(failed)?;
    }
    if number(&state, FORMAT)? != format::WRITTEN {
        state.insert(FORMAT, format::WRITTEN).map_err(failed)?;
    }
    let found = Found {
        is_new,
        cluster_id: number(&state, CLUSTER)?,
        commit: number(&state, COMMIT)?,
        in_use: number(&state, IN_USE)? == 1,
    };
    drop(state);
    transaction.commit().map_err(failed)?;
    Ok(found)
}

/// Runs the commits again that the journal has and the data file has not.
fn replay(
    file: impl StorageBackend,
    database: &DataFile,
    found: Found,
) -> Result<(Journal, Replayed), AnyError> {
    Journal::open(file, found.cluster_id, found.commit, |commit, rows| {
        catch(|| transaction::replay(database.begin_write()?, commit, rows))?;
        Ok(())
    })
}

fn last_revision(database: &DataFile) -> Result<Revision, StoreError> {
    let transaction = database.begin_read()?;
    number(&transaction.open_table(STATE).map_err(failed)?, REVISION)
}

/// Sets the numbers after which the store goes on, so that none is used again. Logs what was found.
fn go_on(database: &DataFile, replayed: &Replayed, lost: bool) -> Result<(), StoreError> {
    let Replayed { last, end, .. } = *replayed;
    tracing::info!(
        commit = last,
        position = end,
        "the journal ends with this commit"
    );
    let transaction = database.begin_write()?;
    let mut state = transaction.open_table(STATE).map_err(failed)?;
    if lost {
        let written = replayed.written;
        tracing::warn!(
            last,
            ?written,
            "answered writes are missing, which was accepted"
        );
        let missing = written.unwrap_or(last).saturating_sub(last);
        let commit = last + missing + JUMP;
        state.insert(COMMIT, commit).map_err(failed)?;
        // Clients may have seen revisions that are gone. All of them are compacted, so that watches
        // which resume there are told.
        let revision = number(&state, REVISION)? + missing * COMMIT_REVISIONS + JUMP;
        state.insert(REVISION, revision).map_err(failed)?;
        state.insert(COMPACTED, revision).map_err(failed)?;
    } else if replayed.last_is_torn() {
        tracing::warn!(
            commit = last + 1,
            "the last write is not whole and was left out: the server stopped before it was answered, \
             or the journal was damaged there"
        );
        state.insert(COMMIT, last + 1).map_err(failed)?;
    }
    drop(state);
    transaction.commit().map_err(failed)
}
