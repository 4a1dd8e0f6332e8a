//! Rules that compare only a part of a key, and so may match the rows of other tenants.

use kvwatch_rows::schema::{Column, ForeignKey, Kind};

use super::edit::with_conditions;
use super::error::Leak;
use super::tables::Planner;
use crate::args::RuleFlag;
use crate::rules::policy::{Claim, Rule};

impl Planner<'_> {
    /// Refuses `projects.id=seen.id` for a set of `projects` if the primary key has further columns that the rule ignores.
    pub(super) fn id_of_own_table(&self, rule: &Rule, flag: &RuleFlag) -> Option<Leak> {
        let source = self.policy.source(rule)?;
        let tables = &self.policy.tables;
        let is_id = |name: &str| name.eq_ignore_ascii_case("id");
        let mut pairs = rule.joined.iter().zip(&source.columns);
        let compares_ids = pairs.any(|(own, (other, _))| is_id(&own.name) && is_id(other));
        let key = Vec::from_iter(self.key(rule.table).map(|column| &*column.name));
        let ignored = key.iter().filter(|name| self.ignores(rule, name));
        let tests = Vec::from_iter(ignored.map(|name| format!("{name}!=NULL")));
        let is_own = tables[source.table].original == tables[rule.table].original;
        if !is_own || !compares_ids || !key.iter().any(|name| is_id(name)) || tests.is_empty() {
            return None;
        }
        let text = format!(
            "`id` is only a part of the primary key, so users would also get each other row with the same `id`: compare \
             `{}`. If you mean it, write `{}`",
            self.same_row(rule.table, &flag.table, self.typed_name(source.table)),
            with_conditions(flag, &tests),
        );
        Some(Leak::new(&rule.label, text, Vec::new()))
    }

    /// Refuses a compared column that references `id`, if the rule ignores another column of that foreign key.
    pub(super) fn id_without_tenant(&self, rule: &Rule, flag: &RuleFlag) -> Option<Leak> {
        let source = self.policy.source(rule);
        // An issuer's `sub` is unique in all its tenants. Only an application that numbers its users may repeat one.
        let is_global = |claim: &Claim| names_user(claim) && claim.column.kind != Kind::Integer;
        if rule.follows_same_row || rule.claims.iter().any(is_global) {
            return None;
        }
        // The whole key of a parent is unique, whichever table the foreign key references.
        if source.is_some_and(|source| source.columns.len() == 1 && self.identifies_row(source)) {
            return None;
        }
        let table = &self.policy.tables[rule.table];
        let is_compared = |name: &str| {
            rule.compared()
                .any(|own| own.name.eq_ignore_ascii_case(name))
        };
        let is_ignored = |name: &&str| self.ignores(rule, name);
        let is_partial_id = |column: &Column, key: &ForeignKey| {
            pair(column, key).is_some_and(|(_, referenced)| referenced.eq_ignore_ascii_case("id"))
                && !column.foreign_keys.iter().any(|key| key.is_unique_alone)
                && !is_uuid(column)
        };
        let refuse = |holder: usize, column: &Column, key: &ForeignKey, ignored: Vec<&str>| {
            let tests = Vec::from_iter(ignored.iter().map(|name| format!("{name}!=NULL")));
            let all = Vec::from_iter(key.columns.iter().map(|(own, _)| &**own)).join(", ");
            let text = format!(
                "`{}.{}` is only a part of the foreign key ({all}), so users may also get the rows of each other `{}` with \
                 the same value: compare all its columns with the same table, joined by `and`. If you mean it, write `{}`",
                self.policy.tables[holder].original,
                column.name,
                key.table,
                with_conditions(flag, &tests),
            );
            (!tests.is_empty()).then(|| Leak::new(&rule.label, text, Vec::new()))
        };
        // The rule's table has the foreign key, as in `tasks.project=projects.id`.
        for (column, key) in self.foreign_keys(rule.table) {
            let ignored =
                |key: &'_ ForeignKey| key.columns.iter().any(|(own, _)| is_ignored(&&**own));
            if is_compared(&column.name)
                && is_partial_id(column, key)
                && column.foreign_keys.iter().all(ignored)
            {
                let names = key.columns.iter().map(|(own, _)| &**own);
                return refuse(rule.table, column, key, names.filter(is_ignored).collect());
            }
        }
        // The other table has it, as in `projects.id=members.project`.
        let source = source?;
        self.foreign_keys(source.table).find_map(|(column, key)| {
            let is_followed = key.table.eq_ignore_ascii_case(&table.original)
                && is_compared("id")
                && source.columns.iter().any(|(name, _)| *name == column.name);
            if !is_followed || !is_partial_id(column, key) {
                return None;
            }
            let names = key.columns.iter().map(|(_, referenced)| &**referenced);
            refuse(
                source.table,
                column,
                key,
                names.filter(is_ignored).collect(),
            )
        })
    }

    /// Whether a rule neither compares nor tests a column.
    fn ignores(&self, rule: &Rule, name: &str) -> bool {
        let table = &self.policy.tables[rule.table];
        let tested = rule
            .row_conditions
            .iter()
            .chain(&table.conditions)
            .map(|test| &test.column);
        let mut used = rule.compared().map(|own| &own.name).chain(tested);
        !used.any(|used| used.eq_ignore_ascii_case(name))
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

/// Whether a claim stands for the user, and not for something that users share, such as `token.org`. Only its name tells.
fn names_user(claim: &Claim) -> bool {
    let last = claim
        .path
        .rsplit(['.', '/', ':'])
        .next()
        .unwrap_or_default();
    let letters = last.to_ascii_lowercase().replace(['_', '-'], "");
    let endings = ["email", "userid", "username"];
    matches!(&*letters, "sub" | "uid" | "oid") || endings.iter().any(|end| letters.ends_with(end))
}

/// Two tenants do not get the same UUID by chance. SQLite has no such type, so only the declared name tells there.
fn is_uuid(column: &Column) -> bool {
    column.kind == Kind::Uuid || column.type_name.eq_ignore_ascii_case("uuid")
}

/// A column of a foreign key, with the column that it references.
fn pair<'a>(column: &Column, key: &'a ForeignKey) -> Option<&'a (String, String)> {
    key.columns
        .iter()
        .find(|(own, _)| own.eq_ignore_ascii_case(&column.name))
}
