//! The groups of one user, from their token and the links.

use std::collections::{BTreeMap, BTreeSet};

use kvwatch::{Revision, Selector};
use kvwatch_http::Quota;

use super::claims::Claimed;
use super::ended::EndedLinks;
use super::links::Links;
use crate::rules::group::{Group, Tuple};
use crate::rules::policy::{Policy, Source};

#[derive(Debug, thiserror::Error)]
pub(crate) enum LeaseError {
    #[error("a table that grants rows is missing: retry later")]
    InDoubt,
    #[error(
        "{0} gives this user more than {1} groups in all: raise --max-user-memory, or grant these rows by a column with fewer values, such as their team"
    )]
    TooManyGroups(String, usize),
}

/// Each group and value comes with the revision since which the user has had it.
pub(super) struct Holding {
    /// By table.
    pub(super) groups: Vec<BTreeMap<Group, Revision>>,
    /// The values of each edge that the user's rules depend on.
    pub(super) targets: BTreeMap<usize, BTreeMap<Tuple, Revision>>,
    /// The user has lost no value since this revision.
    last_loss: Revision,
    max_groups: usize,
}

/// What the granting rows say.
#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) links: Links,
    pub(super) ended_links: EndedLinks,
    /// The revision since which no granting table was missing. `None` while one is.
    pub(super) since: Option<Revision>,
}

impl Holding {
    pub(super) fn derive(
        policy: &Policy,
        claimed: &Claimed,
        known: &Known,
        max_groups: usize,
    ) -> Result<Self, LeaseError> {
        let known_since = known.since.ok_or(LeaseError::InDoubt)?;
        let mut holding = Self {
            groups: vec![BTreeMap::new(); policy.tables.len()],
            targets: BTreeMap::new(),
            last_loss: known_since,
            max_groups,
        };
        let mut capacity = max_groups;
        for (id, (rule, claimed)) in policy.rules.iter().zip(claimed).enumerate() {
            let can_match = |claims: &&Vec<BTreeSet<_>>| !claims.iter().any(BTreeSet::is_empty);
            let Some(claimed) = claimed.as_ref().filter(can_match) else {
                continue;
            };
            let admitted = rule.roles.iter().try_fold(known_since, |start, role| {
                let targets = holding.follow(policy, *role, known);
                Some(start.max(*targets.get(&Tuple::default())?))
            });
            let Some(start) = admitted else {
                continue;
            };
            let joined = match &rule.source {
                None => vec![(Tuple::default(), start)],
                Some(Source::Parent(parent)) => {
                    let groups = holding.groups[parent.table].iter();
                    groups
                        .filter(|(group, _)| policy.inherits(rule, group))
                        .map(|(group, since)| (group.inherited(), *since))
                        .collect()
                }
                Some(Source::Membership(edge)) => {
                    Vec::from_iter(holding.follow(policy, *edge, known).clone())
                }
            };
            let count = claimed
                .iter()
                .map(BTreeSet::len)
                .fold(joined.len(), usize::saturating_mul);
            let too_many = || LeaseError::TooManyGroups(rule.label.line.clone(), max_groups);
            capacity = capacity.checked_sub(count).ok_or_else(too_many)?;
            if count == 0 {
                continue;
            }
            for first in combinations(claimed) {
                for (rest, since) in &joined {
                    let group = Group::new(id, &first.and(rest.clone()));
                    // A long group counts as several, so the limit bounds their bytes too.
                    let extra = group.size() / Quota::SELECTOR_BYTES;
                    capacity = capacity.checked_sub(extra).ok_or_else(too_many)?;
                    holding.groups[rule.table].insert(group, start.max(*since));
                }
            }
        }
        Ok(holding)
    }

    /// The values that the user's rows of an edge's table grant. Stops soon after there are too many.
    fn follow(
        &mut self,
        policy: &Policy,
        edge: usize,
        known: &Known,
    ) -> &BTreeMap<Tuple, Revision> {
        let sources = &self.groups[policy.edges[edge].table];
        self.targets.entry(edge).or_insert_with(|| {
            let mut targets = BTreeMap::new();
            for (from, start) in sources {
                for (to, since) in known.links.targets(edge, from) {
                    // A path is as young as its youngest link, and a value as old as its oldest path.
                    let since = since.max(*start);
                    let oldest = targets.entry(to.clone()).or_insert(since);
                    *oldest = since.min(*oldest);
                    if targets.len() > self.max_groups {
                        return targets;
                    }
                }
            }
            // The values behind a lost group need no check, because they were lost no later than that group.
            for from in sources.keys() {
                let loss = known
                    .ended_links
                    .last_loss(edge, from, |to| targets.contains_key(to));
                self.last_loss = self.last_loss.max(loss);
            }
            targets
        })
    }

    /// A revision since which the user has had exactly these groups.
    pub(super) fn since(&self) -> Revision {
        let gains = self.groups.iter().flat_map(BTreeMap::values).copied();
        gains.fold(self.last_loss, Revision::max)
    }

    pub(super) fn groups_of_sets(&self, policy: &Policy) -> usize {
        let sets = policy
            .tables
            .iter()
            .zip(&self.groups)
            .filter(|(table, _)| table.is_set);
        sets.map(|(_, groups)| groups.len()).sum()
    }

    /// One prefix of the hub for each group of a served table.
    pub(super) fn keys(&self, policy: &Policy) -> Selector {
        let tables = policy
            .tables
            .iter()
            .zip(&self.groups)
            .filter(|(table, _)| !table.is_set);
        let prefixes = tables
            .flat_map(|(table, groups)| groups.keys().map(|group| table.watched_prefix(group)));
        Selector::any(prefixes.map(Selector::prefix))
    }
}

/// Each way to take one value of each claim.
fn combinations(claims: &[BTreeSet<Tuple>]) -> Vec<Tuple> {
    let mut tuples = vec![Tuple::default()];
    for values in claims {
        let longer = tuples
            .iter()
            .flat_map(|first| values.iter().map(|next| first.and(next.clone())));
        tuples = longer.collect();
    }
    tuples
}
