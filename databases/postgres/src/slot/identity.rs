//! Which of today's columns a column of a change is.
//!
//! The stream has no numbers, but lists the columns in their order. A *settled* column is known by its name. Each name between
//! two settled ones is that of a *candidate*: a column between them that was altered or dropped.
//! If the names are as many as the candidates, their order pairs them.
//!
//! Any other column counts by its name, and so does a dropped one. The catalog cannot tell a reused name from a harmless migration,
//! such as a drop and an add that change a type. A consumer that hides columns must not guess for a shown column that is *in doubt*:
//!
//! - The column has a pair, and another column of the change has its name, as after `DROP ssn` and `RENAME masked TO ssn`.
//! - The column has no pair, a dropped or hidden column is among the candidates, and the names have changed. On PostgreSQL 15.20,
//!   a change of type renews the `xmin` of all later columns, so even a column that was dropped years ago becomes a candidate.
//! - The column has no pair, and the change has its name beyond a settled column, as after `DROP ssn`, `RENAME masked TO ssn` and `ADD city`.

use std::collections::BTreeMap;
use std::ops::Range;

use super::access::{Access, CurrentColumn};
use crate::catalog::choice::Columns;

/// `None` is a dropped column.
type Candidate<'a> = Option<&'a CurrentColumn>;

/// The positions that each column in doubt may have in a change, by the column's number.
/// If the column may be newer than the change, its range extends past the change's last position.
pub(super) type Doubts = BTreeMap<u16, Range<usize>>;

#[derive(Clone)]
pub(super) enum Identity<'a> {
    Certain(&'a CurrentColumn),
    /// Only its name tells.
    ByName,
    /// It was dropped, and another column of the change has its name today.
    Replaced,
}

impl Identity<'_> {
    /// Whether the role may read the column. `None` if it may have been hidden.
    pub(super) fn is_readable(&self, name: &str, access: &Access) -> Option<bool> {
        match (self, access.column(name)) {
            (Self::Certain(column), _) => Some(column.is_shown()),
            (Self::ByName, Some(named)) => Some(named.is_shown()),
            (Self::ByName, None) | (Self::Replaced, _) => access.hides_nothing().then_some(true),
        }
    }
}

/// Returns the position of the change's column that certainly is this column of today.
pub(super) fn find_pair(identities: &[Identity<'_>], column: &CurrentColumn) -> Option<usize> {
    identities.iter().position(
        |identity| matches!(identity, Identity::Certain(own) if own.number == column.number),
    )
}

pub(super) fn identify<'a>(
    access: &'a Access,
    chosen: &Columns,
    names: &[&str],
) -> (Vec<Identity<'a>>, Doubts) {
    let mut doubts = Doubts::new();
    if access.is_replaced {
        return (vec![Identity::ByName; names.len()], doubts);
    }
    let shows = |column: &CurrentColumn| access.shows(column, chosen);
    let mut candidates: BTreeMap<u16, Candidate<'a>> = access.unsettled().collect();
    let settled = |name: &&str| access.column(name).filter(|column| column.is_settled);
    let anchors = names.iter().filter_map(settled).map(Some).chain([None]);
    let mut identities = Vec::new();
    for (open, anchor) in names.split(|name| settled(name).is_some()).zip(anchors) {
        let later = candidates.split_off(&anchor.map_or(u16::MAX, |column| column.number));
        if candidates.len() == open.len() {
            let paired = candidates.into_values();
            identities
                .extend(paired.map(|column| column.map_or(Identity::ByName, Identity::Certain)));
        } else {
            let candidates = candidates.into_values().collect();
            let start = identities.len();
            doubts.extend(find_doubts(names, open, start, candidates, shows));
            identities.extend(open.iter().map(|_| Identity::ByName));
        }
        identities.extend(anchor.map(Identity::Certain));
        candidates = later;
    }
    for (position, name) in names.iter().enumerate() {
        let (Identity::ByName, Some(named)) = (&identities[position], access.column(name)) else {
            continue;
        };
        if let Some(pair) = find_pair(&identities, named) {
            identities[position] = Identity::Replaced;
            doubts.extend(shows(named).then_some((named.number, pair..pair + 1)));
        }
    }
    (identities, doubts)
}

/// Finds the shown `candidates` that are in doubt among the `open` names, which begin at position `start` of the change's `names`.
fn find_doubts(
    names: &[&str],
    open: &[&str],
    start: usize,
    mut candidates: Vec<Candidate<'_>>,
    shows: impl Fn(&CurrentColumn) -> bool,
) -> Doubts {
    let mut doubts = Doubts::new();
    // A namesake outside these names is another column, which may be a secret.
    let is_elsewhere = |name: &str| names.contains(&name) && !open.contains(&name);
    let is_safe = |column: &CurrentColumn| shows(column) && !is_elsewhere(&column.name);
    if candidates.iter().all(|column| column.is_some_and(is_safe)) {
        return doubts;
    }
    // The stream may or may not have a generated or unpublished column.
    candidates.retain(|column| {
        column.is_none_or(|column| {
            (column.is_published && !column.is_generated) || open.contains(&&*column.name)
        })
    });
    // Each change from after the migration has today's names, and must not stop the consumer.
    let today = Vec::from_iter(candidates.iter().flatten().map(|column| &*column.name));
    if today.starts_with(open) {
        return doubts;
    }
    // A change that has a column also has each live column before it, and any number of the dropped ones.
    let mut first = 0;
    // The number of names that earlier candidates may account for, if no column has taken the name of another.
    let mut earlier = 0;
    let mut may_be_new = false;
    for (last, column) in candidates.iter().enumerate() {
        // If one column may be new, so may all later ones.
        may_be_new |= earlier >= open.len() && start + open.len() == names.len();
        let namesake = column.and_then(|column| open.iter().position(|name| *name == column.name));
        earlier = namesake.unwrap_or(earlier) + 1;
        let Some(column) = column else { continue };
        let is_in_place = first == last && namesake == Some(first);
        let is_new = first >= open.len() && namesake.is_none();
        // The stream flags the columns of a key.
        if shows(column) && column.in_key.is_none() && !is_in_place && !is_new {
            // Each later name needs a later candidate.
            let lowest = first.max((open.len() + last).saturating_sub(candidates.len()));
            let end = (open.len() + usize::from(may_be_new)).min(last + 1);
            doubts.insert(column.number, start + lowest..start + end);
        }
        first += 1;
    }
    doubts
}
