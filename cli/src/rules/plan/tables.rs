//! The tables that the flags derive, with their keys and columns.

use std::collections::{BTreeMap, BTreeSet};

use kvwatch_rows::encoding::{Cell, table_prefix};
use kvwatch_rows::schema::{Column, Kind};

use super::catalog::{Catalog, TableNames};
use super::error::{Cause, PlanError};
use crate::args::{self, KeyColumns, Keys, Label, RuleFlag};
use crate::database::find_column;
use crate::rules::policy::{Condition, Policy, Table};
use crate::rules::value;

/// A table with columns before its primary key.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Keyed {
    /// The name in keys.
    pub(crate) table: String,
    pub(crate) columns: Vec<(String, Kind)>,
}

pub(super) struct Planner<'a> {
    pub(super) keys: &'a Keys,
    pub(super) catalog: &'a Catalog,
    pub(super) policy: Policy,
    /// Each rule of the policy, as it was written.
    pub(super) flags: Vec<&'a RuleFlag>,
    /// Each `--where` beside rules, after the name and the column that it tests.
    pub(super) where_flags: Vec<(String, String, &'a args::Condition)>,
    /// The conditions of `--where` beside rules, by the name that they test. It may be a table that only sets use.
    pub(super) wheres: BTreeMap<String, Vec<Condition>>,
    /// The positions of the tables that any rule compares with, or uses as a role.
    pub(super) sources: BTreeSet<usize>,
    pub(super) warnings: BTreeSet<String>,
    /// The types and words that the server must spell.
    pub(super) constants: BTreeSet<(String, String)>,
}

impl<'a> Planner<'a> {
    /// Resolves the rules and the columns.
    pub(super) fn resolve(keys: &'a Keys, catalog: &'a Catalog) -> Result<Self, PlanError> {
        let mut planner = Self::new(keys, catalog)?;
        planner.add_rules()?;
        planner.choose_columns()?;
        Ok(planner)
    }

    /// Starts with the tables of `--key`.
    fn new(keys: &'a Keys, catalog: &'a Catalog) -> Result<Self, PlanError> {
        let mut planner = Self {
            keys,
            catalog,
            policy: Policy::default(),
            flags: Vec::new(),
            where_flags: Vec::new(),
            wheres: BTreeMap::new(),
            sources: BTreeSet::new(),
            warnings: BTreeSet::new(),
            constants: BTreeSet::new(),
        };
        for flag in &keys.key_columns {
            if planner.find(&flag.table).is_some() {
                return Err(Cause::NamedTwice.at(&flag.label));
            }
            if flag.columns.is_empty() && keys.rules.grants.is_empty() {
                return Err(Cause::EmptyKey.at(&flag.label));
            }
            let nth = planner.add(&flag.table);
            for name in &flag.columns {
                match planner.column(nth, name) {
                    Err(cause @ Cause::Generated(..)) => return Err(cause.at(&flag.label)),
                    // A migration may still add the column before the first row.
                    Err(cause) => _ = planner.warnings.insert(format!("{}: {cause}", flag.label)),
                    Ok(_) => {}
                }
            }
            planner.policy.tables[nth].leading.clone_from(&flag.columns);
        }
        Ok(planner)
    }

    pub(super) fn spell(&self, name: &str) -> String {
        match self.keys.rules.alias(name) {
            Some(alias) => alias.name.clone(),
            None => self.catalog.tables.spell(name),
        }
    }

    /// The position of a table or an alias in the policy.
    pub(super) fn find(&self, name: &str) -> Option<usize> {
        let name = self.spell(name);
        self.policy
            .tables
            .iter()
            .position(|table| table.name == name)
    }

    /// Whether `--key` names this table. Those tables were [added first](Self::new).
    pub(super) fn has_key_flag(&self, nth: usize) -> bool {
        nth < self.keys.key_columns.len()
    }

    /// Like [`find`](Self::find), but a set stands in for a table that is not served.
    pub(super) fn find_or_set(&self, name: &str) -> Option<usize> {
        let spelled = self.spell(name);
        let is_its_set = |table: &Table| table.is_set && table.original == spelled;
        self.find(name)
            .or_else(|| self.policy.tables.iter().position(is_its_set))
    }

    /// Like [`find`](Self::find), but adds a table that is missing.
    pub(super) fn add(&mut self, name: &str) -> usize {
        self.find(name).unwrap_or_else(|| {
            let original = self.catalog.tables.spell(self.keys.rules.original(name));
            let name = self.spell(name);
            self.policy.tables.push(Table {
                is_set: self.keys.rules.sets.iter().any(|set| set.name == name),
                prefix: table_prefix(&name),
                original_prefix: table_prefix(&original),
                name,
                original,
                ..Table::default()
            });
            self.policy.tables.len() - 1
        })
    }

    /// Finds a column as rows do: by its exact name, or else in any case. Without a schema, every name passes.
    pub(super) fn column(&mut self, nth: usize, name: &str) -> Result<Column, Cause> {
        let name = name.trim_matches('"');
        let table = self.policy.tables[nth].original.clone();
        let Some(columns) = self.catalog.get(&table) else {
            return Ok(Column {
                name: name.to_owned(),
                ..Column::default()
            });
        };
        let Some(column) = find_column(columns, name, |column| &column.name) else {
            if self.catalog.is_generated(&table, name) {
                return Err(Cause::Generated(table, name.to_owned()));
            }
            let names = Vec::from_iter(columns.iter().map(|column| &*column.name));
            return Err(Cause::NoColumn(table, name.to_owned(), names.join(", ")));
        };
        if self
            .catalog
            .lost
            .contains(&(table.clone(), column.name.clone()))
        {
            self.warnings.insert(format!(
                "rows of `{table}` no longer have the column `{name}`: if it was renamed, restart with its new name in the flags"
            ));
        }
        Ok(column.clone())
    }

