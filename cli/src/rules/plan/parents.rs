//! Rules that follow more rules of their parent than their author probably meant.
//!
//! A rule that was added to show rows of a parent also hands out their children. Each check warns if the children
//! seem meant for their owners. It refuses the rule only if a stranger gets them, because a second rule for managers,
//! admins or friends looks the same as a mistake.

use std::collections::BTreeSet;

use super::grounds::{AllGrounds, admits_every_user};
use super::surprises::{Surprise, with_condition};
use super::tables::Planner;
use crate::rules::policy::{Claim, Edge, Rule};

impl Planner<'_> {
    pub(super) fn wide_parent(&self, rule: &Rule, grounds: &AllGrounds<'_>) -> Option<Surprise> {
        let parent = rule
            .parent()
            .filter(|parent| self.identifies_row(parent))?
            .table;
        if rule.is_public || rule.token_conditions.iter().any(admits_every_user) {
            return None;
        }
        let found = [
            self.open_parent(rule, parent, grounds),
            self.shared_identity(rule, parent, grounds),
            self.public_parent(rule, parent, grounds),
        ];
        found
            .into_iter()
            .flatten()
            .min_by_key(|surprise| surprise.if_meant.is_none())
    }

    /// The way to share the children on purpose, if strangers get them through the `wide` rule of the parent.
    fn how_to_share(&self, rule: &Rule, wide: &Rule, grounds: &AllGrounds<'_>) -> Option<String> {
        if !grounds.rule(wide).admits_strangers || grounds.excludes_strangers(rule) {
            return None;
        }
        // A set is never served, so each of its rules was written to grant children.
        let is_meant =
            self.policy.tables[wide.table].is_set || (wide.is_public && self.has_public_twin(rule));
        (!is_meant).then(|| format!("write `{}`", with_condition(rule, "token.sub!=NULL")))
    }

    /// Whether visitors get the same children by another rule.
    fn has_public_twin(&self, rule: &Rule) -> bool {
        let mut siblings = self.policy.rules_for(rule.table).iter();
        siblings.any(|sibling| sibling.is_public && covers(sibling, rule))
    }

    /// Every user gets all rows of the parent.
    fn open_parent(&self, rule: &Rule, nth: usize, grounds: &AllGrounds<'_>) -> Option<Surprise> {
        let tables = &self.policy.tables;
        let parent = &tables[nth];
        let rules = self.policy.rules_for(nth);
        let is_its_set = |set: &usize| tables[*set].is_set && tables[*set].original == parent.name;
        let sets = Vec::from_iter((0..tables.len()).filter(is_its_set));
        // Without any narrower rule, the children are meant to be public too.
        if rules.len() == 1 && sets.is_empty() {
            return None;
        }
        let has_owners = grounds.table(nth).is_personal
            || sets.iter().any(|set| grounds.table(*set).is_personal);
        let if_meant = |open: &Rule| {
            // A comparison may choose a few rows, as links to shared pages do.
            let is_leak = has_owners && open.source.is_none();
            self.how_to_share(rule, open, grounds).filter(|_| is_leak)
        };
        let open = rules
            .iter()
            .filter(|rule| self.is_unconditional(rule, grounds))
            .min_by_key(|open| if_meant(open).is_none())?;
        // Without the comparison, the children of rows that the parent's --where hides would be public too.
        let alternative = if parent.conditions.is_empty() {
            ". If the rows are public, grant them without a comparison"
        } else {
            ""
        };
        let text = format!(
            "`{}` gives every user all rows of `{}`, and with them all that this rule grants: compare with a set \
             that has the narrower rule, as in --set mine={}{alternative}",
            open.label.line, parent.name, parent.original
        );
        Some(Surprise {
            text,
            if_meant: if_meant(open),
        })
    }

    /// A parent that stands for the user, such as their row of `users`, has another rule that shows them other users.
    fn shared_identity(
        &self,
        rule: &Rule,
        nth: usize,
        grounds: &AllGrounds<'_>,
    ) -> Option<Surprise> {
        let parent = &self.policy.tables[nth];
        let columns = self.catalog.get(&parent.original)?;
        let is_unique = |claim: &Claim| {
            columns
                .iter()
                .any(|column| column.name == claim.column.name && column.is_unique)
        };
        let rules = self.policy.rules_for(nth);
        let own = rules
            .iter()
            .find(|rule| rule.claims.iter().any(is_unique))?;
        let if_meant = |other: &Rule| self.how_to_share(rule, other, grounds);
        let other = rules
            .iter()
            .filter(|rule| *rule != own)
            .min_by_key(|other| if_meant(other).is_none())?;
        let text = format!(
            "it also follows `{}`, so users get its rows for each row of `{}` that they can read: to follow only `{}`, put \
             that rule on a set, as in --set me={}, and compare with the set",
            other.label.line, parent.name, own.label.line, parent.original
        );
        Some(Surprise {
            text,
            if_meant: if_meant(other),
        })
    }

    /// A rule that was written for a user's own parents also follows the public ones.
    fn public_parent(&self, rule: &Rule, nth: usize, grounds: &AllGrounds<'_>) -> Option<Surprise> {
        let parent = grounds.table(nth);
        let public = parent.public?;
        if self.has_public_twin(rule) || grounds.excludes_strangers(rule) || !parent.tests_user {
            return None;
        }
        let text = format!(
            "it also follows `{}`, so users get rows of `{}` that are not their own: to keep them private, compare with a set \
             that has only the personal rule, as \"Children of public rows\" in the manual shows",
            public.label.line, self.policy.tables[rule.table].name
        );
        // If the public rule is an ancestor's, the parent's own rule is either refused, or shares its rows on purpose.
        let is_leak = parent.is_personal && public.table == nth;
        let if_meant = self.how_to_share(rule, public, grounds).filter(|_| is_leak);
        Some(Surprise { text, if_meant })
    }

    fn is_unconditional(&self, rule: &Rule, grounds: &AllGrounds<'_>) -> bool {
        let is_open = |source: &Edge| {
            self.policy
                .rules_for(source.table)
                .iter()
                .any(|rule| self.is_unconditional(rule, grounds))
        };
        !grounds.excludes_strangers(rule)
            && rule.row_conditions.is_empty()
            && self.policy.source(rule).is_none_or(is_open)
    }
}

/// Whether `wide` makes the same comparisons with the same parent as `narrow`, and has no further condition.
fn covers(wide: &Rule, narrow: &Rule) -> bool {
    let mut conditions = wide.row_conditions.iter();
    joins(wide) == joins(narrow)
        && conditions.all(|condition| narrow.row_conditions.contains(condition))
}

/// A rule's parent, and the pairs of compared columns.
fn joins(rule: &Rule) -> Option<(usize, BTreeSet<(&str, &str)>)> {
    let parent = rule.parent()?;
    let pairs = rule.joined.iter().zip(&parent.columns);
    let pairs = pairs.map(|(own, (other, _))| (&*own.name, &**other));
    Some((parent.table, pairs.collect()))
}
