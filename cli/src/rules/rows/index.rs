//! The place of one row: its groups, its parents, and what it grants.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvwatch::mirror::View;
use kvwatch::{LogPause, Revision};
use kvwatch_rows::RekeyError;

use super::family::{Family, Moment, child_entry};
use super::table::Row;
use crate::rules::group::{Group, Tuple};
use crate::rules::list::{ListError, MAX_GROUPS};
use crate::rules::policy::{Compared, Edge, Policy, Table};
use crate::rules::users::{Gains, Link};

/// The least time between two warnings about the lists of one rule.
const WARN_PAUSE: Duration = Duration::from_secs(60);

/// A table, with the rules that inherit from it and the edges that start at it.
pub(super) struct Level {
    pub(super) table: usize,
    pub(super) heirs: Vec<usize>,
    pub(super) edges: Vec<usize>,
}

/// The default is the place of an absent row.
#[derive(Default, PartialEq)]
pub(super) struct Place {
    /// In order.
    pub(super) groups: Vec<Group>,
    /// For each rule by which it inherits, the names of its parents.
    pub(super) parents: Vec<(usize, Tuple)>,
    /// For each rule that inherits from it, its own name.
    pub(super) names: Vec<(usize, Tuple)>,
    /// For each edge, the values that it grants.
    targets: Vec<(usize, Tuple)>,
}

impl Place {
    /// Adds to the number of rows behind each of its links.
    pub(super) fn count_links(&self, gain: isize, gains: &mut Gains) {
        for (edge, to) in &self.targets {
            for from in &self.groups {
                let link = Link {
                    edge: *edge,
                    from: from.clone(),
                    to: to.clone(),
                };
                *gains.entry(link).or_default() += gain;
            }
        }
    }
}

