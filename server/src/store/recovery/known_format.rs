//! Refusing a store in a format that this release does not read.

use std::path::Path;

use kvwatch_etcd::StoreError;
use redb::{ReadableTable, TableError};

use crate::error::catch;
use crate::store::data_file::DataFile;
use crate::store::disk::{DATA, JOURNAL};
use crate::store::format::NUMBER;
use crate::store::journal::Label;
use crate::store::open_error::OpenError;
use crate::store::tables::{FORMAT, IN_USE, STATE, failed};

/// Requires that both files are in a format that this release reads. `folder` is for messages.
///
/// # Errors
/// [`OpenError::UnknownFormat`], or if the data file cannot be read.
pub(crate) fn require_known_format(
    database: &DataFile,
    journal: Label,
    folder: &Path,
) -> Result<(), OpenError> {
    let data = folder.join(DATA);
    let found = catch(|| found(database)).map_err(|error| OpenError::of(&data, error))?;
    let unknown = |file, format| Err(OpenError::UnknownFormat { file, format });
    match (found, journal) {
        (Found::Numbered(number), _) if number > NUMBER => unknown(data, Some(number)),
        (_, Label::Numbered(number)) if number > NUMBER => {
            unknown(folder.join(JOURNAL), Some(number))
        }
        // Format 1 writes the marks first.
        (Found::Unused, Label::Unmarked) => unknown(folder.join(JOURNAL), None),
        _ => Ok(()),
    }
}

/// What the data file says of its format.
enum Found {
    Numbered(u64),
    /// There is no number, and a server of format 1 has used the store.
    Used,
    /// There is no number, and none has.
    Unused,
}

fn found(database: &DataFile) -> Result<Found, StoreError> {
    let transaction = database.begin_read()?;
    let state = match transaction.open_table(STATE) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(Found::Unused),
        state => state.map_err(failed)?,
    };
    if let Some(number) = state.get(FORMAT).map_err(failed)? {
        return Ok(Found::Numbered(number.value()));
    }
    let was_used = state.get(IN_USE).map_err(failed)?.is_some();
    Ok(if was_used { Found::Used } else { Found::Unused })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use kvwatch_etcd::Store as _;
    use redb::Database;
    use tempfile::TempDir;

    use super::*;
    use crate::store::Store;
    use crate::store::faults::{get, put};
    use crate::store::format::put_number;
    use crate::store::options::StoreOptions;
    use crate::store::scrub::scrub;

    /// The files of a folder.
    fn files(folder: &Path) -> [Vec<u8>; 2] {
        [DATA, JOURNAL].map(|name| fs::read(folder.join(name)).unwrap_or_default())
    }

    /// A folder with the files that a server leaves if it is killed now.
    fn killed(files: [Vec<u8>; 2]) -> TempDir {
        let folder = tempfile::tempdir().unwrap();
        for (name, content) in [DATA, JOURNAL].into_iter().zip(files) {
            fs::write(folder.path().join(name), content).unwrap();
        }
        folder
    }

    /// A killed store with one key, which only the journal has.
    async fn store() -> TempDir {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(folder.path(), &StoreOptions::default()).unwrap();
        assert!(store.write(put("key", "value")).await.is_ok());
        killed(files(folder.path()))
    }

    /// Changes the number in the data file, and leaves that file as after a kill.
    fn with_number(folder: &Path, number: Option<u64>) -> TempDir {
        let changed = killed(files(folder));
        let folder = changed.path();
        let database = Database::create(folder.join(DATA)).unwrap();
        let transaction = database.begin_write().unwrap();
        let mut state = transaction.open_table(STATE).unwrap();
        match number {
            Some(number) => drop(state.insert(FORMAT, number).unwrap()),
            None => drop(state.remove(FORMAT).unwrap()),
        }
        drop(state);
        transaction.commit().unwrap();
        killed(files(folder))
    }

    fn assert_refused(folder: &Path, file: &str, format: Option<u64>) {
        let before = files(folder);
        let options = StoreOptions {
            accept_loss: true,
            ..StoreOptions::default()
        };
        for refused in [Store::open(folder, &options).err(), scrub(folder).err()] {
            match refused {
                Some(OpenError::UnknownFormat {
                    file: named,
                    format: found,
                }) => {
                    assert_eq!((named, found), (folder.join(file), format));
                }
                other => panic!("{file}, {format:?}: {other:?}"),
            }
        }
        assert!(files(folder) == before, "{file} was written");
        assert_eq!(folder.read_dir().unwrap().count(), 2);
    }

    #[tokio::test]
    async fn refuses_unknown_formats_and_changes_nothing() {
        let store = store().await;
        assert_refused(with_number(store.path(), Some(7)).path(), DATA, Some(7));
        for mark in [20, 4096 + 20] {
            let [data, mut journal] = files(store.path());
            let mut number = Vec::new();
            put_number(8, &mut number);
            journal[mark..mark + number.len()].copy_from_slice(&number);
            assert_refused(killed([data, journal]).path(), JOURNAL, Some(8));
        }
    }

    /// Versions from before format 1 kept their commits in a journal without marks.
    #[test]
    fn refuses_a_journal_without_marks_of_an_unused_store() {
        let folder = tempfile::tempdir().unwrap();
        let database = Database::create(folder.path().join(DATA)).unwrap();
        let [data, _] = files(folder.path());
        drop(database);
        let folder = killed([data, b"frames".repeat(1000)]);
        assert_refused(folder.path(), JOURNAL, None);
    }

    #[tokio::test]
    async fn opens_format_1_without_numbers() {
        let store = store().await;
        let unnumbered = with_number(store.path(), None);
        let [data, mut journal] = files(unnumbered.path());
        for mark in [20, 4096 + 20] {
            journal[mark..mark + 12].fill(0);
        }
        let folder = killed([data, journal]);
        assert_eq!(scrub(folder.path()).unwrap().versions, 1);
        for _ in 0..2 {
            let store = Store::open(folder.path(), &StoreOptions::default()).unwrap();
            assert!(get(&store, "key", None).unwrap().is_some());
            assert!(matches!(found(&store.database()), Ok(Found::Numbered(2))));
        }
    }
}
