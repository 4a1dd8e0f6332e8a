//! Rules that compare only a part of a key, and so may match the rows of other tenants.
//!
//! In the foreign key `(tenant, project)`, `tenant` is the *scope* of `project`: a project's value means something only
//! within its tenant. A rule that compares a column must also compare its scope, test it, or name it after `across`.

use kvwatch_rows::schema::{Column, ForeignKey};

use super::edit::rewrite;
use super::error::Leak;
use super::tables::Planner;
use crate::args::RuleFlag;
use crate::rules::policy::{Compared, Rule};

/// A column that a rule must use, and the problem if the rule ignores it.
type Scope = (String, String);

impl Planner<'_> {
    /// Refuses a rule that ignores the scope of a compared column, and an `across` that could pass for a test.
    pub(super) fn partial_key(&self, rule: &Rule, flag: &RuleFlag) -> Option<Leak> {
        let columns = self.catalog.get(&self.policy.tables[rule.table].original)?;
        let mut scopes = self.primary_scopes(rule, flag).unwrap_or_default();
        // The whole key of a parent is unique, whichever table a foreign key references.
        let parent = rule.parent().filter(|parent| self.identifies_row(parent));
        if !rule.follows_same_row && parent.is_none_or(|parent| parent.columns.len() > 1) {
            scopes.extend(self.foreign_scopes(rule));
        }
        for name in &flag.ignored {
            // Each column is accepted, so that the rule still starts after a unique index has ended a scope.
            let own = columns.iter().map(|column| &column.name);
            let mut known = own.chain(scopes.iter().map(|(scope, _)| scope));
            if flag.comparisons.is_empty() || !known.any(|known| known.eq_ignore_ascii_case(name)) {
                let text = "`across` tests nothing, and must name a key column that the rule's comparison omits: correct or remove it";
                return Some(Leak::new(&rule.label, text, Vec::new()));
            }
        }
        // The edit names every ignored column, so that it starts.
        let mut meant = flag.clone();
        let mut first = None;
        for (name, problem) in scopes {
            let is_it = |ignored: &String| ignored.eq_ignore_ascii_case(&name);
            if self.ignores(rule, &name) && !meant.ignored.iter().any(is_it) {
                meant.ignored.push(name);
                first.get_or_insert(problem);
            }
        }
        let edit = rewrite(&meant, &flag.table, None);
        let text = format!(
            "{}. If you mean it, write `{edit}`, which keeps them",
            first?
        );
        Some(Leak::new(&rule.label, text, Vec::new()))
    }

    /// The scopes in a rule such as `projects.slug=seen.slug`, where `seen` is another name for `projects`.
    fn primary_scopes(&self, rule: &Rule, flag: &RuleFlag) -> Option<Vec<Scope>> {
        let (source, tables) = (self.policy.source(rule)?, &self.policy.tables);
        // As in a foreign key, `id` counts as the last column.
        let mut key = Vec::from_iter(self.key(rule.table));
        key.sort_by_key(|column| (is_id(&column.name), column.in_key));
        let is_compared = |column: &&Column| {
            let mut pairs = rule.joined.iter().zip(&source.columns);
            pairs.any(|(own, (other, _))| own.name == column.name && *other == column.name)
        };
        let last = key.iter().rposition(is_compared)?;
        let name = &key[last].name;
        // Through a parent, such a rule means the same row. Through a membership, as in `members.project=mine.project`,
        // it means the other rows with that value.
        let mut parents = self.policy.rules.iter().filter_map(Rule::parent);
        let means_same_row = is_id(name) || parents.any(|parent| parent.table == source.table);
        if !means_same_row || tables[source.table].original != tables[rule.table].original {
            return None;
        }
        let whole = self.same_row(rule.table, &flag.table, self.typed_name(source.table));
        let problem = format!(
            "`{name}` is only a part of the primary key, so users would also get each other row with the same `{name}`: compare `{whole}`, which hides those rows"
        );
        let scope = |column: &&Column| (column.name.clone(), problem.clone());
        Some(key[..last].iter().map(scope).collect())
    }

    /// The scopes of the compared columns, in the foreign keys of both tables, and in the primary key of an `id`.
    fn foreign_scopes(&self, rule: &Rule) -> Vec<Scope> {
        let table = &self.policy.tables[rule.table].original;
        let is_whole = |key: &ForeignKey| {
            key.is_unique_alone || !key.columns.iter().any(|(own, _)| self.ignores(rule, own))
        };
        let mut scopes = Vec::new();
        for Compared { name, .. } in rule.compared() {
            // The rule's table has the foreign key, as in `tasks.project=projects.id`.
            let has_whole_key = self.foreign_keys(rule.table, name).iter().any(is_whole);
            if !has_whole_key {
                for (key, (own, _)) in self.earlier_columns(rule.table, name) {
                    scopes.push((own.clone(), describe(table, name, key)));
                }
            }
            let place = rule.joined.iter().position(|own| own.name == *name);
            let Some((source, place)) = self.policy.source(rule).zip(place) else {
                continue;
            };
            let (other, _) = &source.columns[place];
            // The other table has it, as in `projects.id=members.project`. If it references a third table, as in
            // `tasks.project=members.project`, it counts unless the rule compares a whole primary or foreign key.
            let is_own_key = self.key(rule.table).map(|column| &column.name).eq([name]);
            let is_exact = has_whole_key || is_own_key || self.identifies_row(source);
            let is_compared = |own: &str| source.columns.iter().any(|(name, _)| name == own);
            for (key, (own, referenced)) in self.earlier_columns(source.table, other) {
                // In the referenced table, only the referenced column is the tenant: `projects.home=members.tenant` scopes nothing.
                if key.table.eq_ignore_ascii_case(table) || (!is_compared(own) && !is_exact) {
                    let holder = &self.policy.tables[source.table].original;
                    scopes.push((referenced.clone(), describe(holder, other, key)));
                }
            }
            scopes.extend(self.id_scopes(rule.table, name));
            // A foreign key to the source has given its scopes above, under their names in the rule's table.
            let parent = &self.policy.tables[source.table].original;
            let keys = self.earlier_columns(rule.table, name);
            if !(keys.iter()).any(|(key, _)| key.table.eq_ignore_ascii_case(parent)) {
                let earlier = self.id_scopes(source.table, other).into_iter();
                scopes.extend(earlier.filter(|(scope, _)| !is_compared(scope)));
            }
        }
        scopes
    }

    /// The columns that precede `name` in a table's primary key, if `name` is an `id` that is not unique by itself.
    fn id_scopes(&self, nth: usize, name: &str) -> Vec<Scope> {
        let table = &self.policy.tables[nth].original;
        let problem = format!(
            "`{table}.{name}` is only a part of the primary key, so the rule may also match other rows with the same `{name}`: compare the earlier columns of that key too, joined by `and`, which hides those rows"
        );
        let is_it = |column: &&Column| is_id(name) && column.name == name && !column.is_unique;
        let place = self.key(nth).find(is_it).and_then(|id| id.in_key);
        let earlier = self.key(nth).filter(|column| column.in_key < place);
        Vec::from_iter(earlier.map(|column| (column.name.clone(), problem.clone())))
    }

    /// The pairs of columns that precede a column in its foreign keys. A column that is unique by itself needs none.
    fn earlier_columns(&self, nth: usize, name: &str) -> Vec<(&ForeignKey, &(String, String))> {
        let keys_of = |name: &str| self.foreign_keys(nth, name).iter();
        let mut earlier = Vec::new();
        for key in keys_of(name).filter(|_| !keys_of(name).any(|key| key.is_unique_alone)) {
            // In `(project, tenant)`, a `project` that references `id` or a unique column counts as the last one.
            let is_unique = |same: &ForeignKey| same.columns == key.columns && same.is_unique_alone;
            let mut pairs = Vec::from_iter(&key.columns);
            pairs.sort_by_key(|(own, referenced)| (is_id(referenced), keys_of(own).any(is_unique)));
            let pairs = pairs.into_iter().take_while(|(own, _)| own != name);
            earlier.extend(pairs.map(|pair| (key, pair)));
        }
        earlier
    }

    fn foreign_keys(&self, nth: usize, name: &str) -> &[ForeignKey] {
        let columns = self.catalog.get(&self.policy.tables[nth].original);
        let column = columns.and_then(|all| all.iter().find(|column| column.name == name));
        column.map_or(&[], |column| &column.foreign_keys)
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
         with the same value: compare all its columns with the same table, joined by `and`, which hides those rows",
        key.table
    )
}

fn is_id(name: &str) -> bool {
    name.eq_ignore_ascii_case("id")
}
