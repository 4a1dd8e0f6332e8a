//! The check of `--grant`, `--set` and `--alias` against the schema.

use std::collections::BTreeSet;

use kvwatch_rows::schema::{Column, Kind};

use super::error::{Cause, PlanError};
use super::tables::Planner;
use crate::args::{Comparison, Operand, RuleFlag};
use crate::rules::list::List;
use crate::rules::policy::{Claim, Compared, Edge, Layout, Rule, Source};
use crate::rules::value::Shape;

/// A rule that is not resolved yet, with the positions of its table and of the tables that it reads.
struct Pending<'a> {
    table: usize,
    flag: &'a RuleFlag,
    sources: Vec<usize>,
}

impl<'a> Planner<'a> {
    /// Adds all served tables, and resolves their rules.
    pub(super) fn add_rules(&mut self) -> Result<(), PlanError> {
        let mut flags: Vec<(usize, &RuleFlag)> = Vec::new();
        for flag in &self.keys.rules.grants {
            let nth = self.add(&flag.table);
            if flag
                .comparisons
                .iter()
                .any(|comparison| self.find(&comparison.table) != Some(nth))
            {
                return Err(Cause::TwoTargets(flag.table.clone()).at(&flag.label));
            }
            flags.push((nth, flag));
        }
        self.check_aliases()?;
        if !flags.is_empty() {
            if flags.iter().all(|(nth, _)| self.policy.tables[*nth].is_set) {
                return Err(Cause::OnlySets.at("--set"));
            }
            self.add_served()?;
            self.add_wheres()?;
        }
        self.add_in_order(flags)
    }

