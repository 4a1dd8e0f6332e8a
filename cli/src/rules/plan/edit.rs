//! The changes of rules that a refusal prints, ready to paste.
//!
//! An edit *moves* rules to a set, and lets their table follow that set. A copy would be simpler, but it would keep
//! granting children after somebody has narrowed the table's own rule.

use std::collections::BTreeSet;

use super::tables::Planner;
use crate::args::{Condition, Label, Operand, RuleFlag};
use crate::terminal::quote;

pub(super) struct Edit<'a> {
    planner: &'a Planner<'a>,
    removed: Vec<&'a Label>,
    added: Vec<String>,
}

impl<'a> Edit<'a> {
    pub(super) fn new(planner: &'a Planner<'a>) -> Self {
        Self {
            planner,
            removed: Vec::new(),
            added: Vec::new(),
        }
    }

    pub(super) fn remove(&mut self, label: &'a Label) {
        self.removed.push(label);
    }

    pub(super) fn add(&mut self, line: String) {
        self.added.push(line);
    }

    pub(super) fn replace(&mut self, label: &'a Label, line: String) {
        self.remove(label);
        self.add(line);
    }

    /// Declares a set that can have each row of a table, an alias or another set.
    pub(super) fn add_set(&mut self, set: &str, nth: usize) {
        let planner = self.planner;
        let table = &planner.policy.tables[nth];
        let mut base = planner.base_of(nth);
        // A set inherits a `where`, so it names an alias only if that differs from the table's.
        if planner.wheres.get(&table.name) == planner.wheres.get(&table.original) && !table.is_set {
            base = planner.keys.rules.original(base);
        }
        self.add(format!("set {set}={base}"));
    }

    /// Moves rules of table `nth` to a new set, without changing who gets which of its rows, or their keys.
    ///
    /// `source` takes the id of a rule, and may return another name for the table that the rule compares with.
    pub(super) fn move_rules(
        &mut self,
        ids: impl IntoIterator<Item = usize>,
        nth: usize,
        set: &str,
        source: impl Fn(usize) -> Option<String>,
    ) {
        let planner = self.planner;
        let (table, name) = (&planner.policy.tables[nth], planner.typed_name(nth));
        self.add_set(set, nth);
        let mut keywords = BTreeSet::new();
        for id in ids {
            let rule = planner.flags[id];
            self.replace(&rule.label, rewrite(rule, set, source(id).as_deref()));
            if planner.key(nth).next().is_some() {
                keywords.insert(rule.keyword());
            } else {
                // Without a primary key, the table cannot follow the set, so it keeps a copy of the rule.
                self.add(rewrite(rule, name, source(id).as_deref()));
            }
        }
        if !table.is_set && !planner.has_key_flag(nth) {
            // The table's only rule has implied this key.
            self.add(format!("key {name}={}", table.leading.join(",")));
        }
        for keyword in keywords {
            self.add(format!("{keyword} {}", planner.same_row(nth, name, set)));
        }
    }

    /// The lines to print. New lines are flags if the `refused` line is a flag.
    pub(super) fn lines(&self, effect: &str, refused: &Label) -> Vec<String> {
        let mut lines = vec![String::new(), format!("  {effect}")];
        if !self.removed.is_empty() {
            lines.push("  Remove:".to_owned());
            lines.extend(self.removed.iter().map(|label| format!("    {label}")));
        }
        lines.push("  Add:".to_owned());
        lines.extend(self.added.iter().map(|line| match line.split_once(' ') {
            Some((flag, value)) if refused.is_flag() => format!("    --{flag} {}", quote(value)),
            _ => format!("    {line}"),
        }));
        lines
    }
}

impl Planner<'_> {
    /// The rules of a table as they were written.
    pub(super) fn flags_for(&self, nth: usize) -> &[&RuleFlag] {
        &self.flags[self.policy.tables[nth].rules.clone()]
    }

    /// The name of a table with rules, as its first rule spells it.
    pub(super) fn typed_name(&self, nth: usize) -> &str {
        &self.flags_for(nth)[0].table
    }

    /// The name whose `where` holds for a table with rules. For a set, that is the table or alias that it selects from.
    pub(super) fn base_of(&self, nth: usize) -> &str {
        self.keys.rules.base(self.typed_name(nth))
    }

    /// Compares the whole primary key of table `nth` under two names.
    pub(super) fn same_row(&self, nth: usize, left: &str, right: &str) -> String {
        let key = self.key(nth).map(|column| &column.name);
        let comparisons = key.map(|column| format!("{left}.{column}={right}.{column}"));
        Vec::from_iter(comparisons).join(" and ")
    }

    /// A name for a new set of this table, which nothing else has.
    pub(super) fn free_name(&self, prefix: &str, nth: usize) -> String {
        let table = &self.policy.tables[nth].name;
        let word = table.replace(|letter: char| !letter.is_alphanumeric(), "_");
        let mut name = format!("{prefix}_{word}");
        while self.find(&name).is_some() || self.catalog.follows(&name) {
            name.insert(prefix.len(), '_');
        }
        name
    }
}

/// The line of a rule for another `table`. With a `source`, it also compares with another table.
pub(super) fn rewrite(rule: &RuleFlag, table: &str, source: Option<&str>) -> String {
    let comparisons = rule.comparisons.iter().map(|comparison| {
        let operator = if comparison.is_list { " has " } else { "=" };
        let operand = match &comparison.operand {
            Operand::Claim(path) => format!("token.{path}"),
            Operand::Column { table, column } => format!("{}.{column}", source.unwrap_or(table)),
        };
        format!("{table}.{}{operator}{operand}", comparison.column)
    });
    let head = if rule.comparisons.is_empty() {
        table.to_owned()
    } else {
        Vec::from_iter(comparisons).join(" and ")
    };
    let mut conditions = Vec::from_iter(rule.columns.iter().map(Condition::on_column));
    conditions.extend(rule.claims.iter().map(Condition::on_claim));
    conditions.extend(rule.roles.iter().cloned());
    conditions.extend(rule.ignored.iter().map(|name| format!("across {name}")));
    let line = format!("{} {head}", rule.keyword());
    if conditions.is_empty() {
        return line;
    }
    format!("{line} if {}", conditions.join(" and "))
}
