//! Which of today's columns a column of a change is.
//!
//! The stream has no numbers, but lists the columns in their order. A *settled* column is known by its name. Each name between
//! two settled ones is that of a *candidate*: a column between them that was altered or dropped.
//!
//! | the names between them | are |
//! | --- | --- |
//! | as many as the candidates | certain, by their order |
//! | fewer | known by name. One is suspect if only columns with other names fit its place |
//!
//! A column that may be dropped always counts by its name. Tools change a type by a drop and an add under one name, and the catalog
//! cannot tell that from another reuse of the name.

use std::collections::BTreeMap;

use super::access::{Access, CurrentColumn};

/// `None` is a dropped column.
type Candidate<'a> = Option<&'a CurrentColumn>;

#[derive(Clone)]
pub(super) enum Identity<'a> {
    Certain(&'a CurrentColumn),
    /// Only its name tells.
    ByName,
    /// It is one of these, which have other names today, unless one of them was not streamed then. That is enough to hide a value,
    /// but not to show one, or to choose another.
    Suspect(Vec<&'a CurrentColumn>),
}

impl Identity<'_> {
    pub(super) fn is_certainly(&self, column: &CurrentColumn) -> bool {
        matches!(self, Self::Certain(own) if own.number == column.number)
    }

    /// Whether the role may read the column. `None` if it may have been hidden.
    pub(super) fn is_readable(&self, name: &str, access: &Access) -> Option<bool> {
        match (self, access.column(name)) {
            (Self::Certain(column), _) => Some(column.is_shown()),
            (Self::ByName, Some(named)) => Some(named.is_shown()),
            (Self::Suspect(columns), Some(named))
                if named.is_shown() && columns.iter().all(|column| column.is_shown()) =>
            {
                Some(true)
            }
            _ => access.hides_nothing().then_some(true),
        }
    }
}

pub(super) fn identify<'a>(access: &'a Access, names: &[&str]) -> Vec<Identity<'a>> {
    if access.is_replaced {
        return vec![Identity::ByName; names.len()];
    }
    let mut candidates: BTreeMap<u16, Candidate<'a>> = access.unsettled().collect();
    let settled = |name: &&str| access.column(name).filter(|column| column.is_settled);
    let anchors = names.iter().filter_map(settled).map(Some).chain([None]);
    let mut identities = Vec::new();
    for (open, anchor) in names.split(|name| settled(name).is_some()).zip(anchors) {
        let later = candidates.split_off(&anchor.map_or(u16::MAX, |column| column.number));
        let between = Vec::from_iter(candidates.into_values());
        identities.extend((0..open.len()).map(|nth| identify_one(open, nth, &between)));
        identities.extend(anchor.map(Identity::Certain));
        candidates = later;
    }
    identities
}

fn identify_one<'a>(names: &[&str], nth: usize, candidates: &[Candidate<'a>]) -> Identity<'a> {
    let Some(absent) = candidates.len().checked_sub(names.len()) else {
        return Identity::ByName;
    };
    if let (0, Some(column)) = (absent, candidates[nth]) {
        return Identity::Certain(column);
    }
    let mut possible = Vec::new();
    // A change that has a column also has the older ones that are still streamed.
    let mut older = 0;
    for (place, candidate) in candidates.iter().enumerate().take(nth + absent + 1) {
        if place >= nth && older <= nth {
            possible.push(*candidate);
        }
        older += usize::from(candidate.is_some_and(CurrentColumn::is_streamed));
    }
    if possible
        .iter()
        .flatten()
        .any(|column| column.name == names[nth])
    {
        Identity::ByName
    } else {
        Option::from_iter(possible).map_or(Identity::ByName, Identity::Suspect)
    }
}
