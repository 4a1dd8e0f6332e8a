//! The groups of all rows, and how a transaction changes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch::{Change, Revision};
use kvwatch_rows::RekeyError;

use super::family::{Family, Moment, child_entry};
use super::index::{Index, Level, Place};
use super::member::{Member, publish};
use super::table::Row;
use crate::rules::policy::{Policy, Rule};
use crate::rules::users::Gains;

/// An original key, with its values before and after a transaction.
#[derive(Clone)]
pub(super) struct Update<'a> {
    pub(super) key: Bytes,
    pub(super) values: [Option<&'a Bytes>; 2],
}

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
        let family = |rule: &Rule| Family::new(policy.tables[rule.table].is_linked);
        let index = Index {
            families: policy.rules.iter().map(family).collect(),
            warned: is_follower.then(BTreeMap::new),
        };
        Self {
            policy: Arc::clone(policy),
            levels,
            index,
        }
    }

    /// Indexes the rows, to follow their changes. Also returns what their memberships and roles grant.
    pub(super) fn load(policy: &Arc<Policy>, rows: &View) -> Result<(Self, Gains), RekeyError> {
        let mut groups = Self::new(policy, true);
        let mut gains = Gains::new();
        let mut children = vec![Vec::new(); policy.rules.len()];
        for level in &groups.levels {
            // The rows of a linked table grant nothing, and need no entry as children.
            if policy.tables[level.table].is_linked {
                continue;
            }
            groups.index.walk(policy, level, rows, |row, place, _| {
                place.count_links(1, &mut gains);
                for (rule, name) in &place.parents {
                    children[*rule].extend(child_entry(name, row.primary_key));
                }
            })?;
        }
        // Collecting fills the nodes of a tree, where inserting would leave them half empty.
        for (family, children) in groups.index.families.iter_mut().zip(children) {
            family.children = children.into_iter().collect();
        }
        Ok((groups, gains))
    }

    /// Visits the rows of the grouped tables.
    pub(super) fn read(
        policy: &Arc<Policy>,
        rows: &View,
        mut visit: impl FnMut(Member<'_>, Revision),
    ) -> Result<(), RekeyError> {
        let mut groups = Self::new(policy, false);
        let index = &mut groups.index;
        for level in &groups.levels {
            let table = &policy.tables[level.table];
            let is_wanted = table.is_grouped() && !table.is_withheld(rows);
            index.walk(policy, level, rows, |row, place, revision| {
                if is_wanted {
                    visit(Member::new(row, &place.groups), revision);
                }
            })?;
        }
        Ok(())
    }

    /// Whether a change of this original key may change any place.
    pub(super) fn depend_on(&self, key: &[u8]) -> bool {
        let mut tables = self
            .levels
            .iter()
            .map(|level| &self.policy.tables[level.table]);
        tables.any(|table| key.starts_with(&table.original_prefix))
    }

    /// Follows the updates of a transaction, which lead to `rows`. Appends the events of the groups, and returns the net
    /// gains of the memberships and roles.
    pub(super) fn change(
        &mut self,
        updates: &[Update<'_>],
        rows: &View,
        changes: &mut Vec<Change>,
    ) -> Result<Gains, RekeyError> {
        let mut gains = Gains::new();
        for level in &self.levels {
            let table = &self.policy.tables[level.table];
            for Update { key, values } in self.affected(level, updates, rows) {
                let read =
                    |value: Option<_>| value.map_or(Ok(None), |value| table.read(&key, value));
                let old_row = read(values[0])?;
                // If only a parent has changed, parse the row once.
                let second_reading;
                let new_row = if values[0] == values[1] {
                    &old_row
                } else {
                    second_reading = read(values[1])?;
                    &second_reading
                };
                let mut place = |row: &Option<Row<'_>>, moment| match row {
                    Some(row) => self.index.place(&self.policy, level, row, moment),
                    None => Ok(Place::default()),
                };
                let old = place(&old_row, Moment::Before)?;
                let new = place(new_row, Moment::After)?;
                if old != new {
                    self.index
                        .replace(&key[table.original_prefix.len()..], &old, &new);
                    old.count_links(-1, &mut gains);
                    new.count_links(1, &mut gains);
                }
                if table.is_grouped() && !table.is_withheld(rows) {
                    let old = old_row.as_ref().map(|row| Member::new(row, &old.groups));
                    let new = new_row.as_ref().map(|row| Member::new(row, &new.groups));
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

    /// The rows of a level that have changed, or whose parents have moved, in the order of their keys.
    fn affected<'a>(
        &self,
        level: &Level,
        updates: &[Update<'a>],
        rows: &'a View,
    ) -> Vec<Update<'a>> {
        let table = &self.policy.tables[level.table];
        let prefix = &table.original_prefix[..];
        let own = updates.iter().filter(|update| {
            let primary_key = update.key.strip_prefix(prefix);
            primary_key.is_some_and(|primary_key| !self.index.lacks_link(table, primary_key))
        });
        let families = &self.index.families[table.rules.clone()];
        let mut moved = Vec::from_iter(families.iter().flat_map(Family::moved));
        // Lookups in key order cause fewer cache misses.
        moved.sort_unstable();
        moved.dedup();
        let moved = moved.into_iter().filter_map(|primary_key| {
            let key = Bytes::from([prefix, primary_key].concat());
            let values = [Some(rows.get(&key)?); 2];
            Some(Update { key, values })
        });
        let mut affected = Vec::from_iter(own.cloned().chain(moved));
        // A row that has both changed and moved must keep its own update, which has its old value. `lacks_link` drops no
        // moved row, and the sort is stable.
        affected.sort_by(|a, b| a.key.cmp(&b.key));
        affected.dedup_by(|a, b| a.key == b.key);
        affected
    }
}
