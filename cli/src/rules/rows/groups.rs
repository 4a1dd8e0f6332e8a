//! The groups of all rows, and how a transaction changes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::mirror::{Entry, View};
use kvwatch::{Change, Revision};
use kvwatch_rows::RekeyError;

use super::family::{Family, Moment, child_entry};
use super::index::{Index, Level, Place};
use super::member::{Member, publish};
use super::table::Row;
use crate::rules::group::Tuple;
use crate::rules::policy::{Policy, Table};
use crate::rules::users::Gains;

pub(super) struct Groups {
    policy: Arc<Policy>,
    /// The tables whose rows need a place. Each comes after its parents.
    levels: Vec<Level>,
    index: Index,
}

impl Groups {
    /// Only the follower of changes needs edges, and logs warnings.
    fn new(policy: &Arc<Policy>, is_follower: bool) -> Self {
        let mut levels = Vec::new();
        for (table, derived) in policy.tables.iter().enumerate() {
            let inherits = |id: &usize| {
                policy.rules[*id]
                    .parent()
                    .is_some_and(|parent| parent.table == table)
            };
            let starts_here = |id: &usize| is_follower && policy.edges[*id].table == table;
            let heirs = Vec::from_iter((0..policy.rules.len()).filter(inherits));
            let edges = Vec::from_iter((0..policy.edges.len()).filter(starts_here));
            if derived.is_grouped() || !heirs.is_empty() || !edges.is_empty() {
                levels.push(Level {
                    table,
                    heirs,
                    edges,
                });
            }
        }
        levels.sort_by_key(|level| policy.tables[level.table].rules.start);
        let index = Index {
            families: policy.rules.iter().map(|_| Family::default()).collect(),
            warned: is_follower.then(BTreeMap::new),
        };
        Self {
            policy: Arc::clone(policy),
            levels,
            index,
        }
    }

    /// Indexes the rows, to follow their changes. Also returns their links.
    pub(super) fn load(policy: &Arc<Policy>, rows: &View) -> Result<(Self, Gains), RekeyError> {
        let mut groups = Self::new(policy, true);
        let mut gains = Gains::new();
        let mut children = vec![Vec::new(); policy.rules.len()];
        groups.walk(rows, |row, place, _| {
            place.count_links(1, &mut gains);
            for (rule, name) in &place.parents {
                children[*rule].extend(child_entry(name, row.primary_key));
            }
        })?;
        // Collecting fills the nodes of a tree, where inserting would leave them half empty.
        for (family, children) in groups.index.families.iter_mut().zip(children) {
            family.children = children.into_iter().collect();
        }
        Ok((groups, gains))
    }

    /// Visits the rows of the grouped tables. Of a linked table, it visits only the rows with a link.
    pub(super) fn read(
        policy: &Arc<Policy>,
        rows: &View,
        mut visit: impl FnMut(Member<'_>, Revision),
    ) -> Result<(), RekeyError> {
        Self::new(policy, false).walk(rows, |row, place, revision| {
            if row.table.is_grouped() && !row.table.is_withheld(rows) {
                visit(Member::new(row, &place.groups), revision);
            }
        })
    }

    /// Indexes all parents, and visits the rows of all levels.
    fn walk(
        &mut self,
        rows: &View,
        mut visit: impl FnMut(&Row<'_>, &Place, Revision),
    ) -> Result<(), RekeyError> {
        for level in &self.levels {
            let table = &self.policy.tables[level.table];
            let prefix = &table.original_prefix[..];
            let linked = self.links(table).map(Family::names);
            let mut add = |key: &[u8], entry: &Entry| -> Result<(), RekeyError> {
                let Some(row) = table.read(key, entry.value())? else {
                    return Ok(());
                };
                let place = self.index.place(&self.policy, level, &row, Moment::After)?;
                for (rule, name) in &place.names {
                    self.index.families[*rule].add_parent(name, &place.groups);
                }
                visit(&row, &place, entry.revision());
                Ok(())
            };
            if let Some(names) = linked {
                for name in names {
                    let key = [prefix, name.as_bytes()].concat();
                    if let Some(entry) = rows.entry(&key) {
                        add(&key, entry)?;
                    }
                }
            } else {
                rows.range(prefix..)
                    .take_while(|(key, _)| key.starts_with(prefix))
                    .try_for_each(|(key, entry)| add(key, entry))?;
            }
        }
        Ok(())
    }

    /// The parents of a linked table. Their names are the primary keys of all its rows that can have a group.
    ///
    /// Skipping any other row is safe: it grants nothing, and no row of this table needs an [entry](child_entry).
    fn links(&self, table: &Table) -> Option<&Family> {
        table
            .is_linked
            .then(|| &self.index.families[table.rules.start])
    }

    /// Whether a change of this original key may change any place.
    pub(super) fn depend_on(&self, key: &[u8]) -> bool {
        let mut tables = self
            .levels
            .iter()
            .map(|level| &self.policy.tables[level.table]);
        tables.any(|table| key.starts_with(&table.original_prefix))
    }

    /// Follows a transaction that has changed these original keys. Appends the events of the groups, and returns the
    /// net changes of the links.
    pub(super) fn change(
        &mut self,
        keys: &[Bytes],
        [before, after]: [&View; 2],
        changes: &mut Vec<Change>,
    ) -> Result<Gains, RekeyError> {
        let mut gains = Gains::new();
        for level in &self.levels {
            let table = &self.policy.tables[level.table];
            for key in self.affected(level, keys) {
                let mut find = |value: Option<_>, moment| {
                    let row = value.map_or(Ok(None), |value| table.read(&key, value))?;
                    let place = row
                        .as_ref()
                        .map(|row| self.index.place(&self.policy, level, row, moment));
                    Ok::<_, RekeyError>((row, place.transpose()?.unwrap_or_default()))
                };
                let (old_row, old) = find(before.get(&key), Moment::Before)?;
                let (new_row, new) = find(after.get(&key), Moment::After)?;
                if old != new {
                    self.index
                        .replace(&key[table.original_prefix.len()..], &old, &new);
                    old.count_links(-1, &mut gains);
                    new.count_links(1, &mut gains);
                }
                if table.is_grouped() && !table.is_withheld(after) {
                    let old = old_row.map(|row| Member::new(&row, &old.groups));
                    let new = new_row.map(|row| Member::new(&row, &new.groups));
                    publish(old.as_ref(), new.as_ref(), changes);
                }
            }
            self.index.families[table.rules.clone()]
                .iter_mut()
                .for_each(Family::end_transaction);
        }
        gains.retain(|_, gain| *gain != 0);
        Ok(gains)
    }

    /// The original keys of a level that have changed, or whose parents have moved.
    fn affected(&self, level: &Level, changed: &[Bytes]) -> Vec<Box<[u8]>> {
        let table = &self.policy.tables[level.table];
        let prefix = &table.original_prefix[..];
        let links = self.links(table);
        let own = changed
            .iter()
            .filter_map(|key| key.strip_prefix(prefix))
            .filter(|rest| links.is_none_or(|links| links.knows(&Tuple::from_key(rest))));
        let moved = self.index.families[table.rules.clone()]
            .iter()
            .flat_map(Family::moved);
        let mut keys = Vec::from_iter(own.chain(moved).map(|rest| [prefix, rest].concat().into()));
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}
