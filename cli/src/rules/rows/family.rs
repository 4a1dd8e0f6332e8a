//! The two sides of a rule that inherits. A *name* is the tuple by which children refer to their parent.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use foldhash::HashMap;

use crate::rules::group::{Group, Tuple};

/// The side of the current transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    Before,
    After,
}

#[derive(Default)]
pub(super) struct Family {
    /// A name before one of its groups. Several parents may convert to one name, so this counts them.
    parents: BTreeMap<Box<[u8]>, u32>,
    /// The [entries](child_entry) of the children. Their parents need not exist.
    pub(super) children: BTreeSet<Box<[u8]>>,
    /// The earlier groups of the parents that the current transaction has changed.
    before: HashMap<Tuple, Vec<Tuple>>,
    /// Only for a linked table: the number of parents with a group, by their name. Most of its rows have no link, and a
    /// hash tells that much faster than a search of `parents`.
    links: Option<HashMap<Tuple, u32>>,
}

impl Family {
    pub(super) fn new(is_linked: bool) -> Self {
        Self {
            links: is_linked.then(HashMap::default),
            ..Self::default()
        }
    }

    /// The groups of a parent, as its children inherit them.
    pub(super) fn inherited(&self, name: &Tuple, moment: Moment) -> Vec<Tuple> {
        if let Some(groups) = self.before.get(name).filter(|_| moment == Moment::Before) {
            return groups.clone();
        }
        let start = &*name.before(b"");
        let later = self.parents.range::<[u8], _>((Included(start), Unbounded));
        later
            .map_while(|(entry, _)| entry.strip_prefix(start))
            .map(Tuple::from_key)
            .collect()
    }

    /// Whether its key alone shows that a child inherits nothing, on both sides of the current transaction.
    pub(super) fn lacks_link(&self, primary_key: &[u8]) -> bool {
        self.links.as_ref().is_some_and(|links| {
            !links.contains_key(primary_key) && !self.before.contains_key(primary_key)
        })
    }

    /// The primary keys of the children whose parents have other groups than before the transaction. It may have other keys too.
    pub(super) fn moved(&self) -> impl Iterator<Item = &[u8]> {
        let changed = self
            .before
            .iter()
            .filter(|(name, groups)| **groups != self.inherited(name, Moment::After));
        changed.flat_map(|(name, _)| {
            let start = name.before(b"");
            let later = self.children.range(start.clone()..);
            let indexed = later.map_while(move |entry| entry.strip_prefix(&*start));
            indexed.chain([name.as_bytes()])
        })
    }

    pub(super) fn add_parent(&mut self, name: &Tuple, groups: &[Group]) {
        for group in groups {
            *self.parents.entry(entry(name, group)).or_default() += 1;
        }
        if let Some(links) = self.links.as_mut().filter(|_| !groups.is_empty()) {
            *links.entry(name.clone()).or_default() += 1;
        }
    }

    pub(super) fn remove_parent(&mut self, name: &Tuple, groups: &[Group]) {
        for group in groups {
            if let Entry::Occupied(mut count) = self.parents.entry(entry(name, group)) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
        if let Some(links) = self.links.as_mut().filter(|_| !groups.is_empty())
            && let Some(count) = links.get_mut(name)
        {
            *count -= 1;
            if *count == 0 {
                links.remove(name);
            }
        }
    }

    /// Must come before the first change of a parent in a transaction.
    pub(super) fn remember(&mut self, name: &Tuple) {
        if !self.before.contains_key(name) {
            // The parent has not changed yet, so both sides are equal.
            let groups = self.inherited(name, Moment::Before);
            self.before.insert(name.clone(), groups);
        }
    }

    pub(super) fn end_transaction(&mut self) {
        // A cleared map would keep the capacity of the largest transaction, and each later one would scan it.
        self.before = HashMap::default();
        if let Some(links) = &mut self.links {
            // The margin avoids shrinking and growing again with each transaction.
            links.shrink_to(2 * links.len());
        }
    }
}

/// A name before a child's primary key. A child whose key is that name, such as a file with links, needs no entry.
pub(super) fn child_entry(name: &Tuple, primary_key: &[u8]) -> Option<Box<[u8]>> {
    (name.as_bytes() != primary_key).then(|| name.before(primary_key))
}

fn entry(name: &Tuple, group: &Group) -> Box<[u8]> {
    name.before(&group.inherited().before(b""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_with_its_parents_name_needs_no_entry() {
        let name = Tuple::from_key(b"7,");
        assert_eq!(child_entry(&name, b"7"), None);
        assert!(child_entry(&name, b"70").is_some());
    }

    #[test]
    fn row_is_linked_until_its_last_link_ends() {
        let name = Tuple::from_key(b"7,");
        let groups = [Group::new(0, &Tuple::default())];
        let mut family = Family::new(true);
        family.add_parent(&name, &[]);
        assert!(family.lacks_link(b"7"));
        family.add_parent(&name, &groups);
        family.add_parent(&name, &groups);
        family.remove_parent(&name, &[]);
        for is_last in [false, true] {
            family.remember(&name);
            family.remove_parent(&name, &groups);
            assert!(!family.lacks_link(b"7"));
            family.end_transaction();
            assert_eq!(family.lacks_link(b"7"), is_last);
        }
        assert_eq!(family.links.unwrap().capacity(), 0);
    }
}
