//! The keys and events that a policy derives from the original rows. Other tables stay as they are.

mod family;
mod groups;
mod index;
mod member;
mod table;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, View, pack};
use kvwatch::{Change, Selector};
use kvwatch_rows::RekeyError;
use kvwatch_rows::derived::{Derivation, check_mirrored, replace, split_key};

use self::groups::{Groups, Update};
use super::group::CHANGES;
use super::policy::{Policy, Table};
use super::users::Grants;

pub(crate) struct Rows {
    tables: Tables,
    /// `None` before the first rows.
    groups: Option<Groups>,
    /// They follow only the first hub.
    grants: Option<Arc<Grants>>,
}

impl Rows {
    pub(crate) fn new(policy: Arc<Policy>, grants: Option<Arc<Grants>>) -> Self {
        Self {
            tables: Tables::new(policy),
            groups: None,
            grants,
        }
    }
}

impl Derivation for Rows {
    fn start(&mut self, mirrored: &Selector, rows: &View) -> Result<Selector, RekeyError> {
        let policy = &self.tables.policy;
        let mut followed = vec![mirrored.clone()];
        for table in &policy.tables {
            if !table.leading.is_empty() {
                check_mirrored(&table.original, mirrored)?;
            }
            // A missing column fails the start, rather than the first read.
            if let Some((key, value)) = rows.prefix(&table.original_prefix).next() {
                table.derive(key, value)?;
            }
            if table.name != table.original {
                followed.push(Selector::prefix(&table.prefix));
            }
        }
        if let Some(members) = policy.members() {
            followed.extend([members, Selector::prefix(CHANGES)]);
        }
        let (groups, gains) = Groups::load(policy, rows)?;
        if self.groups.replace(groups).is_some() {
            self.grants = None;
        }
        if let Some(grants) = &self.grants {
            grants.observe(gains, rows);
        }
        Ok(Selector::any(followed))
    }

    fn change(
        &mut self,
        keys: impl Iterator<Item = Bytes>,
        rows: [&View; 2],
    ) -> Result<Vec<Change>, RekeyError> {
        let groups = self
            .groups
            .as_mut()
            .expect("a hub starts before it changes");
        let mut changes = Vec::new();
        let mut updates = Vec::new();
        for key in keys {
            let values = rows.map(|rows| rows.get(&key));
            self.tables.change(&key, values, &mut changes)?;
            if groups.depend_on(&key) {
                updates.push(Update { key, values });
            }
        }
        let gains = groups.change(&updates, rows[1], &mut changes)?;
        if let Some(grants) = &self.grants {
            grants.observe(gains, rows[1]);
            if !changes.is_empty() {
                grants.note_commit(rows[1].revision());
            }
        }
        Ok(changes)
    }

    fn reader(
        &self,
    ) -> impl Fn(&View, &Selector) -> Result<Snapshot, RekeyError> + Clone + 'static {
        let tables = self.tables.clone();
        move |rows, wanted| tables.state(rows, wanted)
    }
}

#[derive(Clone)]
struct Tables {
    policy: Arc<Policy>,
    /// The positions of the derived tables, by the prefix of their original's keys.
    by_original: BTreeMap<Vec<u8>, Vec<usize>>,
}

impl Tables {
    fn new(policy: Arc<Policy>) -> Self {
        let mut by_original = BTreeMap::<_, Vec<_>>::new();
        for (nth, table) in policy.tables.iter().enumerate() {
            by_original
                .entry(table.original_prefix.clone())
                .or_default()
                .push(nth);
        }
        Self {
            policy,
            by_original,
        }
    }

    /// The served tables that derive from an original key.
    fn find(&self, key: &[u8]) -> Option<impl Iterator<Item = &Table>> {
        let positions = self.by_original.get(split_key(key)?.0)?;
        Some(
            positions
                .iter()
                .map(|nth| &self.policy.tables[*nth])
                .filter(|table| !table.is_set),
        )
    }

    /// Appends the changes that turn the old value of an original key into the new one.
    fn change(
        &self,
        key: &Bytes,
        values: [Option<&Bytes>; 2],
        changes: &mut Vec<Change>,
    ) -> Result<(), RekeyError> {
        let Some(tables) = self.find(key) else {
            let [old, new] = values.map(|value| Some((key.clone(), value?.clone())));
            replace(old, new, changes);
            return Ok(());
        };
        for table in tables {
            let derive = |value| table.derive(key, value);
            let old = values[0].map_or(Ok(None), derive)?;
            let new = values[1].map_or(Ok(None), derive)?;
            // An event would tell that a hidden column has changed. Users of rules get only what changes their rows.
            if old != new || table.shown.is_none() && table.rules.is_empty() {
                replace(old, new, changes);
            }
        }
        Ok(())
    }

    /// The derived keys that a selector matches.
    fn state(&self, rows: &View, wanted: &Selector) -> Result<Snapshot, RekeyError> {
        let mut state = Snapshot::at(rows.revision());
        // A mirror would keep its own rows of a missing table.
        state.set_missing(rows.missing().filter(|_| !self.policy.has_rules()).cloned());
        let mut insert = |key: Bytes, value, revision| {
            if wanted.matches(&key) {
                state.insert_at(key, value, revision);
            }
        };
        for (key, entry) in rows.entries() {
            let Some(tables) = self.find(key) else {
                insert(key.clone(), entry.value().clone(), entry.revision());
                continue;
            };
            for table in tables.filter(|table| !table.is_grouped() && !table.is_withheld(rows)) {
                if let Some((key, value)) = table.derive(key, entry.value())? {
                    insert(key, value, entry.revision());
                }
            }
        }
        Groups::read(&self.policy, rows, |member, revision| {
            let mut key = member.key;
            for group in member.groups {
                let listed = pack(&group.member_key(&key), &[]).0;
                // Sharing saves an allocation per row.
                key = listed.slice(listed.len() - key.len()..);
                insert(listed, Bytes::new(), revision);
            }
            if let Some(value) = member.value {
                insert(key, value, revision);
            }
        })?;
        Ok(state)
    }
}
