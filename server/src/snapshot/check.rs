//! What is in a snapshot or a store, and whether it is whole.

use std::collections::HashSet;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use kvwatch::Revision;
use kvwatch_etcd::{KeyRange, ReadTransaction, StoreError, SystemRecords};

use super::input::{Input, unreadable};
use crate::error::{AnyError, catch};
use crate::progress::Progress;
use crate::store::data_file::DataFile;
use crate::store::disk::DATA;
use crate::store::scrub::{open_untouched, scrub_records};
use crate::store::{OpenError, ReadView};

/// What is in a snapshot or a store.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Checked {
    revision: Revision,
    compacted: Revision,
    keys: u64,
    versions: u64,
    leases: u64,
    users: u64,
    /// `None` for a store, whose pages have checksums.
    has_hash: Option<bool>,
    pub(crate) warnings: Vec<String>,
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            revision,
            compacted,
            keys,
            versions,
            leases,
            users,
            has_hash,
            warnings: _,
        } = self;
        writeln!(f, "revision {revision}, compacted up to {compacted}")?;
        writeln!(
            f,
            "{keys} keys, {versions} versions, {leases} leases, {users} users"
        )?;
        f.write_str(match has_hash {
            None => "every page and record is whole",
            Some(true) => "every page is whole, and the hash is right",
            Some(false) => "every page is whole. There is no hash, so values may be damaged",
        })
    }
}

/// Reads all of a snapshot, or of a store that no server uses. Writes nothing.
///
/// # Errors
/// If it is damaged.
pub(crate) fn check(path: &Path, progress: &Progress) -> Result<Checked, AnyError> {
    if path.is_dir() {
        return check_store(path, progress);
    }
    check_snapshot(path, progress).map_err(|error| unreadable(path, &*error).into())
}

fn check_store(folder: &Path, progress: &Progress) -> Result<Checked, AnyError> {
    let database = open_untouched(folder, progress)?;
    let of_store = |error| OpenError::of(&folder.join(DATA), error);
    let scrubbed = catch(|| scrub_records(&database, progress)).map_err(of_store)?;
    if scrubbed.damaged > 0 {
        return Err(format!("{} is damaged:\n{scrubbed}", folder.display()).into());
    }
    let counted = catch(|| count_store(&database)).map_err(of_store)?;
    Ok(Checked {
        versions: scrubbed.versions,
        ..counted
    })
}

fn count_store(database: &DataFile) -> Result<Checked, StoreError> {
    let snapshot = ReadView::of(database)?;
    let mut users = 0;
    snapshot.system_records(SystemRecords::USERS, &mut |_, _| {
        users += 1;
        std::ops::ControlFlow::Continue(())
    })?;
    Ok(Checked {
        revision: snapshot.revision(),
        compacted: snapshot.compacted(),
        keys: snapshot.count(&KeyRange::all(), snapshot.revision())?,
        leases: snapshot.all_leases()?.len() as u64,
        users,
        ..Checked::default()
    })
}

fn check_snapshot(path: &Path, progress: &Progress) -> Result<Checked, AnyError> {
    let input = Input::open(path, false, progress)?;
    let (contents, warning) = input.contents()?;
    let logins = contents.logins()?.warning().map(str::to_owned);
    progress.begin("reading the snapshot", Some(input.length));
    let mut checked = Checked {
        compacted: contents.compacted,
        revision: contents.compacted.max(1),
        has_hash: Some(input.has_hash),
        warnings: warning.into_iter().chain(logins).collect(),
        ..Checked::default()
    };
    // Hashes take less memory than keys.
    let (hasher, mut keys) = (RandomState::new(), HashSet::new());
    contents.changes(&mut |change| {
        checked.revision = checked.revision.max(change.revision);
        if change.kv.key.is_empty() {
            return Ok(());
        }
        checked.versions += 1;
        let key = hasher.hash_one(&change.kv.key);
        if change.is_delete {
            keys.remove(&key);
        } else {
            keys.insert(key);
        }
        Ok(())
    })?;
    checked.keys = keys.len() as u64;
    contents.leases(&mut |_| {
        checked.leases += 1;
        Ok(())
    })?;
    contents.system_records(&mut |name, _| {
        checked.users += u64::from(name.starts_with(SystemRecords::USERS));
        Ok(())
    })?;
    Ok(checked)
}