    /// Resolves the rules of each table after those of the tables that they read.
    fn add_in_order(&mut self, flags: Vec<(usize, &'a RuleFlag)>) -> Result<(), PlanError> {
        let mut pending = Vec::new();
        for (table, flag) in flags {
            let sources = Vec::from_iter(flag.sources().filter_map(|name| self.find(name)));
            self.sources.extend(&sources);
            pending.push(Pending {
                table,
                flag,
                sources,
            });
        }
        loop {
            let mut is_pending = vec![false; self.policy.tables.len()];
            for rule in &pending {
                is_pending[rule.table] = true;
            }
            let waits = |rule: &&Pending<'_>| rule.sources.iter().any(|source| is_pending[*source]);
            let waiting = BTreeSet::from_iter(pending.iter().filter(waits).map(|rule| rule.table));
            let mut tables = pending.iter().map(|rule| rule.table);
            let Some(nth) = tables.find(|table| !waiting.contains(table)) else {
                let first = pending.iter().find(waits);
                return first.map_or(Ok(()), |rule| Err(Cause::Cycle.at(&rule.flag.label)));
            };
            let own = pending.extract_if(.., |rule| rule.table == nth);
            let flags = Vec::from_iter(own.map(|rule| rule.flag));
            self.add_table(nth, &flags)?;
            self.flags.extend(flags);
        }
    }

    fn check_aliases(&self) -> Result<(), PlanError> {
        let rules = &self.keys.rules;
        for (nth, alias) in rules.names().enumerate() {
            let is_same = |other: &str| other.eq_ignore_ascii_case(&alias.name);
            if self.catalog.follows(&alias.name)
                || rules.names().take(nth).any(|other| is_same(&other.name))
            {
                return Err(Cause::NameTaken(alias.name.clone()).at(&alias.label));
            }
            if !rules.grants.iter().any(|rule| is_same(&rule.table)) {
                return Err(Cause::NoRule(alias.name.clone()).at(&alias.label));
            }
        }
        Ok(())
    }

    fn add_served(&mut self) -> Result<(), PlanError> {
        if self.catalog.columns.is_none() {
            // Other sources do not tell when a granting table is missing.
            return Err(Cause::NoDatabase.at("--grant"));
        }
        for name in &self.keys.tables {
            self.add(name);
        }
        let rules = self.keys.rules.grants.iter();
        let granted = BTreeSet::from_iter(rules.filter_map(|rule| self.find(&rule.table)));
        for (nth, table) in self.policy.tables.iter().enumerate() {
            if !self.catalog.follows(&table.original) {
                return Err(Cause::NoTable(table.original.clone()).at("--grant"));
            }
            if !granted.contains(&nth) {
                self.warnings.insert(format!(
                    "no user gets rows of `{}`: add a --grant for it",
                    table.name
                ));
            }
        }
        Ok(())
    }

    /// Resolves all rules of one table.
    fn add_table(&mut self, nth: usize, flags: &[&RuleFlag]) -> Result<(), PlanError> {
        let has_key = self.has_key_flag(nth);
        let starts_with_group = match flags {
            _ if self.policy.tables[nth].is_set => {
                self.policy.tables[nth].leading.clear();
                false
            }
            [only] if only.comparisons.len() <= 1 => self
                .imply_key(nth, only, has_key)
                .map_err(|cause| cause.at(&only.label))?,
            [flag] | [_, flag, ..] if !has_key => {
                return Err(Cause::NoKey(self.policy.tables[nth].name.clone()).at(&flag.label));
            }
            _ => false,
        };
        let first = self.policy.rules.len();
        for flag in flags {
            self.add_rule(nth, flag)
                .map_err(|cause| cause.at(&flag.label))?;
        }
        let is_linked = matches!(&self.policy.rules[first..], [only] if self.follows_links(only));
        let table = &mut self.policy.tables[nth];
        table.rules = first..self.policy.rules.len();
        table.is_linked = is_linked;
        table.layout = if table.is_set {
            Layout::Grouped
        } else {
            Layout::choose(&self.policy.rules[first..], starts_with_group)
        };
        Ok(())
    }

    /// By default, the keys of a table with one `=` rule start with the compared column. Returns whether they do.
    fn imply_key(&mut self, nth: usize, flag: &RuleFlag, has_key: bool) -> Result<bool, Cause> {
        let Some(comparison) = flag
            .comparisons
            .first()
            .filter(|comparison| !comparison.is_list)
        else {
            return Ok(false);
        };
        let column = self.column(nth, &comparison.column)?;
        if !has_key {
            self.policy.tables[nth].leading.push(column.name);
            return Ok(true);
        }
        match self.policy.tables[nth].leading.first().cloned() {
            Some(first) => Ok(self.column(nth, &first)? == column),
            None => Ok(false),
        }
    }

    fn add_rule(&mut self, nth: usize, flag: &RuleFlag) -> Result<(), Cause> {
        let mut rule = Rule {
            label: flag.label.clone(),
            table: nth,
            is_public: flag.is_public,
            claims: Vec::new(),
            joined: Vec::new(),
            source: None,
            follows_same_row: false,
            row_conditions: self.rule_conditions(nth, flag)?,
            token_conditions: flag.claims.clone(),
            roles: Vec::new(),
        };
        let mut source = None;
        for comparison in &flag.comparisons {
            let own = self.column(nth, &comparison.column)?;
            let compared = self.compared(&own, comparison, flag)?;
            match &comparison.operand {
                Operand::Claim(path) => rule.claims.push(Claim {
                    column: compared,
                    path: path.clone(),
                    shape: shape(&own),
                }),
                Operand::Column { table, column } => {
                    let edge = source.get_or_insert(self.edge_from(table)?);
                    if self.find(table) != Some(edge.table) {
                        return Err(Cause::TwoSources);
                    }
                    let other = self.column(edge.table, column)?;
                    if !is_comparable(&compared, other.kind) {
                        return Err(Cause::OtherTypes(own.name, format!("{table}.{column}")));
                    }
                    edge.columns.push((other.name, compared.kind));
                    rule.joined.push(compared);
                }
            }
        }
        rule.follows_same_row = source
            .as_ref()
            .is_some_and(|edge| self.is_same_row(&rule, edge));
        rule.source = source.map(|edge| self.source(edge, &rule)).transpose()?;
        for name in &flag.roles {
            let role = self.add_edge(self.edge_from(name)?)?;
            if !self.policy.depends_on_user(self.policy.edges[role].table) {
                return Err(Cause::RoleOfEverybody(name.clone()));
            }
            rule.roles.push(role);
        }
        self.policy.rules.push(rule);
        Ok(())
    }

    fn compared(
        &mut self,
        column: &Column,
        comparison: &Comparison,
        flag: &RuleFlag,
    ) -> Result<Compared, Cause> {
        let name = column.name.clone();
        let (kind, list) = match (column.element, column.kind) {
            _ if !comparison.is_list => (column.kind, None),
            (Some(element), _) => (element, Some(List::Array)),
            (None, Kind::Integer | Kind::Boolean | Kind::Bit | Kind::Uuid) => {
                return Err(Cause::NoList(name));
            }
            // JSON declares no type, so a member counts by its digits or its text.
            (None, _) => (Kind::Integer, Some(List::Json)),
        };
        if list.is_none() && is_list(column) {
            self.warnings.insert(format!(
                "{}: `=` compares the whole list in `{name}`: for one of its members, write `has` instead",
                flag.label
            ));
        }
        Ok(Compared { name, kind, list })
    }

    /// Starts an edge at a name that has rules.
    fn edge_from(&self, name: &str) -> Result<Edge, Cause> {
        let found = self
            .find(name)
            .filter(|nth| !self.policy.rules_for(*nth).is_empty());
        Ok(Edge {
            table: found.ok_or_else(|| Cause::NoRule(name.to_owned()))?,
            columns: Vec::new(),
        })
    }

    /// A rule inherits if the granting columns identify their row, or if everybody has the same granting rows.
    fn source(&mut self, edge: Edge, rule: &Rule) -> Result<Source, Cause> {
        let name = self.policy.tables[edge.table].name.clone();
        let rules = self.policy.rules_for(edge.table);
        let follows_public = matches!(rules, [only] if only.is_public);
        if rule.is_public && !rules.iter().any(|other| other.is_public) {
            return Err(Cause::NotPublic(name));
        }
        if self.identifies_row(&edge) {
            return Ok(Source::Parent(edge));
        }
        for (column, _) in &edge.columns {
            let column = self.column(edge.table, column)?;
            if is_list(&column) {
                self.warnings.insert(format!(
                    "{}: the list in `{name}.{}` counts as one value: move its members to a table of memberships",
                    rule.label, column.name
                ));
            }
        }
        if !rule.is_public && !self.policy.depends_on_user(edge.table) {
            self.warnings.insert(format!(
                "{}: every user has all rows of `{name}`, and so gets all that they grant",
                rule.label
            ));
        }
        // As a membership, each shared row is a group of every user. As a parent, its change rewrites all rows that it grants,
        // which delays other users. Without `public`, it therefore becomes a parent only if it grants one row.
        let is_shared = self.policy.is_shared(edge.table);
        if rule.is_public || follows_public || (is_shared && self.grants_single_rows(rule)) {
            return Ok(Source::Parent(edge));
        }
        if is_shared {
            self.warnings.insert(format!(
                "{}: each row of `{name}` takes memory of each user of this rule, and a new one ends their streams: if there \
                 are many, see \"Links for all users\" in the manual",
                rule.label
            ));
        }
        self.add_edge(edge).map(Source::Membership)
    }

    /// Whether each granting row leads to at most one row: the rule compares its table's key, and no rule builds on that table.
    fn grants_single_rows(&self, rule: &Rule) -> bool {
        let is_compared = |column: &Column| {
            let mut scalars = rule.joined.iter().filter(|own| own.list.is_none());
            scalars.any(|own| own.name == column.name)
        };
        self.key(rule.table).next().is_some()
            && self.key(rule.table).all(is_compared)
            && !self.sources.contains(&rule.table)
    }

    /// Whether a rule inherits from links that name the key of its table, and reads nothing else of a row.
    ///
    /// A parent that shares this key is left out. It usually exists for each row, so there would be nothing to skip.
    fn follows_links(&self, rule: &Rule) -> bool {
        let has_links = rule
            .parent()
            .is_some_and(|parent| !self.identifies_row(parent));
        let reads_one_column = rule.compared().count() == 1 && rule.row_conditions.is_empty();
        has_links && reads_one_column && self.grants_single_rows(rule)
    }

    /// Whether a rule compares exactly its table's primary key with that of another name for the table.
    fn is_same_row(&self, rule: &Rule, edge: &Edge) -> bool {
        let tables = &self.policy.tables;
        let mut pairs = rule.joined.iter().zip(&edge.columns);
        tables[edge.table].original == tables[rule.table].original
            && self.identifies_row(edge)
            && edge.columns.len() == self.key(edge.table).count()
            && pairs.all(|(own, (other, _))| own.name == *other && own.list.is_none())
    }

    /// Whether the columns of an edge cover the key of its table.
    pub(super) fn identifies_row(&self, edge: &Edge) -> bool {
        let is_compared =
            |column: &Column| edge.columns.iter().any(|(name, _)| *name == column.name);
        self.key(edge.table).next().is_some() && self.key(edge.table).all(is_compared)
    }

    /// Uses a table as a membership or a role. A second rule, added to show its rows, would confer their power.
    fn add_edge(&mut self, edge: Edge) -> Result<usize, Cause> {
        // A table that inherits would get the power from a second rule of its parent just the same.
        let mut ancestor = Some(edge.table);
        while let Some(table) = ancestor {
            let [only] = self.policy.rules_for(table) else {
                let name = &self.policy.tables[edge.table].name;
                let columns = Vec::from_iter(edge.columns.iter().map(|(name, _)| &**name));
                let usage = match &*columns.join(", ") {
                    "" => format!("`{name}` is a role"),
                    columns => format!(
                        "`{name}` is a membership, because `{columns}` is not its whole primary key"
                    ),
                };
                return Err(Cause::SecondRule(
                    usage,
                    self.policy.tables[table].name.clone(),
                ));
            };
            ancestor = only.parent().map(|parent| parent.table);
        }
        let edges = &mut self.policy.edges;
        let known = edges.iter().position(|known| *known == edge);
        Ok(known.unwrap_or_else(|| {
            edges.push(edge);
            edges.len() - 1
        }))
    }
}

fn is_list(column: &Column) -> bool {
    column.element.is_some() || column.type_name.starts_with("json")
}

/// How a column spells ids, if its type tells.
fn shape(column: &Column) -> Option<Shape> {
    match column.element.unwrap_or(column.kind) {
        Kind::Integer => Some(Shape::Integer),
        Kind::Uuid => Some(Shape::Uuid),
        _ => (column.type_name == "char(32)").then_some(Shape::HexDigits),
    }
}

fn is_comparable(own: &Compared, other: Kind) -> bool {
    match other {
        _ if own.list == Some(List::Json) => other != Kind::Boolean,
        Kind::Integer | Kind::Bit => !matches!(own.kind, Kind::Boolean | Kind::Uuid | Kind::Text),
        Kind::Boolean => own.kind == Kind::Boolean,
        Kind::Uuid => matches!(own.kind, Kind::Uuid | Kind::Text),
        Kind::Text | Kind::Numeric | Kind::Other => true,
    }
}
