//! A new store from a snapshot of etcd.
//!
//! A store that is new needs no journal.

use std::collections::HashMap;
use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use kvwatch::Revision;
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_etcd::{KeyRange, MAX_TTL, MIN_TTL, StoreError, clock_revision, record};
use redb::backends::FileBackend;
use redb::{ReadableTable, WriteTransaction};

use super::contents::{Change, Contents};
use super::input::{Input, unreadable};
use super::site::Site;
use crate::error::{AnyError, catch};
use crate::progress::Progress;
use crate::store::data_file::DataFile;
use crate::store::recovery::create_tables;
use crate::store::tables::counts::{self, COUNTS};
use crate::store::tables::scan::scan_alive;
use crate::store::tables::versions::Versions;
use crate::store::tables::{
    ATTACHED, CLEANED, COMPACTED, FIRST, LEASES, LOG, REVISION, STATE, SYSTEM, VERSIONS, failed,
    insert_version,
};

const BEHIND_SNAPSHOT: &str = "the snapshot's revision is ahead of the clock. Either the clock is wrong, or an earlier \
    restore has raised the revision, for which the changelog gives a value of N. Set the clock";

/// The unit of a restored revision, which then has 14 digits until 2071. Lua's JSON library, which APISIX uses, rounds
/// longer numbers.
const MICROS_PER_REVISION: u64 = 32;

/// How to restore a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    /// Whether to go on without a look at the hash.
    pub(crate) skip_hash_check: bool,
    /// The number of revisions to skip after the snapshot's last one. `None` skips to the [clock](clock_revision).
    pub(crate) bump_revision: Option<u64>,
    /// Whether to keep the snapshot's history. Otherwise, all earlier revisions become compacted.
    pub(crate) keeps_history: bool,
}

/// What was restored.
#[derive(Debug)]
pub(crate) struct Restored {
    pub(crate) revision: Revision,
    pub(crate) keys: u64,
    pub(crate) warnings: Vec<String>,
}

/// Makes a store in `folder` from `snapshot`. If it fails, there is no store.
pub(crate) fn restore(
    snapshot: &Path,
    folder: &Path,
    options: Options,
    progress: &Progress,
) -> Result<Restored, AnyError> {
    let of_snapshot = |error: AnyError| -> AnyError { unreadable(snapshot, &*error).into() };
    let of_folder = |error| format!("{} cannot be used: {error}", folder.display());
    let (site, file) = Site::claim(folder, snapshot).map_err(of_folder)?;
    let input = Input::open(snapshot, options.skip_hash_check, progress).map_err(of_snapshot)?;
    let (contents, warning) = input.contents().map_err(of_snapshot)?;
    let logins = contents.logins().map_err(of_snapshot)?.warning();
    progress.begin("reading the snapshot", Some(input.length));
    let last = contents.last_revision().map_err(of_snapshot)?;
    let clock = clock_revision().map(|micros| micros / MICROS_PER_REVISION);
    let revision = next_revision(last.max(FIRST), options.bump_revision, clock)?;
    progress.begin("restoring the keys", Some(input.length));
    let filled = fill(file, &contents, revision, options, progress);
    let keys = filled.map_err(|error| match error.downcast::<FromSnapshot>() {
        Ok(error) => of_snapshot(error.0),
        Err(error) => error,
    })?;
    site.finish().map_err(of_folder)?;
    let warnings = warning.into_iter().chain(logins.map(str::to_owned));
    Ok(Restored {
        revision,
        keys,
        warnings: warnings.collect(),
    })
}

/// An error of the snapshot, and not of the new store.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct FromSnapshot(AnyError);

/// Returns the revision at which the store continues after the snapshot's `last` one.
///
/// Clients may have seen later revisions, also from an earlier restore of the same backup. A fixed bump would reuse those,
/// but the clock is ahead of them.
fn next_revision(
    last: Revision,
    bump: Option<u64>,
    clock: io::Result<Revision>,
) -> Result<Revision, AnyError> {
    if let Some(bump) = bump {
        let bumped = last.checked_add(bump).filter(|bumped| *bumped < 1 << 62);
        return Ok(bumped.ok_or("--bump-revision is too large")?);
    }
    let problem = match clock {
        Ok(clock) if clock > last => return Ok(clock),
        Ok(_) => BEHIND_SNAPSHOT.to_owned(),
        Err(error) => error.to_string(),
    };
    let goal = "is well above every revision that clients have seen";
    Err(format!("{problem}, or pass --bump-revision N, so that {last} + N {goal}").into())
}

