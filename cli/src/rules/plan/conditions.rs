//! The conditions on columns: those of `--where` that test rows, and those after `if`.

use std::collections::BTreeSet;

use kvwatch_rows::encoding::Cell;
use kvwatch_rows::schema::Kind;

use super::catalog::table_name;
use super::error::{Cause, PlanError};
use super::tables::Planner;
use crate::args::{self, Label, RuleFlag};
use crate::rules::constant::Constant;
use crate::rules::policy::Condition;

impl<'a> Planner<'a> {
    /// Adds each `--where` beside rules. A set must meet its own and those of its table or alias.
    pub(super) fn add_wheres(&mut self) -> Result<(), PlanError> {
        for flag in &self.keys.conditions {
            self.add_where(flag)
                .map_err(|cause| cause.at(&flag.label))?;
        }
        for nth in 0..self.policy.tables.len() {
            let base = self.spell(self.keys.rules.base(&self.policy.tables[nth].name));
            let table = &mut self.policy.tables[nth];
            let inherited = self.wheres.get(&base).filter(|_| table.is_set);
            let all = self.wheres.get(&table.name).into_iter().chain(inherited);
            table.conditions = all.flatten().cloned().collect();
        }
        Ok(())
    }

    fn add_where(&mut self, flag: &'a args::Condition) -> Result<(), Cause> {
        let (table, column) = flag.name.rsplit_once('.').ok_or(Cause::NotServed)?;
        let name = self.spell(table);
        let nth = self.find_or_set(table).ok_or(Cause::NotServed)?;
        let condition = self.filter(nth, column, flag)?;
        self.where_flags
            .push((name.clone(), condition.column.clone(), flag));
        add_alternative(self.wheres.entry(name).or_default(), condition);
        Ok(())
    }

    /// Adds a `--where` without rules to its table, or to every table if it names none.
    pub(super) fn add_filter(&mut self, flag: &args::Condition) -> Result<(), Cause> {
        if let Some((table, column)) = flag.name.rsplit_once('.') {
            if self.find(table).is_none() && !self.catalog.follows(table) {
                return Err(Cause::NotChosen(table.to_owned()));
            }
            let nth = self.add(table);
            return self.restrict(nth, column, flag);
        }
        let tables: Option<BTreeSet<_>> = self.catalog.followed.parts().map(table_name).collect();
        let tables = Vec::from_iter(
            tables
                .ok_or(Cause::NoTables)?
                .iter()
                .map(|name| self.add(name)),
        );
        let (having, lacking): (Vec<usize>, Vec<usize>) = tables
            .iter()
            .partition(|nth| self.column(**nth, &flag.name).is_ok());
        // Skipping a table would silently show all its rows.
        if let (Some(having), Some(lacking)) = (having.first(), lacking.first()) {
            return Err(Cause::NotInEveryTable {
                column: flag.name.clone(),
                having: self.policy.tables[*having].name.clone(),
                lacking: self.policy.tables[*lacking].name.clone(),
            });
        }
        tables
            .into_iter()
            .try_for_each(|nth| self.restrict(nth, &flag.name, flag))
    }

    /// Leaves out the rows that fail a `--where`.
    pub(super) fn restrict(
        &mut self,
        nth: usize,
        column: &str,
        flag: &args::Condition,
    ) -> Result<(), Cause> {
        let condition = self.filter(nth, column, flag)?;
        add_alternative(&mut self.policy.tables[nth].conditions, condition);
        Ok(())
    }

    fn filter(
        &mut self,
        nth: usize,
        column: &str,
        flag: &args::Condition,
    ) -> Result<Condition, Cause> {
        if let Err(cause) = self.check_constant(flag) {
            self.warnings.insert(format!("{}: {cause}", flag.label));
        }
        self.condition(nth, column, flag, &flag.label)
    }

    /// Checks all conditions of a rule, and returns those on columns.
    pub(super) fn rule_conditions(
        &mut self,
        nth: usize,
        rule: &RuleFlag,
    ) -> Result<Vec<Condition>, Cause> {
        rule.columns
            .iter()
            .chain(&rule.claims)
            .try_for_each(|flag| self.check_constant(flag))?;
        let mut conditions: Vec<Condition> = Vec::new();
        for flag in &rule.columns {
            let (table, column) = flag
                .name
                .rsplit_once('.')
                .unwrap_or((&rule.table, &flag.name));
            if self.find(table) != Some(nth) {
                return Err(Cause::OtherTable(table.to_owned()));
            }
            let new = self.condition(nth, column, flag, &rule.label)?;
            let excludes = |known: &Condition| {
                let shares_value = !known.values.is_disjoint(&new.values);
                known.column == new.column && shares_value == (known.is_negated != new.is_negated)
            };
            if conditions.iter().any(excludes) {
                return Err(Cause::Contradiction(new.column));
            }
            conditions.push(new);
        }
        Ok(conditions)
    }

    /// Refuses a value that names a claim or a column, because it would only be compared as text.
    fn check_constant(&self, flag: &args::Condition) -> Result<(), Cause> {
        let table = flag
            .value
            .rsplit_once('.')
            .and_then(|(table, _)| self.find(table));
        if flag.quote.is_none() && (flag.value.starts_with("token.") || table.is_some()) {
            return Err(Cause::NoConstant(flag.value.clone()));
        }
        Ok(())
    }

    fn condition(
        &mut self,
        nth: usize,
        column: &str,
        flag: &args::Condition,
        label: &Label,
    ) -> Result<Condition, Cause> {
        let column = self.column(nth, column)?;
        let mut values = vec![Cell::Null];
        if !flag.is_null {
            values = self.values(nth, &column, &flag.value, label)?;
            let real = flag.value.parse().ok().filter(|real: &f64| !real.is_nan());
            values.extend(real.map(Cell::Real));
            if self.catalog.columns.is_none() {
                // Another server sends no types, and its database may keep a boolean in either form.
                let convert = |kind: Kind| kind.convert(Cell::Text(flag.value.clone().into()));
                values.extend([Kind::Boolean, Kind::Bit].into_iter().filter_map(convert));
            }
            let is_text = |cell: &Cell| matches!(cell, Cell::Text(_));
            if matches!(column.kind, Kind::Bit | Kind::Integer) && values.iter().all(is_text) {
                return Err(Cause::NoText);
            }
        }
        let padding = self.padding(&column);
        let values = values.into_iter().map(|cell| Constant(padding.strip(cell)));
        Ok(Condition {
            column: column.name,
            values: values.collect(),
            padding,
            is_negated: flag.is_negated,
        })
    }
}

/// Several values for one column are alternatives.
fn add_alternative(conditions: &mut Vec<Condition>, new: Condition) {
    let is_same =
        |known: &&mut Condition| known.column == new.column && known.is_negated == new.is_negated;
    match conditions.iter_mut().find(is_same) {
        Some(known) => known.values.extend(new.values),
        None => conditions.push(new),
    }
}
