//! The rule that an alias tests each column of its table's `where`.
//!
//! An alias has its own `where`, so beside `where posts.status=published`, `public feed` would serve the drafts.

use std::collections::BTreeSet;

use super::edit::{Edit, rewrite};
use super::error::Leak;
use super::tables::Planner;
use crate::args;
use crate::rules::policy::Rule;

impl Planner<'_> {
    /// Refuses the aliases of a table, and their sets, that get rows without a test of a column.
    ///
    /// They share one refusal, because moving the table's `where` affects all of them.
    pub(super) fn ignored_where(&self, original: &str) -> Option<Leak> {
        let mut repeat = Edit::new(self);
        let mut refused = Vec::new();
        let mut columns = BTreeSet::new();
        let wheres = self
            .where_flags
            .iter()
            .filter(|(name, ..)| name == original);
        for alias in self.keys.rules.names() {
            for (_, column, flag) in wheres.clone() {
                if self.skips_test(self.find(&alias.name)?, original, column) {
                    repeat.add(format!("where {}.{}", alias.name, flag.on_column()));
                    refused.push(alias);
                    columns.insert(column);
                }
            }
        }
        let first = *refused.first()?;
        let names = BTreeSet::from_iter(refused.iter().map(|alias| &*alias.name));
        let names = Vec::from_iter(names).join("` and `");
        let hidden = format!(
            "1. Hide these rows in `{names}` too. Leave out an alias that is meant to show them."
        );
        let mut edits = repeat.lines(&hidden, &first.label);
        let ignored = wheres.filter(|(_, column, _)| columns.contains(column));
        let ignored = Vec::from_iter(ignored.map(|(.., flag)| *flag));
        let has_alternatives = ignored.len() > columns.len();
        if has_alternatives && self.key(self.find(&first.name)?).next().is_none() {
            edits.push(format!(
                "  To get an edit that shows them, give `{original}` a primary key."
            ));
        } else {
            let shown = format!(
                "2. Move the `where` into the rules of `{original}` and of each of its sets. Whoever reads `{names}` then \
                 gets these rows, and so does --token-file."
            );
            let moved = self.move_where(original, &ignored, has_alternatives);
            edits.extend(moved.lines(&shown, &first.label));
        }
        let text = format!(
            "without a test of the `where` of `{original}`, `{names}` would serve the rows that it hides. Choose one edit. \
             The next start then checks parts of keys, and the children of `{original}`"
        );
        Some(Leak::new(&first.label, text, edits))
    }

    /// Whether table `nth` is a name for `original`, and has a rule that grants rows without a test of this column.
    fn skips_test(&self, nth: usize, original: &str, column: &str) -> bool {
        let table = &self.policy.tables[nth];
        let skips = |rule: &Rule| {
            let mut tests = table.conditions.iter().chain(&rule.row_conditions);
            !tests.any(|test| test.column == column) && !rule.follows_same_row
        };
        table.original == original && self.policy.rules_for(nth).iter().any(skips)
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
        for (nth, table) in self.policy.tables.iter().enumerate() {
            if table.rules.is_empty() || self.spell(self.base_of(nth)) != original {
                continue;
            }
            if !has_alternatives {
                for rule in self.flags_for(nth) {
                    let mut tested = (*rule).clone();
                    tested.columns.extend(flags.iter().copied().cloned());
                    edit.replace(&rule.label, rewrite(&tested, &rule.table, None));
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
            for flag in flags {
                edit.add(format!("where {set}.{}", flag.on_column()));
            }
        }
        edit
    }
}
