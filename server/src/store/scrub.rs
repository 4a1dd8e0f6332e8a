//! Verifying a store that no server uses.

use std::fmt;
use std::path::Path;

use kvwatch::Revision;
use kvwatch_etcd::{KeyRange, StoreError};
use redb::{ReadableTable, ReadableTableMetadata};

use super::data_file::DataFile;
use super::disk::untouched::Untouched;
use super::disk::{DATA, require_finished_restore};
use super::open_error::OpenError;
use super::options::StoreOptions;
use super::recovery;
use super::tables::counts::{COUNTS, count_now};
use super::tables::scan::count_alive;
use super::tables::versions::Versions;
use super::tables::{COMPACTED, LOG, STATE, failed, number};
use crate::error::catch;
use crate::progress::Progress;

/// The most damages that are described, so that a ruined file does not fill the memory.
const DESCRIBED: usize = 100;

/// What [`scrub`] found in a store that can be opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Scrubbed {
    /// How many versions of keys there are.
    pub versions: u64,
    /// How many of them are damaged, or missing though the log names them. If none is, a wrong number
    /// of keys counts as one.
    pub damaged: u64,
    /// The first hundred of these.
    pub descriptions: Vec<String>,
}

impl Scrubbed {
    fn note(&mut self, damage: &StoreError) {
        self.damaged += 1;
        if self.descriptions.len() < DESCRIBED {
            let reason = std::error::Error::source(damage);
            let description = reason.map_or_else(|| damage.to_string(), ToString::to_string);
            self.descriptions.push(description);
        }
    }
}

impl fmt::Display for Scrubbed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for description in &self.descriptions {
            writeln!(f, "{description}")?;
        }
        write!(f, "{} versions, {} damaged", self.versions, self.damaged)
    }
}

/// Verifies the store in `folder`: the journal, every page of the data file, and every record. Writes
/// nothing.
///
/// # Errors
/// As [`Store::open`](crate::Store::open), which a server would run into too; and if there is no store.
pub fn scrub(folder: &Path) -> Result<Scrubbed, OpenError> {
    scrub_with(folder, &Progress::default())
}

/// The same as [`scrub`], and shows its progress.
pub(crate) fn scrub_with(folder: &Path, progress: &Progress) -> Result<Scrubbed, OpenError> {
    let database = open_untouched(folder, progress)?;
    let scrubbed = catch(|| scrub_records(&database, progress));
    scrubbed.map_err(|error| OpenError::of(&folder.join(DATA), error))
}

/// Opens a store that no server uses, and verifies its journal and every page. What is written to it is
/// forgotten.
///
/// # Errors
/// As [`scrub`].
pub(crate) fn open_untouched(folder: &Path, progress: &Progress) -> Result<DataFile, OpenError> {
    require_finished_restore(folder).map_err(|error| OpenError::of(folder, error))?;
    progress.begin("verifying the pages", None);
    let file = folder.join(DATA);
    std::fs::metadata(&file).map_err(|error| OpenError::of(&file, error))?;
    let disk = Untouched::new(folder);
    Ok(recovery::read(
        &disk,
        folder,
        &StoreOptions::default(),
        recovery::Writes::Direct,
    )?
    .database)
}

/// Reads all records, and looks up what the log names.
pub(crate) fn scrub_records(
    database: &DataFile,
    progress: &Progress,
) -> Result<Scrubbed, StoreError> {
    let transaction = database.begin_read()?;
    let versions = Versions::open(&transaction)?;
    let log = transaction.open_table(LOG).map_err(failed)?;
    let state = transaction.open_table(STATE).map_err(failed)?;
    let rows = versions.table.len().map_err(failed)? + log.len().map_err(failed)?;
    progress.begin("verifying the records", Some(rows));
    let mut scrubbed = Scrubbed::default();
    for version in versions.all()? {
        scrubbed.versions += 1;
        progress.advance(1);
        if let Err(damage) = version?.record() {
            scrubbed.note(&damage);
        }
    }
    // Older rows of the log may wait for a compaction to remove them.
    for row in log
        .range((number(&state, COMPACTED)?, 0)..)
        .map_err(failed)?
    {
        let (position, key) = row.map_err(failed)?;
        let (key, revision) = (key.value(), position.value().0);
        progress.advance(1);
        if versions.get(key, revision)?.is_none() {
            scrubbed.note(&StoreError::damaged(format!(
                "key {} has no record of revision {revision}",
                key.escape_ascii()
            )));
        }
    }
    if scrubbed.damaged == 0 {
        let counts = transaction.open_table(COUNTS).map_err(failed)?;
        let counted = count_now(&counts, &versions, &KeyRange::all())?;
        let keys = count_alive(&versions, &KeyRange::all(), Revision::MAX)?;
        if counted != keys {
            scrubbed.note(&StoreError::damaged(format!(
                "{counted} keys are counted, and there are {keys}"
            )));
        }
    }
    Ok(scrubbed)
}