/// Why a rule gives a row no group.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
enum Failure {
    Row(#[from] RekeyError),
    List(#[from] ListError),
}

pub(super) struct Index {
    /// By the id of their rule.
    pub(super) families: Vec<Family>,
    /// The pause after a warning, by the id of its rule. `None` for a read, which repeats the follower's work.
    pub(super) warned: Option<BTreeMap<usize, LogPause>>,
}

impl Index {
    /// Visits the rows of a level, and indexes them as parents. The levels above must come first.
    pub(super) fn walk(
        &mut self,
        policy: &Policy,
        level: &Level,
        rows: &View,
        mut visit: impl FnMut(&Row<'_>, &Place, Revision),
    ) -> Result<(), RekeyError> {
        let table = &policy.tables[level.table];
        let prefix = &table.original_prefix[..];
        let own = rows.range(prefix..);
        for (key, entry) in own.take_while(|(key, _)| key.starts_with(prefix)) {
            let Some(row) = table.read(key, entry.value())? else {
                continue;
            };
            let place = if self.lacks_link(table, row.primary_key) {
                Place::default()
            } else {
                self.place(policy, level, &row, Moment::After)?
            };
            for (rule, name) in &place.names {
                self.families[*rule].add_parent(name, &place.groups);
            }
            visit(&row, &place, entry.revision());
        }
        Ok(())
    }

    /// Whether a row of a [linked](Table::is_linked) table needs no place.
    pub(super) fn lacks_link(&self, table: &Table, primary_key: &[u8]) -> bool {
        table.is_linked && self.families[table.rules.start].lacks_link(primary_key)
    }

    pub(super) fn place(
        &mut self,
        policy: &Policy,
        level: &Level,
        row: &Row<'_>,
        moment: Moment,
    ) -> Result<Place, RekeyError> {
        let mut place = Place::default();
        for id in row.table.rules.clone() {
            match self.add_groups(policy, id, row, moment, &mut place) {
                Ok(()) => {}
                Err(Failure::List(error)) => self.warn(policy, id, row, &error),
                Err(Failure::Row(error)) => return Err(error),
            }
        }
        place.groups.sort_unstable();
        place.groups.dedup();
        for id in &level.heirs {
            let heir = &policy.rules[*id];
            if heir.follows_same_row {
                place
                    .names
                    .push((*id, Tuple::from_primary_key(row.primary_key)));
            } else if let Some(parent) = heir.parent() {
                place
                    .names
                    .extend(granted(parent, row)?.map(|name| (*id, name)));
            }
        }
        for id in &level.edges {
            place
                .targets
                .extend(granted(&policy.edges[*id], row)?.map(|to| (*id, to)));
        }
        Ok(place)
    }

    fn add_groups(
        &self,
        policy: &Policy,
        id: usize,
        row: &Row<'_>,
        moment: Moment,
        place: &mut Place,
    ) -> Result<(), Failure> {
        let rule = &policy.rules[id];
        if !row.meets(&rule.row_conditions)? {
            return Ok(());
        }
        let claimed = compared(rule.claims.iter().map(|claim| &claim.column), row)?;
        let mut joined = if rule.follows_same_row {
            vec![Tuple::from_primary_key(row.primary_key)]
        } else {
            compared(rule.joined.iter(), row)?
        };
        if rule.parent().is_some() {
            place
                .parents
                .extend(joined.iter().map(|name| (id, name.clone())));
            let family = &self.families[id];
            joined = match &joined[..] {
                [name] if rule.joined[0].list.is_none() => family.inherited(name, moment),
                names => inherited_by_list(family, names, moment)?,
            };
            if rule.is_public {
                joined.retain(|inherited| policy.inherits(rule, &Group::from_inherited(inherited)));
            }
        }
        for first in &claimed {
            place.groups.extend(
                joined
                    .iter()
                    .map(|rest| Group::new(id, &first.and(rest.clone()))),
            );
        }
        Ok(())
    }

    fn warn(&mut self, policy: &Policy, id: usize, row: &Row<'_>, error: &ListError) {
        if let Some(warned) = &mut self.warned
            && warned
                .entry(id)
                .or_insert(LogPause::new(WARN_PAUSE))
                .is_over()
        {
            let label = policy.rules[id].label.to_string();
            let rule = label.escape_debug();
            let key = row.key.escape_ascii();
            tracing::warn!("{rule}: it grants row {key} to nobody, because its column {error}");
        }
    }

    /// Replaces a row as a child and as a parent.
    pub(super) fn replace(&mut self, primary_key: &[u8], old: &Place, new: &Place) {
        for (rule, name) in &old.parents {
            if let Some(entry) = child_entry(name, primary_key) {
                self.families[*rule].children.remove(&entry);
            }
        }
        for (rule, name) in &old.names {
            self.families[*rule].remember(name);
            self.families[*rule].remove_parent(name, &old.groups);
        }
        for (rule, name) in &new.parents {
            self.families[*rule]
                .children
                .extend(child_entry(name, primary_key));
        }
        for (rule, name) in &new.names {
            self.families[*rule].remember(name);
            self.families[*rule].add_parent(name, &new.groups);
        }
    }
}

fn inherited_by_list(
    family: &Family,
    names: &[Tuple],
    moment: Moment,
) -> Result<Vec<Tuple>, ListError> {
    let mut groups = BTreeSet::new();
    for name in names {
        groups.extend(family.inherited(name, moment));
        if groups.len() > MAX_GROUPS {
            return Err(ListError::TooManyGroups);
        }
    }
    Ok(groups.into_iter().collect())
}

/// The values of these columns, unless one matches nothing. A list stands alone, and gives a tuple per member.
fn compared<'a>(
    columns: impl Iterator<Item = &'a Compared>,
    row: &Row<'_>,
) -> Result<Vec<Tuple>, Failure> {
    let mut tuple = Tuple::default();
    for column in columns {
        let cell = row.columns.cell(&column.name)?;
        if let Some(list) = column.list {
            let convert = |member| Tuple::from_cell(&column.kind.convert(member)?);
            return Ok(list
                .members(&cell)?
                .into_iter()
                .filter_map(convert)
                .collect());
        }
        match Tuple::from_cell(&cell) {
            Some(value) => tuple = tuple.and(value),
            None => return Ok(Vec::new()),
        }
    }
    Ok(vec![tuple])
}

/// The values that a row grants through an edge, unless one matches nothing.
fn granted(edge: &Edge, row: &Row<'_>) -> Result<Option<Tuple>, RekeyError> {
    let mut tuple = Tuple::default();
    for (column, kind) in &edge.columns {
        let cell = kind.convert(row.columns.cell(column)?);
        match cell.as_ref().and_then(Tuple::from_cell) {
            Some(value) => tuple = tuple.and(value),
            None => return Ok(None),
        }
    }
    Ok(Some(tuple))
}
