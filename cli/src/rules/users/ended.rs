//! The links that have ended recently. They date a user's last loss, which the remaining links do not show.

use std::collections::{BTreeMap, VecDeque};

use kvwatch::Revision;

use super::links::{Link, starting_at};
use crate::rules::group::{Group, Tuple};

/// The number of ends to remember. A client that has missed more only gets a reset.
const CAPACITY: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct EndedLinks {
    last_ends: BTreeMap<Link, Revision>,
    oldest_first: VecDeque<(Link, Revision)>,
    /// Any link may have ended at this revision or before.
    forgotten: Revision,
}

impl EndedLinks {
    pub(super) fn insert(&mut self, link: &Link, revision: Revision) {
        self.last_ends.insert(link.clone(), revision);
        self.oldest_first.push_back((link.clone(), revision));
        if self.oldest_first.len() > CAPACITY
            && let Some((oldest, end)) = self.oldest_first.pop_front()
            && self.last_ends.get(&oldest) == Some(&end)
        {
            self.last_ends.remove(&oldest);
            self.forgotten = end;
        }
    }

    /// A revision since which `from` has linked to no value that fails `is_kept`.
    pub(super) fn last_loss(
        &self,
        edge: usize,
        from: &Group,
        is_kept: impl Fn(&Tuple) -> bool,
    ) -> Revision {
        let lost = starting_at(&self.last_ends, edge, from).filter(|(to, _)| !is_kept(to));
        lost.map(|(_, end)| *end)
            .fold(self.forgotten, Revision::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_end_counts_for_everybody() {
        let owner = |id: u64| Group::new(0, &Tuple::from_key(id.to_string().as_bytes()));
        let link = |user| Link {
            edge: 0,
            from: owner(user),
            to: Tuple::default(),
        };
        let mut ended = EndedLinks::default();
        ended.insert(&link(50), 1);
        for user in 2..=CAPACITY as u64 + 3 {
            ended.insert(&link(user), user);
        }
        assert_eq!(ended.last_ends.len(), CAPACITY);
        let losses = [0, 2, 50].map(|user| ended.last_loss(0, &owner(user), |_| false));
        assert_eq!(losses, [3, 3, 50]);
        assert_eq!(ended.last_loss(0, &owner(50), |_| true), 3);
    }
}
