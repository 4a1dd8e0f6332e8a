//! The values that granting rows connect. The row `members(user 7, project 3)` links the group of user 7 to the value 3.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use kvwatch::Revision;

use crate::rules::group::{Group, Tuple};

/// The net number of rows that each link gains in a transaction.
pub(in crate::rules) type Gains = BTreeMap<Link, isize>;

/// Whoever has the group `from` in the edge's table gets the value `to`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::rules) struct Link {
    pub(in crate::rules) edge: usize,
    pub(in crate::rules) from: Group,
    pub(in crate::rules) to: Tuple,
}

#[derive(Debug)]
struct Support {
    rows: isize,
    /// The link has existed without a break since this revision.
    since: Revision,
}

#[derive(Debug, Default)]
pub(super) struct Links {
    supports: BTreeMap<Link, Support>,
}

impl Links {
    /// Adds to the number of a link's rows. Returns whether the link begins or ends.
    pub(super) fn add(&mut self, link: &Link, rows: isize, since: Revision) -> bool {
        match self.supports.entry(link.clone()) {
            Entry::Vacant(entry) => {
                debug_assert!(rows > 0, "only a row that was added can be removed");
                entry.insert(Support { rows, since });
            }
            Entry::Occupied(mut entry) => {
                entry.get_mut().rows += rows;
                if entry.get().rows > 0 {
                    return false;
                }
                entry.remove();
            }
        }
        true
    }

    pub(super) fn contains(&self, link: &Link) -> bool {
        self.supports.contains_key(link)
    }

    /// The values that `from` links to, each with the start of its link.
    pub(super) fn targets(
        &self,
        edge: usize,
        from: &Group,
    ) -> impl Iterator<Item = (&Tuple, Revision)> {
        starting_at(&self.supports, edge, from).map(|(to, support)| (to, support.since))
    }
}

/// The entries of an edge's links that start at `from`, by their targets.
pub(super) fn starting_at<'a, T>(
    links: &'a BTreeMap<Link, T>,
    edge: usize,
    from: &Group,
) -> impl Iterator<Item = (&'a Tuple, &'a T)> {
    let first = Link {
        edge,
        from: from.clone(),
        to: Tuple::default(),
    };
    let later = links.range(first..);
    let own = later.take_while(move |(link, _)| link.edge == edge && link.from == *from);
    own.map(|(link, entry)| (&link.to, entry))
}
