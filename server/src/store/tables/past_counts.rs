//! The number of keys that a range had at an earlier revision, from the log of later changes.
//!
//! A client that lists in pages reads each one at the revision of the first, and each response counts the rest.

use kvwatch::Revision;
use kvwatch_etcd::{KeyRange, StoreError};
use redb5::ReadableTable;

use super::failed;
use super::versions::Versions;

/// A change of the range takes two lookups, which cost as much as scanning so many keys.
const CHANGE_COST: u64 = 4;

/// Returns the count at `revision`, given the count `now`. `None` if scanning the range is cheaper.
///
/// The log names each key once for a revision, and is complete after the compacted one.
pub(crate) fn count_by_log(
    log: &impl ReadableTable<(Revision, u32), &'static [u8]>,
    versions: &Versions,
    keys: &KeyRange,
    revision: Revision,
    now: u64,
) -> Result<Option<u64>, StoreError> {
    let later = || log.range((revision + 1, 0)..).map_err(failed);
    let mut cost = 0;
    let mut changes = 0;
    for row in later()? {
        let is_within = keys.contains(row.map_err(failed)?.1.value());
        changes += u64::from(is_within);
        cost += if is_within { CHANGE_COST } else { 1 };
        if cost > now {
            return Ok(None);
        }
    }
    if changes == 0 {
        return Ok(Some(now));
    }
    let exists = |key: &[u8], revision| {
        let version = versions.newest(key, revision)?;
        Ok::<_, StoreError>(i64::from(version.is_some_and(|version| version.is_put())))
    };
    let mut created = 0;
    for row in later()? {
        let (position, key) = row.map_err(failed)?;
        let (changed, _) = position.value();
        if keys.contains(key.value()) {
            created += exists(key.value(), changed)? - exists(key.value(), changed - 1)?;
        }
    }
    Ok(now.checked_add_signed(-created))
}
