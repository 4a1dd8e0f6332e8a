//! The derivation of [`Rekey`](crate::Rekey).

use std::collections::BTreeMap;

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, View, pack};
use kvwatch::{Change, Selector};

use super::derivation::{Derivation, check_mirrored, replace, split_key};
use super::raw_row::RawRow;
use crate::error::RekeyError;
use crate::key::table_prefix;

/// The name and the leading columns of each table, by the prefix of its keys. Other keys stay as they are.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys(BTreeMap<Vec<u8>, (String, Vec<String>)>);

impl Keys {
    pub(super) fn insert(&mut self, table: &str, leading: Vec<String>) {
        self.0
            .insert(table_prefix(table), (table.to_owned(), leading));
    }

    fn derive(&self, key: &Bytes, value: &Bytes) -> Result<(Bytes, Bytes), RekeyError> {
        if let Some((prefix, primary_key)) = split_key(key)
            && let Some((table, leading)) = self.0.get(prefix)
        {
            let key = RawRow::parse(table, value)?.key(prefix, leading, primary_key)?;
            return Ok((pack(&key, &[]).0, value.clone()));
        }
        Ok((key.clone(), value.clone()))
    }
}

impl Derivation for Keys {
    fn start(&mut self, mirrored: &Selector, rows: &View) -> Result<Selector, RekeyError> {
        for (prefix, (table, leading)) in &self.0 {
            if !leading.is_empty() {
                check_mirrored(table, mirrored)?;
            }
            if let Some((key, value)) = rows.prefix(prefix).next() {
                self.derive(key, value)?;
            }
        }
        Ok(mirrored.clone())
    }

    fn change(
        &mut self,
        keys: impl Iterator<Item = Bytes>,
        rows: [&View; 2],
    ) -> Result<Vec<Change>, RekeyError> {
        let mut changes = Vec::new();
        for key in keys {
            let [old, new] = rows.map(|rows| rows.get(&key).map(|value| self.derive(&key, value)));
            replace(old.transpose()?, new.transpose()?, &mut changes);
        }
        Ok(changes)
    }

    fn reader(
        &self,
    ) -> impl Fn(&View, &Selector) -> Result<Snapshot, RekeyError> + Clone + 'static {
        let keys = self.clone();
        move |rows, wanted| {
            let mut state = Snapshot::at(rows.revision());
            state.set_missing(rows.missing().cloned());
            for (key, entry) in rows.entries() {
                let (key, value) = keys.derive(key, entry.value())?;
                if wanted.matches(&key) {
                    state.insert_at(key, value, entry.revision());
                }
            }
            Ok(state)
        }
    }
}