/// Fills a new data file, which continues at `revision`. Returns the number of keys.
fn fill(
    file: FileBackend,
    contents: &Contents<'_>,
    revision: Revision,
    options: Options,
    progress: &Progress,
) -> Result<u64, AnyError> {
    let database = DataFile::open(file, false)?;
    catch(|| create_tables(&database))?;
    let transaction = database.begin_durable()?;
    put_changes(&transaction, contents)?;
    put_leases(&transaction, contents)?;
    put_system(&transaction, contents)?;
    progress.begin("counting the keys", None);
    let keys = catch(|| attach(&transaction))?;
    let mut compacted = contents.compacted;
    if !options.keeps_history {
        compacted = revision;
    }
    let is_clean = contents.is_clean && options.keeps_history;
    let mut state = transaction.open_table(STATE).map_err(failed)?;
    for (name, value) in [
        (REVISION, revision),
        (COMPACTED, compacted),
        (CLEANED, if is_clean { compacted } else { 0 }),
    ] {
        state.insert(name, value).map_err(failed)?;
    }
    drop(state);
    progress.begin("writing the store", None);
    transaction.commit().map_err(failed)?;
    Ok(keys)
}

/// Writes all versions, and the log.
fn put_changes(transaction: &WriteTransaction, contents: &Contents<'_>) -> Result<(), AnyError> {
    let mut versions = transaction.open_table(VERSIONS).map_err(failed)?;
    let mut log = transaction.open_table(LOG).map_err(failed)?;
    let mut last = 0;
    // The keys of the last revision. etcd's watchers see the last change of each.
    let mut positions: HashMap<Bytes, u32> = HashMap::new();
    let changes = contents.changes(&mut |change| {
        let Change {
            revision,
            position,
            kv,
            is_delete,
        } = change;
        if revision > last {
            positions.clear();
            last = revision;
        }
        if kv.key.is_empty() {
            return Ok(());
        }
        let record = if is_delete {
            Bytes::new()
        } else {
            record::encode(&kv)
        };
        insert_version(&mut versions, &kv.key, revision, &record)?;
        log.insert((revision, position), &kv.key[..])
            .map_err(failed)?;
        if let Some(earlier) = positions.insert(kv.key, position) {
            log.remove((revision, earlier)).map_err(failed)?;
        }
        Ok(())
    });
    changes.map_err(of_snapshot)
}

/// Tells an error of the snapshot from one of the new store.
fn of_snapshot(error: AnyError) -> AnyError {
    match error.downcast::<StoreError>() {
        Ok(error) => error,
        Err(error) => Box::new(FromSnapshot(error)),
    }
}

fn put_leases(transaction: &WriteTransaction, contents: &Contents<'_>) -> Result<(), AnyError> {
    let mut leases = transaction.open_table(LEASES).map_err(failed)?;
    let put = contents.leases(&mut |lease| {
        let ttl = lease.ttl.clamp(MIN_TTL, MAX_TTL);
        leases.insert(lease.id, ttl).map_err(failed)?;
        if let Some(record) = lease.record() {
            put_record(transaction, &lease.record_name(), &record)?;
        }
        Ok(())
    });
    put.map_err(of_snapshot)
}

fn put_system(transaction: &WriteTransaction, contents: &Contents<'_>) -> Result<(), AnyError> {
    let put =
        contents.system_records(&mut |name, record| Ok(put_record(transaction, name, record)?));
    put.map_err(of_snapshot)
}

fn put_record(transaction: &WriteTransaction, name: &str, record: &[u8]) -> Result<(), StoreError> {
    let mut system = transaction.open_table(SYSTEM).map_err(failed)?;
    system.insert(name, record).map_err(failed)?;
    Ok(())
}

/// Counts the keys, and attaches them to their leases. Returns how many there are.
fn attach(transaction: &WriteTransaction) -> Result<u64, StoreError> {
    let versions = Versions::of(transaction.open_table(VERSIONS).map_err(failed)?);
    let leases = transaction.open_table(LEASES).map_err(failed)?;
    let mut attached = transaction.open_table(ATTACHED).map_err(failed)?;
    let mut counts = transaction.open_table(COUNTS).map_err(failed)?;
    counts.retain(|_, _| false).map_err(failed)?;
    counts::build(&mut counts, &versions)?;
    let mut keys = 0;
    let mut attach = |kv: &KeyValue| {
        // A key may name a lease that is gone.
        if kv.lease != 0 && leases.get(kv.lease).map_err(failed)?.is_some() {
            let row = (kv.lease, &kv.key[..]);
            attached.insert(row, ()).map_err(failed)?;
        }
        Ok(())
    };
    let mut attached_all = Ok(());
    scan_alive(&versions, &KeyRange::all(), Revision::MAX, &mut |kv| {
        keys += 1;
        attached_all = attach(&kv);
        match attached_all {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    })?;
    attached_all.map(|()| keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_clock_needs_a_bump() {
        let unset = || Err(io::Error::other("set the clock"));
        for clock in [unset(), Ok(6), Ok(7)] {
            let error = next_revision(7, None, clock).unwrap_err().to_string();
            assert!(
                error.contains("--bump-revision N, so that 7 + N"),
                "{error}"
            );
        }
        assert_eq!(next_revision(7, None, Ok(8)).unwrap(), 8);
        assert_eq!(next_revision(7, Some(5), unset()).unwrap(), 12);
    }
}
