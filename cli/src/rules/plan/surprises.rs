//! Warnings about rules that work, but probably show more or less than their author meant.

use std::collections::BTreeSet;

use kvwatch_rows::schema::{Column, ForeignKey};

use super::tables::Planner;
use crate::args::Alias;
use crate::rules::policy::{Claim, Condition, Edge, Rule, Table};

/// The kinds of rules through which users get rows of a table, also those of its ancestors.
#[derive(Clone, Copy, Default)]
struct Grounds<'a> {
    /// A `public` rule whose rows reach users who do not own them.
    public: Option<&'a Rule>,
    is_personal: bool,
}

impl Planner<'_> {
    pub(super) fn warn_of_surprises(&mut self) {
        let mut warnings = Vec::new();
        let grounds = self.grounds();
        for rule in &self.policy.rules {
            let found = self
                .open_parent(rule)
                .or_else(|| self.shared_identity(rule))
                .or_else(|| self.public_parent(rule, &grounds))
                .into_iter()
                .chain(self.partial_key(rule));
            warnings.extend(found.map(|text| format!("{}: {text}", rule.label)));
        }
        for alias in &self.keys.rules.aliases {
            warnings.extend(
                self.ignored_where(alias)
                    .map(|text| format!("{}: {text}", alias.label)),
            );
        }
        for set in &self.keys.rules.sets {
            if !self
                .policy
                .granting()
                .any(|table| self.find(&set.name) == Some(table))
            {
                let label = &set.label;
                warnings.push(format!("{label}: no rule uses it, and a set is never served: compare with it, or make it an --alias"));
            }
        }
        self.warnings.extend(warnings);
    }

    /// A rule that was added to show all rows of a parent also hands out all their children.
    fn open_parent(&self, rule: &Rule) -> Option<String> {
        let nth = self.private_parent(rule)?;
        let parent = &self.policy.tables[nth];
        let rules = self.policy.rules_for(nth);
        let is_its_set = |table: &Table| table.is_set && table.original == parent.name;
        // Without any narrower rule, the children are meant to be public too.
        if rules.len() == 1 && !self.policy.tables.iter().any(is_its_set) {
            return None;
        }
        let open = &rules
            .iter()
            .find(|rule| self.is_unconditional(rule))?
            .label
            .line;
        // Without the comparison, the children of rows that the parent's --where hides would be public too.
        let alternative = if parent.conditions.is_empty() {
            ". If the rows are public, grant them without a comparison"
        } else {
            ""
        };
        Some(format!(
            "`{open}` gives every user all rows of `{}`, and with them all that this rule grants: compare with a set \
             that has the narrower rule, as in --set mine={}{alternative}",
            parent.name, parent.original
        ))
    }

    /// A parent that stands for the user, such as their row of `users`, has another rule that shows them other users.
    fn shared_identity(&self, rule: &Rule) -> Option<String> {
        let nth = self.private_parent(rule)?;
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
        let other = rules.iter().find(|rule| *rule != own)?;
        Some(format!(
            "it also follows `{}`, so users get its rows for each row of `{}` that they can read: to follow only `{}`, put \
             that rule on a set, as in --set me={}, and compare with the set",
            other.label.line, parent.name, own.label.line, parent.original
        ))
    }

    fn grounds(&self) -> Vec<Grounds<'_>> {
        let mut all = vec![Grounds::default(); self.policy.tables.len()];
        for rule in &self.policy.rules {
            let source = self.policy.source(rule);
            let inherited = source.map(|source| all[source.table]).unwrap_or_default();
            let own = &mut all[rule.table];
            if rule.is_public {
                own.public = Some(rule);
                continue;
            }
            own.is_personal |= rule.tests_user() || inherited.is_personal;
            // Conditions and roles admit a user to all rows of a rule. Only a comparison narrows them to her own.
            if rule.claims.is_empty() {
                own.public = own.public.or(inherited.public);
            }
        }
        all
    }

    /// A rule that was written for a user's own parents also follows the public ones.
    fn public_parent(&self, rule: &Rule, grounds: &[Grounds<'_>]) -> Option<String> {
        let nth = self.private_parent(rule)?;
        let public = grounds[nth].public?;
        let mut siblings = self.policy.rules_for(rule.table).iter();
        let is_meant = siblings.any(|sibling| sibling.is_public && covers(sibling, rule));
        if is_meant || rule.tests_user() || !grounds[nth].is_personal {
            return None;
        }
        Some(format!(
            "it also follows `{}`, so users get rows of `{}` that are not their own: to keep them private, compare with a set \
             that has only the personal rule. \"Children of public rows\" in the manual shows that, and how to share them",
            public.label.line, self.policy.tables[rule.table].name
        ))
    }

    /// The table whose key a rule compares with, if the rule follows all rules of that table.
    fn private_parent(&self, rule: &Rule) -> Option<usize> {
        let parent = rule
            .parent()
            .filter(|parent| !rule.is_public && self.identifies_row(parent))?;
        Some(parent.table)
    }

    fn is_unconditional(&self, rule: &Rule) -> bool {
        let is_open = |source: &Edge| {
            self.policy
                .rules_for(source.table)
                .iter()
                .any(|rule| self.is_unconditional(rule))
        };
        !rule.tests_user()
            && rule.row_conditions.is_empty()
            && self.policy.source(rule).is_none_or(is_open)
    }

    fn ignored_where(&self, alias: &Alias) -> Option<String> {
        let nth = self.find(&alias.name)?;
        let is_repeated = |column: &String| {
            let tests =
                |conditions: &[Condition]| conditions.iter().any(|own| own.column == *column);
            let mut rules = self.policy.rules_for(nth).iter();
            tests(&self.policy.tables[nth].conditions)
                || rules.all(|rule| tests(&rule.row_conditions))
        };
        let conditions = self.wheres.get(&self.policy.tables[nth].original)?;
        let ignored = conditions
            .iter()
            .filter(|condition| !is_repeated(&condition.column));
        let ignored = Vec::from_iter(ignored.map(|condition| &*condition.column));
        let first = ignored.first()?;
        Some(format!(
            "an alias ignores the --where of `{}` on `{}`: repeat it as --where {}.{first}=VALUE, or use --set if its rows only grant",
            alias.table,
            ignored.join("`, `"),
            alias.name
        ))
    }

    /// Finds a column that identifies a row only together with others, as a project's number does within its tenant.
    fn partial_key(&self, rule: &Rule) -> Option<String> {
        let own = Vec::from_iter(rule.compared().map(|column| &column.name));
        let in_source = || {
            let source = self
                .policy
                .source(rule)
                .filter(|source| !self.identifies_row(source))?;
            self.partial_id(
                source.table,
                &Vec::from_iter(source.columns.iter().map(|(name, _)| name)),
            )
        };
        let joined = self.partial_join(rule);
        let (column, key) = joined
            .or_else(|| self.partial_id(rule.table, &own))
            .or_else(in_source)?;
        let is_own = |(_, own): (_, &ForeignKey)| std::ptr::eq(own, key);
        let table = match self.policy.source(rule) {
            Some(source) if !self.foreign_keys(rule.table).any(is_own) => source.table,
            _ => rule.table,
        };
        let doubt = if joined.is_some() {
            ""
        } else {
            ". If it is a tenant's id, the rule is right, and a foreign key on that column alone ends this warning"
        };
        let all = Vec::from_iter(key.columns.iter().map(|(own, _)| &**own)).join(", ");
        Some(format!(
            "`{}.{}` is only a part of the foreign key ({all}), so users may also get the rows of each other `{}` with the \
             same value: compare all its columns with the same table, joined by `and`{doubt}",
            self.policy.tables[table].original, column.name, key.table
        ))
    }

    /// A foreign key to the rule's membership, of which the rule compares some pairs, and no unique one.
    fn partial_join(&self, rule: &Rule) -> Option<(&Column, &ForeignKey)> {
        let source = self
            .policy
            .source(rule)
            .filter(|source| !self.identifies_row(source))?;
        let is_joined = |(own, other): &(String, String)| {
            let mut pairs = rule.joined.iter().zip(&source.columns);
            pairs.any(|(left, (right, _))| {
                left.name.eq_ignore_ascii_case(own) && right.eq_ignore_ascii_case(other)
            })
        };
        let followed = self.foreign_keys(rule.table).filter(|(column, key)| {
            key.table
                .eq_ignore_ascii_case(&self.policy.tables[source.table].original)
                && pair(column, key).is_some_and(is_joined)
        });
        let followed = Vec::from_iter(followed);
        let is_whole = followed
            .iter()
            .any(|(_, key)| key.is_unique_alone || key.columns.iter().all(is_joined));
        followed.first().copied().filter(|_| !is_whole)
    }

    /// A column of a foreign key that is compared without the others.
    ///
    /// Comparing only the tenant with a claim or a third table is right. Only names tell it from the id, so doubt warns.
    fn partial_id(&self, table: usize, compared: &[&String]) -> Option<(&Column, &ForeignKey)> {
        let is_compared = |name: &str| {
            compared
                .iter()
                .any(|known| known.eq_ignore_ascii_case(name))
        };
        let is_whole = |key: &ForeignKey| {
            key.is_unique_alone || key.columns.iter().all(|(own, _)| is_compared(own))
        };
        self.foreign_keys(table).find(|(column, key)| {
            let mut ignored = key.columns.iter().filter(|(own, _)| !is_compared(own));
            // Any other noun, such as a team or a shop, may itself belong to a tenant.
            let name = column.name.to_ascii_lowercase();
            let is_id = |(_, referenced): &(String, String)| referenced.eq_ignore_ascii_case("id");
            let is_tenant = !pair(column, key).is_some_and(is_id)
                && (matches!(&*name, "tenant" | "tenant_id" | "tenantid") || ignored.all(is_id));
            is_compared(&column.name) && !is_tenant && !column.foreign_keys.iter().any(is_whole)
        })
    }

    fn foreign_keys(&self, table: usize) -> impl Iterator<Item = (&Column, &ForeignKey)> {
        let columns = self
            .catalog
            .get(&self.policy.tables[table].original)
            .unwrap_or_default();
        columns
            .iter()
            .flat_map(|column| column.foreign_keys.iter().map(move |key| (column, key)))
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

/// A column of a foreign key, with the column that it references.
fn pair<'a>(column: &Column, key: &'a ForeignKey) -> Option<&'a (String, String)> {
    key.columns
        .iter()
        .find(|(own, _)| own.eq_ignore_ascii_case(&column.name))
}
