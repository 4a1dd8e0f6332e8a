//! The rule that an alias tests each column of its table's `where`.
//!
//! An alias has its own `where`, so beside `where posts.status=published`, `public feed` would serve the drafts.

use std::collections::BTreeSet;

use super::edit::{Edit, with_conditions};
use super::surprises::Leak;
use super::tables::Planner;
use crate::args;
use crate::rules::policy::Rule;

impl Planner<'_> {
    /// Refuses an alias, or a set of an alias, that gets rows without a test of a column.
    pub(super) fn ignored_where(&self, alias: &args::Alias) -> Option<Leak> {
        let nth = self.find(&alias.name)?;
        let table = &self.policy.tables[nth];
        let ignores = |rule: &Rule, column: &str| {
            let mut tests = table.conditions.iter().chain(&rule.row_conditions);
            !tests.any(|test| test.column == column) && !rule.follows_same_row
        };
        let rules = self.policy.rules_for(nth);
        let ignored = self.where_flags.iter().filter(|(name, column, _)| {
            *name == table.original && rules.iter().any(|rule| ignores(rule, column))
        });
        let (columns, ignored): (BTreeSet<_>, Vec<_>) =
            ignored.map(|(_, column, flag)| (column, *flag)).unzip();
        if ignored.is_empty() {
            return None;
        }
        let (name, original) = (&alias.name, &table.original);
        let mut repeat = Edit::new(self);
        for flag in &ignored {
            repeat.add(format!("where {name}.{}", flag.on_column()));
        }
        let hidden = format!("1. Hide these rows in `{name}` too.");
        let mut edits = repeat.lines(&hidden, &alias.label);
        let has_alternatives = ignored.len() > columns.len();
        if has_alternatives && self.key(nth).next().is_none() {
            edits.push(format!("  If `{name}` is meant to show them, give `{original}` a primary key to get a second edit."));
        } else {
            let shown = format!(
                "2. If `{name}` is meant to show them, move the `where` into the rules of `{original}` and of each of its \
                 sets. The readers of each alias without a test of its own then get these rows, and so does --token-file."
            );
            let moved = self.move_where(original, &ignored, has_alternatives);
            edits.extend(moved.lines(&shown, &alias.label));
        }
        let text = format!(
            "`{name}` does not test the `where` of `{original}`, so it would serve the rows that `{original}` hides. \
             Choose one edit. The next start then checks the other aliases and the children of `{original}`"
        );
        Some(Leak::new(&alias.label, text, edits))
    }

    /// Removes lines of `where` from a table, and keeps them in force for the table and its sets.
    fn move_where<'e>(
        &'e self,
        original: &str,
        flags: &[&'e args::Condition],
        has_alternatives: bool,
    ) -> Edit<'e> {
        let mut edit = Edit::new(self);
        flags.iter().for_each(|flag| edit.remove(&flag.label));
        let tests = Vec::from_iter(flags.iter().map(|flag| flag.on_column()));
        for (nth, table) in self.policy.tables.iter().enumerate() {
            if table.rules.is_empty() || self.spell(self.base_of(nth)) != original {
                continue;
            }
            if !has_alternatives {
                for rule in self.flags_for(nth) {
                    edit.replace(&rule.label, with_conditions(rule, &tests));
                }
                continue;
            }
            // `if` has no "or", and a membership may have only one rule, so only the `where` of a set takes several
            // values. A set with a `where` of its own would take the new values as further alternatives.
            let mut set = table.name.clone();
            if !table.is_set || self.wheres.contains_key(&set) {
                set = self.free_name("kept", nth);
                edit.move_rules(table.rules.clone(), nth, &set, |_| None);
            }
            tests
                .iter()
                .for_each(|test| edit.add(format!("where {set}.{test}")));
        }
        edit
    }
}