    /// The values that a word of the command line matches in a column.
    pub(super) fn values(
        &mut self,
        nth: usize,
        column: &Column,
        word: &str,
        label: &Label,
    ) -> Result<Vec<Cell>, Cause> {
        let labels = &column.labels;
        if !labels.is_empty() && labels.iter().all(|known| known != word) {
            let labels = labels.join(", ");
            self.warnings.insert(format!(
                "{label}: the enum has no label {word:?}: choose among {labels}"
            ));
        }
        let mut values =
            value::from_word(word, column.kind).ok_or_else(|| Cause::NoBoolean(word.to_owned()))?;
        let spelled = self.spelling(nth, column, word)?;
        values.extend(spelled.filter(|cell| !values.contains(cell)));
        Ok(values)
    }

    /// Applies `--columns`. A flag that hides nothing, such as one with a misspelled table, is an error.
    pub(super) fn choose_columns(&mut self) -> Result<(), PlanError> {
        for flag in &self.keys.columns {
            self.show_only(flag)
                .map_err(|cause| cause.at(&flag.label))?;
        }
        let limited =
            BTreeSet::from_iter(self.keys.columns.iter().map(|flag| self.spell(&flag.table)));
        let hides = |name: &str| limited.contains(&self.spell(name));
        for alias in &self.keys.rules.aliases {
            if hides(&alias.table) && !hides(&alias.name) {
                return Err(
                    Cause::AliasShowsMore(alias.name.clone(), alias.table.clone()).at(&alias.label),
                );
            }
        }
        Ok(())
    }

    fn show_only(&mut self, flag: &KeyColumns) -> Result<(), Cause> {
        // With rules, adding a table would serve it.
        if self.keys.rules.grants.is_empty() && self.catalog.follows(&flag.table) {
            self.add(&flag.table);
        }
        let nth = self
            .find_or_set(&flag.table)
            .ok_or_else(|| Cause::NotChosen(flag.table.clone()))?;
        let table = self.policy.tables[nth].clone();
        if table.shown.is_some() {
            return Err(Cause::NamedTwice);
        }
        let mut shown = BTreeSet::new();
        for name in &flag.columns {
            shown.insert(self.column(nth, name)?.name);
        }
        if table.is_set {
            return Ok(());
        }
        let has_readers = self.keys.rules.grants.is_empty() || !table.rules.is_empty();
        for column in self.key(nth) {
            // A unique column is often a secret, and nobody has declared it as the key.
            if shown.insert(column.name.clone()) && !column.is_primary {
                let cause = Cause::ShowsKey(column.name.clone());
                if has_readers {
                    return Err(cause);
                }
                self.warnings.insert(format!("{}: {cause}", flag.label));
            }
        }
        let edges = self.policy.edges.iter().filter(|edge| edge.table == nth);
        let granting = Vec::from_iter(edges.flat_map(|edge| edge.columns.clone()));
        for name in table
            .leading
            .iter()
            .chain(granting.iter().map(|(name, _)| name))
        {
            if !shown.contains(&self.column(nth, name)?.name) {
                return Err(Cause::HidesKey(name.clone()));
            }
        }
        self.policy.tables[nth].shown = Some(shown.into_iter().collect());
        Ok(())
    }

    /// The columns of the database's key.
    pub(super) fn key(&self, nth: usize) -> impl Iterator<Item = &'a Column> + use<'a> {
        let columns = self.catalog.get(&self.policy.tables[nth].original);
        let columns = columns.into_iter().flatten();
        columns.filter(|column| column.in_key.is_some())
    }

    /// The tables with columns before their primary key.
    pub(super) fn keyed(&mut self) -> Vec<Keyed> {
        let mut keyed = Vec::new();
        for (nth, table) in self.policy.tables.clone().into_iter().enumerate() {
            // A column of `--key` may be missing for as long as its table is empty.
            let columns = Vec::from_iter(table.leading.into_iter().map(|name| {
                let kind = self
                    .column(nth, &name)
                    .map_or(Kind::Other, |column| column.kind);
                (name, kind)
            }));
            if !columns.is_empty() {
                keyed.push(Keyed {
                    table: table.name,
                    columns,
                });
            }
        }
        keyed
    }
}

/// The columns of a table that the flags show or compare, or `None` for all.
pub(crate) fn needed_columns(
    keys: &Keys,
    followed: &TableNames,
    table: &str,
    all: &[String],
) -> Option<Vec<String>> {
    let is_table = |name: &str| followed.spell(keys.rules.original(name)) == table;
    // If the table itself hides columns, each of its aliases must list its own.
    if !has_columns(keys, followed, table) {
        return None;
    }
    let named = keys.named_columns().filter(|(name, _)| is_table(name));
    let named = named.map(|(_, column)| column).chain(keys.common_columns());
    let mut needed = Vec::from_iter(named.map(|column| column.trim_matches('"').to_owned()));
    // The error for a misspelled column offers all the others.
    let exists = |column: &String| all.iter().any(|known| known.eq_ignore_ascii_case(column));
    if !needed.iter().all(exists) {
        return None;
    }
    // A condition on a column of `--key` is refused if another table has that column, even a hidden one.
    let compared = keys.conditions.iter().map(|flag| flag.name.clone());
    needed.extend(compared.filter(exists));
    Some(needed)
}

/// Whether `--columns` names the table itself, and not only an alias of it.
pub(crate) fn has_columns(keys: &Keys, followed: &TableNames, table: &str) -> bool {
    let mut names = keys.columns.iter().map(|flag| &flag.table);
    names.any(|name| {
        keys.rules.alias(name).is_none() && followed.spell(keys.rules.original(name)) == table
    })
}
