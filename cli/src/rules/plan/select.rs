//! The keys that `--where` and `--prefix` select without rules.

use kvwatch::{Selector, SelectorPart};
use kvwatch_rows::{KeyColumn, RowKey, table};

use super::catalog::table_name;
use super::error::{Cause, PlanError};
use super::tables::{Keyed, Planner};
use crate::args::Condition;
use crate::rules::constant::Padding;

impl Planner<'_> {
    /// Narrows each table of `--key` to its prefixes and conditions, if it has any.
    ///
    /// A condition on any other column filters the rows, and leaves the selector as it is.
    pub(super) fn narrow(&mut self, keyed: &[Keyed]) -> Result<Selector, PlanError> {
        let mut key_conditions = Vec::new();
        for condition in &self.keys.conditions {
            let has_column = |to: &Keyed| {
                to.columns
                    .iter()
                    .any(|(column, _)| self.applies(condition, to, column))
            };
            if keyed.iter().any(has_column) {
                key_conditions.push(condition);
            } else {
                self.add_filter(condition)
                    .map_err(|cause| cause.at(&condition.label))?;
            }
        }
        let mut narrowed = Vec::new();
        let mut chosen = Vec::new();
        for to in keyed {
            let (mut own, filters_rows) = self.by_values(to)?;
            for (name, rest) in self
                .keys
                .prefixes
                .iter()
                .filter_map(|prefix| prefix.split_once('/'))
            {
                if self.find(name) == self.find(&to.table) {
                    let label = format!("--prefix {name}/{rest}");
                    if filters_rows {
                        return Err(Cause::PrefixBesideFilter(to.table.clone()).at(label));
                    }
                    own.push(by_prefix(to, rest).map_err(|cause| cause.at(label))?);
                }
            }
            if own.is_empty() && !key_conditions.is_empty() {
                return Err(
                    Cause::NotNarrowed(to.table.clone(), to.columns[0].0.clone()).at("--where"),
                );
            }
            narrowed.extend((!own.is_empty()).then(|| table(&to.table)));
            chosen.append(&mut own);
        }
        for condition in key_conditions {
            self.refuse_skipped_table(condition, keyed)?;
        }
        if narrowed.is_empty() {
            return Ok(self.catalog.followed.clone());
        }
        let others = self.catalog.followed.parts().map(|part| match part {
            SelectorPart::Prefix(prefix) => Selector::prefix(prefix),
            SelectorPart::Range(start, end) => Selector::range(start..end),
            _ => Selector::all(),
        });
        let others = Vec::from_iter(others.filter(|other| !narrowed.contains(other)));
        if others
            .iter()
            .any(|other| narrowed.iter().any(|table| other.covers(table)))
        {
            return Err(Cause::AmongAllKeys.at("--key"));
        }
        Ok(Selector::any(others.into_iter().chain(chosen)))
    }

    /// Refuses a condition without a table if it would leave a table with that column unfiltered.
    fn refuse_skipped_table(
        &self,
        condition: &Condition,
        keyed: &[Keyed],
    ) -> Result<(), PlanError> {
        let column = &condition.name;
        if column.contains('.') {
            return Ok(());
        }
        for table in self.catalog.followed.parts().filter_map(table_name) {
            let is_column = |name: &str| name.eq_ignore_ascii_case(column);
            let is_narrowed = keyed
                .iter()
                .any(|to| to.table == table && to.columns.iter().any(|(name, _)| is_column(name)));
            let has_own_condition = self.keys.conditions.iter().any(|other| {
                let named = other.name.rsplit_once('.').filter(|_| !other.is_negated);
                named.is_some_and(|(owner, name)| self.spell(owner) == table && is_column(name))
            });
            if !is_narrowed && !has_own_condition && self.catalog.may_have(&table, column) {
                let column = column.clone();
                return Err(Cause::SkipsTable { table, column }.at(&condition.label));
            }
        }
        Ok(())
    }

    fn applies(&self, condition: &Condition, to: &Keyed, column: &str) -> bool {
        let (table, name) = condition
            .name
            .rsplit_once('.')
            .unwrap_or((&to.table, &condition.name));
        !condition.is_negated
            && name.eq_ignore_ascii_case(column)
            && self.find(table) == self.find(&to.table)
    }

    /// Selects each combination of the values of the leading columns.
    ///
    /// No prefix covers both `1.5` and `1.50`. From such a column on, the conditions filter rows, and this also returns `true`.
    fn by_values(&mut self, to: &Keyed) -> Result<(Vec<Selector>, bool), PlanError> {
        let nth = self.add(&to.table);
        let mut keys = vec![RowKey::new(&to.table)];
        let mut skipped = None;
        let mut filters_rows = false;
        for (name, _) in &to.columns {
            let column = self.column(nth, name).unwrap_or_default();
            let mut longer = Vec::new();
            for condition in &self.keys.conditions {
                if !self.applies(condition, to, name) {
                    continue;
                }
                let label = &condition.label;
                filters_rows |= self.padding(&column) != Padding::None;
                if filters_rows {
                    self.restrict(nth, name, condition)
                        .map_err(|cause| cause.at(label))?;
                    continue;
                }
                if let Some(skipped) = skipped {
                    return Err(Cause::SkipsColumn(to.table.clone(), skipped).at(label));
                }
                if condition.is_null {
                    self.warnings.insert(format!(
                        "{label}: in a column of --key, this is text: for rows without a value, use --prefix, as in {}/NULL,",
                        to.table
                    ));
                }
                for cell in self
                    .values(nth, &column, &condition.value, label)
                    .map_err(|cause| cause.at(label))?
                {
                    longer.extend(
                        keys.iter()
                            .map(|key| key.clone().column(KeyColumn(cell.clone()))),
                    );
                }
            }
            if longer.is_empty() {
                skipped.get_or_insert_with(|| name.clone());
            } else {
                keys = longer;
            }
        }
        let selected = keys.iter().filter(|key| filters_rows || !key.is_empty());
        Ok((selected.map(RowKey::prefix).collect(), filters_rows))
    }
}

/// Refuses a prefix that ends within a column of `--key`, because `todos/1` would also select user 10.
fn by_prefix(to: &Keyed, rest: &str) -> Result<Selector, Cause> {
    if let Some((column, _)) = to.columns.get(rest.matches(',').count())
        && let Some(value) = rest.rsplit(',').next().filter(|value| !value.is_empty())
    {
        return Err(Cause::WithinColumn(column.clone(), value.to_owned()));
    }
    let start = RowKey::new(&to.table).to_bytes();
    Ok(Selector::prefix([&start, rest.as_bytes()].concat()))
}
