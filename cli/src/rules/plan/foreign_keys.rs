//! Rules that compare only a part of a foreign key, and so may match the rows of other tenants.

use kvwatch_rows::schema::{Column, ForeignKey, Kind};

use super::grounds::names_user;
use super::surprises::{Surprise, with_condition};
use super::tables::Planner;
use crate::rules::policy::{Claim, Rule};

impl Planner<'_> {
    pub(super) fn partial_key(&self, rule: &Rule) -> Option<Surprise> {
        self.id_without_tenant(rule).or_else(|| {
            let text = self.doubtful_key(rule)?;
            Some(Surprise {
                text,
                if_meant: None,
            })
        })
    }

    /// Refuses a compared column that references `id`, if the rule ignores another column of that foreign key.
    fn id_without_tenant(&self, rule: &Rule) -> Option<Surprise> {
        let source = self.policy.source(rule);
        // An issuer's `sub` is unique in all its tenants. Only an application that numbers its users may repeat one.
        let is_global = |claim: &Claim| names_user(claim) && claim.column.kind != Kind::Integer;
        if rule.claims.iter().any(is_global) {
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
        let is_ignored = |name: &&str| {
            let mut conditions = rule.row_conditions.iter().chain(&table.conditions);
            !is_compared(name)
                && !conditions.any(|condition| condition.column.eq_ignore_ascii_case(name))
        };
        let is_partial_id = |column: &Column, key: &ForeignKey| {
            pair(column, key).is_some_and(|(_, referenced)| referenced.eq_ignore_ascii_case("id"))
                && !column.foreign_keys.iter().any(|key| key.is_unique_alone)
                && !is_uuid(column)
        };
        let refuse = |holder: usize, column: &Column, key: &ForeignKey, ignored: Vec<&str>| {
            let tests = Vec::from_iter(ignored.iter().map(|name| format!("{name}!=NULL")));
            (!tests.is_empty()).then(|| Surprise {
                text: self.describe_part(holder, column, key),
                if_meant: Some(format!(
                    "write `{}`",
                    with_condition(rule, &tests.join(" and "))
                )),
            })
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

    fn describe_part(&self, table: usize, column: &Column, key: &ForeignKey) -> String {
        let all = Vec::from_iter(key.columns.iter().map(|(own, _)| &**own)).join(", ");
        format!(
            "`{}.{}` is only a part of the foreign key ({all}), so users may also get the rows of each other `{}` with the \
             same value: compare all its columns with the same table, joined by `and`",
            self.policy.tables[table].original, column.name, key.table
        )
    }

    /// Finds a column that identifies a row only together with others, as a project's number does within its tenant.
    fn doubtful_key(&self, rule: &Rule) -> Option<String> {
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
        Some(self.describe_part(table, column, key) + doubt)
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