#[cfg(test)]
mod tests {
    use kvwatch_etcd::wire::etcdserverpb::PutRequest;
    use kvwatch_etcd::{Operation, Store as _};

    use super::*;
    use crate::store::Store;
    use crate::store::tables::{VERSIONS, insert_version};

    /// A store with keys `0`, `1` and so on, under revisions from 2 on.
    async fn store(folder: &Path, keys: usize) -> Store {
        let store = Store::open(folder, &StoreOptions::default()).unwrap();
        for key in 0..keys {
            let request = PutRequest {
                key: key.to_string().into(),
                ..PutRequest::default()
            };
            let put = Operation::put(request).unwrap();
            assert!(store.write(put).await.is_ok());
        }
        store
    }

    #[tokio::test]
    async fn wrong_and_missing_records_are_counted_and_named() {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path(), 300).await;
        store.stop().unwrap();
        drop(store);
        let scrubbed = scrub(folder.path()).unwrap();
        assert_eq!((scrubbed.versions, scrubbed.damaged), (300, 0));
        assert_eq!(scrubbed.to_string(), "300 versions, 0 damaged");

        let store = Store::open(folder.path(), &StoreOptions::default()).unwrap();
        let transaction = store.database().begin_write().unwrap();
        let mut versions = transaction.open_table(VERSIONS).unwrap();
        let other = versions.get((&b"0"[..], 2)).unwrap();
        let other = other.map(|record| record.value().to_vec()).unwrap();
        versions.insert((&b"1"[..], 3), &other[..]).unwrap();
        versions.remove((&b"2"[..], 4)).unwrap();
        drop(versions);
        transaction.commit().unwrap();
        drop(store);
        let scrubbed = scrub(folder.path()).unwrap();
        assert_eq!((scrubbed.versions, scrubbed.damaged), (299, 2));
        let [wrong, missing] = &scrubbed.descriptions[..] else {
            panic!("{scrubbed}");
        };
        assert!(wrong.contains("key 1 at revision 3"), "{wrong}");
        assert_eq!(missing, "key 2 has no record of revision 4");
        let lines = scrubbed.to_string();
        assert_eq!(
            lines,
            format!("{wrong}\n{missing}\n299 versions, 2 damaged")
        );
    }

    #[tokio::test]
    async fn a_wrong_number_of_keys_is_noted() {
        let folder = tempfile::tempdir().unwrap();
        let store = store(folder.path(), 3).await;
        let transaction = store.database().begin_write().unwrap();
        let mut counts = transaction.open_table(COUNTS).unwrap();
        counts.insert(&b""[..], 4).unwrap();
        drop(counts);
        transaction.commit().unwrap();
        drop(store);
        let scrubbed = scrub(folder.path()).unwrap();
        assert_eq!((scrubbed.versions, scrubbed.damaged), (3, 1));
        assert_eq!(
            scrubbed.descriptions,
            ["4 keys are counted, and there are 3"]
        );
    }

    #[tokio::test]
    async fn a_hundred_damages_are_described() {
        let folder = tempfile::tempdir().unwrap();
        drop(store(folder.path(), 150).await);
        let store = store(folder.path(), 0).await;
        let transaction = store.database().begin_write().unwrap();
        let mut versions = transaction.open_table(VERSIONS).unwrap();
        versions.retain(|_, _| false).unwrap();
        insert_version(&mut versions, b"unnamed", 2, b"").unwrap();
        drop(versions);
        transaction.commit().unwrap();
        drop(store);
        let scrubbed = scrub(folder.path()).unwrap();
        assert_eq!((scrubbed.versions, scrubbed.damaged), (1, 150));
        assert_eq!(scrubbed.descriptions.len(), 100);
    }

    #[test]
    fn a_folder_without_a_store_is_refused_and_stays_empty() {
        let folder = tempfile::tempdir().unwrap();
        let missing = folder.path().join("none");
        assert!(matches!(scrub(&missing), Err(OpenError::Unusable { .. })));
        assert!(!missing.exists());
    }
}
