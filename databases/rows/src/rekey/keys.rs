//! Derived keys and changes, as pure functions of the original rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, View};
use kvwatch::{Change, PrevValue, Selector};

use super::groups::{CHANGES, Groups, MEMBERS, grouped_key};
use super::table::DerivedTable;
use crate::error::{Cause, RekeyError};
use crate::key::{self, table_prefix};

/// The derived tables. Other keys stay as they are.
#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    pub(super) tables: Vec<DerivedTable>,
    /// The positions in `tables`, by the prefix of their original's keys.
    by_original: BTreeMap<Vec<u8>, Vec<usize>>,
}

impl Keys {
    pub(super) fn insert(&mut self, table: DerivedTable) {
        let positions = self
            .by_original
            .entry(table_prefix(&table.original))
            .or_default();
        match positions
            .iter()
            .find(|nth| self.tables[**nth].name == table.name)
        {
            Some(nth) => self.tables[*nth] = table,
            None => {
                positions.push(self.tables.len());
                self.tables.push(table);
            }
        }
    }

    /// The tables that derive from an original key, and its primary key.
    fn find<'k>(&self, key: &'k [u8]) -> Option<(impl Iterator<Item = &DerivedTable>, &'k [u8])> {
        let slash = key.iter().position(|byte| *byte == b'/')?;
        let (prefix, primary_key) = key.split_at(slash + 1);
        let positions = self.by_original.get(prefix)?;
        Some((positions.iter().map(|nth| &self.tables[*nth]), primary_key))
    }

    fn have_rules(&self) -> bool {
        self.tables.iter().any(|table| !table.rules.is_empty())
    }

    /// Checks that each table with new keys is mirrored in full, and that its first row has the columns.
    pub(super) fn check(&self, mirrored: &Selector, rows: &View) -> Result<(), RekeyError> {
        for table in &self.tables {
            let prefix = table_prefix(&table.original);
            if !table.leading.is_empty() && !mirrored.covers(&Selector::prefix(&prefix)) {
                return Err(Cause::NotMirrored(table.original.clone()).into());
            }
            if let Some((key, value)) = rows.prefix(&prefix).next() {
                table.derive(&key[prefix.len()..], value)?;
            }
        }
        Ok(())
    }

    /// The keys of the derived hub.
    pub(super) fn followed(&self, mirrored: &Selector) -> Selector {
        let mut parts = vec![mirrored.clone()];
        for table in &self.tables {
            if table.name != table.original {
                parts.push(key::table(&table.name));
            }
            if table.is_grouped() {
                parts.extend([CHANGES, MEMBERS].map(Selector::prefix));
            }
        }
        Selector::any(parts)
    }

    /// Appends the changes that turn the old value of an original key into the new one.
    pub(super) fn change(
        &self,
        key: &Bytes,
        values: [Option<&Bytes>; 2],
        changes: &mut Vec<Change>,
    ) -> Result<(), RekeyError> {
        let Some((tables, primary_key)) = self.find(key) else {
            let [old, new] = values.map(|value| Some((key.clone(), value?.clone())));
            replace(old, new, changes);
            return Ok(());
        };
        for table in tables {
            let derive = |value| table.derive(primary_key, value);
            let [old, new] = values.map(|value| value.map_or(Ok(None), derive));
            let (old, new) = (old?, new?);
            // An event would tell that a hidden column has changed. Users of rules get only what changes their rows.
            if old != new || table.shown.is_none() && table.rules.is_empty() {
                replace(old, new, changes);
            }
        }
        Ok(())
    }

    /// The changes that add all rows of the observed tables.
    pub(super) fn observed(&self, rows: &View) -> Result<Vec<Change>, RekeyError> {
        let mut changes = Vec::new();
        let mut push = |row| replace(None, row, &mut changes);
        let is_observed = |table: &DerivedTable| table.observed.is_some();
        for table in self
            .tables
            .iter()
            .filter(|table| is_observed(table) && !table.is_grouped())
        {
            let prefix = table_prefix(&table.original);
            for (key, value) in rows.prefix(&prefix) {
                push(table.derive(&key[prefix.len()..], value)?);
            }
        }
        Groups::read(&self.tables, rows, is_observed, |member, _| {
            for group in &member.groups {
                push(Some((
                    grouped_key(CHANGES, group, &member.key),
                    member.value.clone(),
                )));
            }
        })?;
        Ok(changes)
    }

    /// The derived keys that a selector matches.
    pub(super) fn state(&self, rows: &View, wanted: &Selector) -> Result<Snapshot, RekeyError> {
        let mut state = Snapshot::at(rows.revision());
        // A mirror keeps its own rows of a missing table. They may be older than the groups of this state, which would
        // then show a value to users who never had it.
        state.set_missing(rows.missing().filter(|_| !self.have_rules()).cloned());
        let mut insert = |key: Bytes, value, revision| {
            if wanted.matches(&key) {
                state.insert_at(key, value, revision);
            }
        };
        for (key, entry) in rows.entries() {
            let Some((tables, primary_key)) = self.find(key) else {
                insert(key.clone(), entry.value().clone(), entry.revision());
                continue;
            };
            for table in tables.filter(|table| !table.is_grouped()) {
                if let Some((key, value)) = table.derive(primary_key, entry.value())? {
                    insert(key, value, entry.revision());
                }
            }
        }
        Groups::read(
            &self.tables,
            rows,
            |_| true,
            |member, revision| {
                let mut key = member.key;
                for group in &member.groups {
                    let grouped = grouped_key(MEMBERS, group, &key);
                    // Sharing saves an allocation per row.
                    key = grouped.slice(grouped.len() - key.len()..);
                    insert(grouped, Bytes::new(), revision);
                }
                insert(key, member.value, revision);
            },
        )?;
        Ok(state)
    }
}

/// Appends the changes that replace one derived key and value with another.
fn replace(
    mut old: Option<(Bytes, Bytes)>,
    new: Option<(Bytes, Bytes)>,
    changes: &mut Vec<Change>,
) {
    let stays = |(old, _): &(Bytes, _)| new.as_ref().is_some_and(|(new, _)| new == old);
    if let Some((key, value)) = old.take_if(|old| !stays(old)) {
        changes.push(Change::delete(key).with_prev_value(PrevValue::Value(value)));
    }
    if let Some((key, value)) = new {
        let prev = old.map_or(PrevValue::Absent, |(_, value)| PrevValue::Value(value));
        changes.push(Change::put(key, value).with_prev_value(prev));
    }
}

#[cfg(test)]
mod tests {
    use super::super::table::RowRule;
    use super::*;

    #[test]
    fn rows_and_groups_come_from_one_state() {
        let rule = |id| RowRule {
            id,
            label: String::new(),
            conditions: Vec::new(),
            column: None,
            parent: None,
        };
        let mut keys = Keys::default();
        keys.insert(DerivedTable {
            name: "t".into(),
            original: "t".into(),
            rules: vec![rule(0), rule(1)],
            ..DerivedTable::default()
        });
        let mut rows = Snapshot::at(1);
        rows.insert("t/7", "{}");
        rows.set_missing(Some(key::table("t")));
        let state = keys
            .state(&rows.into_view(), &Selector::all())
            .unwrap()
            .into_view();
        assert_eq!(
            Vec::from_iter(state.iter().map(|(key, _)| key)),
            ["%m0:,t/7", "%m1:,t/7", "t/7"]
        );
        assert_eq!(state.missing(), None);
    }
}
