//! The rows of the log that say which tables are watched, and with which types.

use std::ops::ControlFlow;

use kvwatch::Revision;
use kvwatch_log::key::table_prefix;
use kvwatch_log::{LogDatabase, Rows, RowsMut};
use redb::{ReadTransaction, TableDefinition, TypeName, Value};

use crate::error::TableError;
use crate::store::{RedbStore, StoreError, read_log};

const ROWS: &[u8] = b"table/";

/// The entry of a watched table.
pub(crate) struct Registered {
    /// The last revision before the table was watched. Up to there, its keys may have been recorded by hand, or
    /// with other types.
    pub(crate) since: Revision,
    /// The types of its keys and values, as redb names them. Watchers decode by them.
    types: String,
}

impl Registered {
    pub(crate) fn new<K: Value, V: Value>(since: Revision) -> Self {
        let types = types(&K::type_name(), &V::type_name());
        Self { since, types }
    }

    /// The entry of the table whose keys have this prefix.
    pub(crate) fn read(
        log: &dyn Rows<Error = StoreError>,
        prefix: &[u8],
    ) -> Result<Option<Self>, StoreError> {
        Ok(log.get(&row(prefix))?.as_deref().map(Self::parse))
    }

    /// The entry of a table, which must have these types if it is watched.
    pub(crate) fn read_as<K: Value, V: Value>(
        log: &dyn Rows<Error = StoreError>,
        name: &str,
    ) -> Result<Option<Self>, TableError> {
        let requested = Self::new::<K, V>(0).types;
        match Self::read(log, table_prefix(name).as_bytes())? {
            Some(stored) if stored.types != requested => Err(TableError::OtherTypes {
                table: name.to_owned(),
                stored: stored.types,
                requested,
            }),
            stored => Ok(stored),
        }
    }

    fn parse(stored: &[u8]) -> Self {
        let text = String::from_utf8_lossy(stored);
        let (since, types) = text.split_once(' ').unwrap_or_default();
        Self {
            since: since.parse().unwrap_or(Revision::MAX),
            types: types.to_owned(),
        }
    }

    pub(crate) fn write(
        &self,
        log: &mut dyn RowsMut<Error = StoreError>,
        prefix: &[u8],
    ) -> Result<(), StoreError> {
        let text = format!("{} {}", self.since, self.types);
        log.put(&row(prefix), text.as_bytes())
    }

    /// Whether the database has a table of this name that the entry's types cannot open.
    fn contradicts(&self, read: &ReadTransaction, name: &str) -> Result<bool, StoreError> {
        // redb names the types of a table only in this error.
        let probe = TableDefinition::<(), ()>::new(name);
        Ok(match read.open_table(probe) {
            Ok(_) => self.types != Self::new::<(), ()>(0).types,
            Err(redb::TableError::TableTypeMismatch(table)) => {
                self.types != types(table.stored_key(), table.stored_value())
            }
            Err(redb::TableError::TableIsMultimap(_)) => true,
            Err(redb::TableError::TableDoesNotExist(_)) => false,
            Err(error) => return Err(error.into()),
        })
    }
}

pub(crate) fn unregister(
    log: &mut dyn RowsMut<Error = StoreError>,
    prefix: &[u8],
) -> Result<(), StoreError> {
    log.remove(&row(prefix))
}

/// Removes the entries that contradict their tables, which nobody could write otherwise. The first release stored
/// such an entry when `open_watched_table` failed.
pub(crate) fn repair(store: &RedbStore) -> Result<(), StoreError> {
    if contradicting(store)?.is_empty() {
        return Ok(());
    }
    store.write(|log| {
        // Another process may have repaired and watched the table since.
        let mut prefixes = contradicting(store)?.into_iter();
        prefixes.try_for_each(|prefix| unregister(log, prefix.as_bytes()))
    })?
}

fn contradicting(store: &RedbStore) -> Result<Vec<String>, StoreError> {
    let read = store.begin_read()?;
    let mut entries = Vec::new();
    read_log(&read, |log| {
        log.scan(ROWS, &mut |key, stored| {
            let Some(prefix) = key.strip_prefix(ROWS) else {
                return ControlFlow::Break(());
            };
            let prefix = String::from_utf8_lossy(prefix).into_owned();
            entries.push((prefix, Registered::parse(stored)));
            ControlFlow::Continue(())
        })
    })??;
    let mut contradicting = Vec::new();
    for (prefix, entry) in entries {
        let name = prefix.trim_end_matches('/');
        let name = name.replace("%2F", "/").replace("%25", "%");
        if !name.is_empty() && entry.contradicts(&read, &name)? {
            contradicting.push(prefix);
        }
    }
    Ok(contradicting)
}

fn row(prefix: &[u8]) -> Vec<u8> {
    [ROWS, prefix].concat()
}

fn types(key: &TypeName, value: &TypeName) -> String {
    format!("{} {}", key.name(), value.name())
}
