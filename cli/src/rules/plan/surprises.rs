//! Rules that work, but show more or less than their author probably meant.

use std::collections::BTreeSet;

use super::children::Children;
use super::error::Leak;
use super::tables::Planner;
use crate::args::KeyColumns;

/// What the flags get wrong, although they fit the schema.
#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) warnings: BTreeSet<String>,
    pub(crate) leaks: Vec<Leak>,
}

impl Findings {
    /// The warnings of a server that keeps running in spite of its leaks.
    pub(crate) fn into_warnings(mut self) -> BTreeSet<String> {
        let warn = |leak: &Leak| {
            format!(
                "the next start will be refused, as `--explain visitor` shows in full: {}",
                leak.message
            )
        };
        self.warnings.extend(self.leaks.iter().map(warn));
        self.warnings
    }
}

impl Planner<'_> {
    pub(super) fn find_surprises(&self) -> Findings {
        let mut findings = Findings::default();
        let tables = self.wheres.keys();
        findings.leaks = Vec::from_iter(tables.filter_map(|table| self.ignored_where(table)));
        // Edits of two kinds may rewrite the same line, and the edit of an alias would miss the new set of a parent,
        // which would lose its `where`. Each kind therefore waits until the earlier kinds are fixed.
        if findings.leaks.is_empty() {
            let rules = self.policy.rules.iter().zip(&self.flags);
            let partial_keys = rules.filter_map(|(rule, flag)| self.partial_key(rule, flag));
            findings.leaks.extend(partial_keys);
        }
        if findings.leaks.is_empty() {
            findings.leaks.extend(Children::find(self).leaks());
        }
        for flag in &self.keys.columns {
            self.check_columns_of_set(flag, &mut findings);
        }
        for set in &self.keys.rules.sets {
            let nth = self.find(&set.name);
            if !self.policy.granting().any(|table| nth == Some(table)) {
                let label = &set.label;
                findings.warnings.insert(format!("{label}: no rule uses it, and a set is never served: compare with it, or make it an --alias"));
            }
        }
        findings
    }

    /// `--columns` on a set hides nothing. That is a leak if users get all columns of the set's table.
    fn check_columns_of_set(&self, flag: &KeyColumns, findings: &mut Findings) {
        let named = self.find(&flag.table).map(|nth| &self.policy.tables[nth]);
        let Some(set) = named.filter(|table| table.is_set) else {
            return;
        };
        let exposed = self.policy.tables.iter().find(|table| {
            let has_readers = !table.is_set && !table.rules.is_empty();
            has_readers && table.original == set.original && table.shown.is_none()
        });
        let (label, name) = (
            &flag.label,
            exposed.map_or(&set.original, |table| &table.name),
        );
        let text =
            format!("a set is never served, so this hides nothing: list the columns of `{name}`");
        if exposed.is_none() {
            findings.warnings.insert(format!("{label}: {text}"));
            return;
        }
        let text = format!(
            "{text}. If you mean it, remove `{}`, and users get all columns of `{name}`",
            label.line
        );
        findings.leaks.push(Leak::new(label, text, Vec::new()));
    }
}
