//! Which of today's columns a column of a change is.
//!
//! The stream has no numbers, but lists the columns in their order. A *settled* column is known by its name. Each name between
//! two settled ones is that of a *candidate*: a column between them that was altered or dropped.
//! If the names are as many as the candidates, their order pairs them.
//!
//! Any other column counts by its name, and so does a dropped one. The catalog cannot tell a reused name from a harmless migration,
//! such as a drop and an add that change a type. The exception is a name whose column of today certainly is elsewhere in the change.

use std::collections::BTreeMap;

use super::access::{Access, CurrentColumn};

/// `None` is a dropped column.
type Candidate<'a> = Option<&'a CurrentColumn>;

#[derive(Clone)]
pub(super) enum Identity<'a> {
    Certain(&'a CurrentColumn),
    /// Only its name tells.
    ByName,
    /// It was dropped, and another column of the change has its name today.
    Replaced,
}

impl Identity<'_> {
    pub(super) fn is_certainly(&self, column: &CurrentColumn) -> bool {
        matches!(self, Self::Certain(own) if own.number == column.number)
    }

    /// Whether its name has passed to another column, as after `DROP ssn` and `RENAME masked TO ssn`. Its value may be a secret.
    pub(super) fn is_replaced(&self) -> bool {
        matches!(self, Self::Replaced)
    }

    /// Whether the role may read the column. `None` if it may have been hidden.
    pub(super) fn is_readable(&self, name: &str, access: &Access) -> Option<bool> {
        match (self, access.column(name)) {
            (Self::Certain(column), _) => Some(column.is_shown()),
            (Self::ByName, Some(named)) => Some(named.is_shown()),
            (Self::ByName, None) | (Self::Replaced, _) => access.hides_nothing().then_some(true),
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
        if candidates.len() == open.len() {
            let paired = candidates.into_values();
            identities
                .extend(paired.map(|column| column.map_or(Identity::ByName, Identity::Certain)));
        } else {
            identities.extend(open.iter().map(|_| Identity::ByName));
        }
        identities.extend(anchor.map(Identity::Certain));
        candidates = later;
    }
    for (position, name) in names.iter().enumerate() {
        let is_elsewhere = |named| identities.iter().any(|other| other.is_certainly(named));
        if matches!(identities[position], Identity::ByName)
            && access.column(name).is_some_and(is_elsewhere)
        {
            identities[position] = Identity::Replaced;
        }
    }
    identities
}
