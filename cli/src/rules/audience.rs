//! The tables of which anybody may read rows, from the rules alone.
//!
//! A *visitor* has no token. A *stranger* has one that meets `require`, but none of her claims equals a value in any row.

use std::collections::BTreeSet;

use super::policy::{Policy, Rule};
use crate::args::Condition;

/// Conditions on claims, which must all hold.
type Conditions = BTreeSet<String>;
/// A stranger gets rows only if she meets one of these. Without any, she gets none.
type Ways = BTreeSet<Conditions>;

const STRANGER: &str = "a stranger who signs up";

impl Policy {
    /// One line for visitors and one for strangers, unless they can read nothing.
    pub(crate) fn audience(&self) -> Vec<String> {
        let ways = self.ways();
        let mut of_visitors = BTreeSet::new();
        let mut of_strangers = BTreeSet::new();
        for (nth, table) in self.tables.iter().enumerate() {
            if table.is_set {
                continue;
            }
            if self.rules_for(nth).iter().any(|rule| rule.is_public) {
                of_visitors.insert(table.name.clone());
            }
            of_strangers.extend(describe(&table.name, &ways[nth]));
        }
        let readers = [("a visitor", of_visitors), (STRANGER, of_strangers)];
        readers
            .into_iter()
            .filter(|(_, tables)| !tables.is_empty())
            .map(|(reader, tables)| {
                format!(
                    "{reader} may read rows of: {}",
                    Vec::from_iter(tables).join(", ")
                )
            })
            .collect()
    }

    /// Names the strangers who may get rows through any of these rules.
    pub(super) fn describe_strangers(&self, ids: &[usize]) -> Option<String> {
        let ways = self.ways();
        let through = |id: &usize| self.ways_through(&self.rules[*id], &ways);
        describe(STRANGER, &ids.iter().flat_map(through).collect())
    }

    /// The ways to the rows of each table.
    fn ways(&self) -> Vec<Ways> {
        let mut ways = vec![Ways::new(); self.tables.len()];
        for rule in &self.rules {
            let own = self.ways_through(rule, &ways);
            ways[rule.table].extend(own);
        }
        ways
    }

    /// `ways` is complete for the tables that the rule reads.
    fn ways_through(&self, rule: &Rule, ways: &[Ways]) -> Ways {
        if !rule.claims.is_empty() {
            return Ways::new();
        }
        let conditions = rule.token_conditions.iter().map(Condition::on_claim);
        let mut needed = Conditions::from_iter(conditions);
        let mut choice = None;
        let roles = rule.roles.iter().map(|role| &self.edges[*role]);
        for edge in self.source(rule).into_iter().chain(roles) {
            let inherited = &ways[edge.table];
            match inherited.first() {
                None => return Ways::new(),
                Some(first) if first.is_empty() => {}
                Some(only) if inherited.len() == 1 => needed.extend(only.iter().cloned()),
                Some(_) => choice = Some(inherited),
            }
        }
        // All combinations could be exponentially many. Leaving a choice out only overstates what a stranger gets.
        match choice {
            Some(choice) if needed.is_empty() => choice.clone(),
            _ => Ways::from([needed]),
        }
    }
}

fn describe(name: &str, ways: &Ways) -> Option<String> {
    // A way without conditions sorts first.
    if ways.first()?.is_empty() {
        return Some(name.to_owned());
    }
    let ways = ways
        .iter()
        .map(|conditions| Vec::from_iter(conditions.iter().cloned()).join(" and "));
    Some(format!("{name} (if {})", Vec::from_iter(ways).join(" or ")))
}
