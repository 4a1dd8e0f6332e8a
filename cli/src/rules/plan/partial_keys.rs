//! Rules that compare only a part of a key, and so may match the rows of other tenants.
//!
//! In the foreign key `(tenant, project)`, `tenant` is the *scope* of `project`: a project's value means something only
//! within its tenant. A rule that compares a column must also compare its scope, test it, or name it after `any`.

use kvwatch_rows::schema::ForeignKey;

use super::edit::rewrite;
use super::error::Leak;
use super::tables::Planner;
use crate::args::RuleFlag;
use crate::rules::policy::{Compared, Rule};

/// A column that a rule must use, and the problem if the rule ignores it.
type Scope = (String, String);

impl Planner<'_> {
    /// Refuses a rule that ignores the scope of a compared column.
    pub(super) fn partial_key(&self, rule: &Rule, flag: &RuleFlag) -> Option<Leak> {
        let mut scopes = self.primary_scopes(rule, flag).unwrap_or_default();
        // The whole key of a parent is unique, whichever table a foreign key references.
        let parent = rule.parent().filter(|parent| self.identifies_row(parent));
        if !rule.follows_same_row && parent.is_none_or(|parent| parent.columns.len() > 1) {
            scopes.extend(self.foreign_scopes(rule));
        }
        // The edit names every ignored column, so that it starts.
        let mut meant = flag.clone();
        let mut first = None;
        for (name, problem) in scopes {
            let is_meant = meant.any.iter().any(|any| any.eq_ignore_ascii_case(&name));
            if self.ignores(rule, &name) && !is_meant {
                meant.any.push(name);
                first.get_or_insert(problem);
            }
        }
        let edit = rewrite(&meant, &flag.table, None);
        let text = format!("{}. If you mean it, write `{edit}`", first?);
        Some(Leak::new(&rule.label, text, Vec::new()))
    }

    /// The scopes in a rule such as `projects.slug=seen.slug`, where `seen` is another name for `projects`.
    ///
    /// The schema lacks the order of a primary key, so each of its columns except `id` may be a scope.
    fn primary_scopes(&self, rule: &Rule, flag: &RuleFlag) -> Option<Vec<Scope>> {
        let (source, tables) = (self.policy.source(rule)?, &self.policy.tables);
        let compared = self.key(rule.table).filter(|column| {
            let mut pairs = rule.joined.iter().zip(&source.columns);
            tables[source.table].original == tables[rule.table].original
                && pairs.any(|(own, (other, _))| own.name == column.name && *other == column.name)
                && (is_id(&column.name)
                    || !column.foreign_keys.iter().any(|key| key.is_unique_alone))
        });
        let name = &compared.max_by_key(|column| is_id(&column.name))?.name;
        let key = self.key(rule.table).map(|column| &column.name);
        let ignored = Vec::from_iter(key.filter(|key| !is_id(key) && self.ignores(rule, key)));
        // `members.project=mine.project` shows teammates: it ignores only the column that picks the user's memberships.
        // Through a parent, a rule of this shape means the same row.
        let rules = self.policy.rules_for(source.table).iter();
        let picking = rules.flat_map(Rule::compared).map(|column| &column.name);
        let picking = Vec::from_iter(picking.filter(|name| self.ignores(rule, name)));
        let mut parents = self.policy.rules.iter().filter_map(Rule::parent);
        let is_parent = parents.any(|parent| parent.table == source.table);
        if !is_id(name) && !is_parent && ignored.len() == 1 && ignored == picking {
            return None;
        }
        let whole = self.same_row(rule.table, &flag.table, self.typed_name(source.table));
        let problem = format!(
            "`{name}` is only a part of the primary key, so users would also get each other row with the same `{name}`: compare `{whole}`"
        );
        let scope = |name: &String| (name.clone(), problem.clone());
        Some(ignored.into_iter().map(scope).collect())
    }

    /// The scopes of the compared columns, in the foreign keys of both tables.
    fn foreign_scopes(&self, rule: &Rule) -> Vec<Scope> {
        let table = &self.policy.tables[rule.table].original;
        let is_whole = |key: &ForeignKey| {
            key.is_unique_alone || !key.columns.iter().any(|(own, _)| self.ignores(rule, own))
        };
        let mut scopes = Vec::new();
        for column in self.catalog.get(table).unwrap_or_default() {
            let is_it = |compared: &Compared| compared.name == column.name;
            if !rule.compared().any(is_it) || column.foreign_keys.iter().any(is_whole) {
                continue;
            }
            // The rule's table has the foreign key, as in `tasks.project=projects.id`.
            for (key, (own, _)) in self.earlier_columns(rule.table, &column.name) {
                scopes.push((own.clone(), describe(table, &column.name, key)));
            }
            let place = rule.joined.iter().position(is_it);
            let Some((source, place)) = self.policy.source(rule).zip(place) else {
                continue;
            };
            // The other table has it, as in `projects.id=members.project`. If it references a third table, as in
            // `tasks.project=members.project`, it counts unless the rule compares a whole primary key.
            let is_exact = self.identifies_row(source) || self.key(rule.table).eq([column]);
            let (other, _) = &source.columns[place];
            for (key, (own, referenced)) in self.earlier_columns(source.table, other) {
                let is_compared = source.columns.iter().any(|(name, _)| name == own);
                if !is_compared && (key.table.eq_ignore_ascii_case(table) || !is_exact) {
                    let holder = &self.policy.tables[source.table].original;
                    scopes.push((referenced.clone(), describe(holder, other, key)));
                }
            }
        }
        scopes
    }

    /// The pairs of columns that precede a column in its foreign keys. A reference to `id` counts as the last pair.
    fn earlier_columns(&self, nth: usize, name: &str) -> Vec<(&ForeignKey, &(String, String))> {
        let columns = self.catalog.get(&self.policy.tables[nth].original);
        let keys_of = |name: &str| {
            let column = columns
                .into_iter()
                .flatten()
                .find(|column| column.name == name);
            column.map_or(&[][..], |column| &column.foreign_keys)
        };
        let mut earlier = Vec::new();
        for key in keys_of(name) {
            let mut pairs = Vec::from_iter(&key.columns);
            pairs.sort_by_key(|(_, referenced)| is_id(referenced));
            // In `(project, tenant)`, a `project` that is unique by itself is no scope of the tenant.
            let is_unique = |same: &ForeignKey| same.columns == key.columns && same.is_unique_alone;
            let pairs = pairs.into_iter().take_while(|(own, _)| own != name);
            let pairs = pairs.filter(|(own, _)| !keys_of(own).iter().any(is_unique));
            earlier.extend(pairs.map(|pair| (key, pair)));
        }
        earlier.retain(|_| !keys_of(name).iter().any(|key| key.is_unique_alone));
        earlier
    }

    /// Whether a rule neither compares nor tests a column.
    fn ignores(&self, rule: &Rule, name: &str) -> bool {
        let wheres = &self.policy.tables[rule.table].conditions;
        let tested = rule.row_conditions.iter().chain(wheres);
        let compared = rule.compared().map(|own| &own.name);
        let mut used = compared.chain(tested.map(|test| &test.column));
        !used.any(|used| used.eq_ignore_ascii_case(name))
    }
}

fn describe(table: &str, column: &str, key: &ForeignKey) -> String {
    let all = Vec::from_iter(key.columns.iter().map(|(own, _)| &**own)).join(", ");
    format!(
        "`{table}.{column}` is only a part of the foreign key ({all}), so users may also get the rows of each other `{}` \
         with the same value: compare all its columns with the same table, joined by `and`",
        key.table
    )
}

fn is_id(name: &str) -> bool {
    name.eq_ignore_ascii_case("id")
}
