//! Rules that work, but show more or less than their author probably meant.
//!
//! A *leak* stops the start, so each one names a way to write the same access on purpose. Every other surprise is a
//! warning: correct rules can look the same, and a false refusal takes a working server down.

use std::collections::BTreeSet;

use super::grounds::AllGrounds;
use super::tables::Planner;
use crate::args::{Alias, KeyColumns, Label};
use crate::rules::policy::{Condition, Rule};

/// What the flags get wrong, although they fit the schema.
#[derive(Default)]
pub(crate) struct Findings {
    pub(crate) warnings: BTreeSet<String>,
    pub(crate) leaks: Vec<Leak>,
}

#[derive(Debug, thiserror::Error)]
#[error("{label}: {text}. If you mean it, {if_meant}")]
pub(crate) struct Leak {
    label: Label,
    text: String,
    if_meant: String,
}

pub(super) struct Surprise {
    /// The effect and the remedy.
    pub(super) text: String,
    /// Only a leak has it: the way to give the same access on purpose.
    pub(super) if_meant: Option<String>,
}

impl Findings {
    fn add(&mut self, label: &Label, surprise: Option<Surprise>) {
        let Some(Surprise { text, if_meant }) = surprise else {
            return;
        };
        let label = label.clone();
        match if_meant {
            Some(if_meant) => self.leaks.push(Leak {
                label,
                text,
                if_meant,
            }),
            None => _ = self.warnings.insert(format!("{label}: {text}")),
        }
    }

    /// The warnings of a server that keeps running in spite of its leaks.
    pub(crate) fn into_warnings(mut self) -> BTreeSet<String> {
        let leaks = self.leaks.iter();
        self.warnings
            .extend(leaks.map(|leak| format!("the next start will be refused: {leak}")));
        self.warnings
    }
}

impl Planner<'_> {
    pub(super) fn find_surprises(&self) -> Findings {
        let mut findings = Findings::default();
        let grounds = AllGrounds::new(&self.policy, &self.keys.rules.requirements);
        for rule in &self.policy.rules {
            findings.add(&rule.label, self.wide_parent(rule, &grounds));
            findings.add(&rule.label, self.partial_key(rule));
        }
        for alias in &self.keys.rules.aliases {
            findings.add(&alias.label, self.ignored_where(alias, &grounds));
        }
        for flag in &self.keys.columns {
            findings.add(&flag.label, self.columns_of_set(flag));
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

    /// An alias serves the rows that the `--where` of its table hides. That is a leak if anybody can read them.
    fn ignored_where(&self, alias: &Alias, grounds: &AllGrounds<'_>) -> Option<Surprise> {
        let nth = self.find(&alias.name)?;
        let table = &self.policy.tables[nth];
        let rules = self.policy.rules_for(nth);
        let ignores = |rule: &Rule, column: &str| {
            let tests =
                |conditions: &[Condition]| conditions.iter().any(|own| own.column == column);
            !tests(&table.conditions) && !tests(&rule.row_conditions)
        };
        let columns = self
            .wheres
            .get(&table.original)?
            .iter()
            .map(|condition| &*condition.column);
        let ignored =
            Vec::from_iter(columns.filter(|column| rules.iter().any(|rule| ignores(rule, column))));
        let leak = rules
            .iter()
            .filter(|rule| grounds.rule(rule).admits_strangers && !self.follows_same_row(rule))
            .find_map(|rule| Some((rule, *ignored.iter().find(|column| ignores(rule, column))?)));
        let column = leak
            .map(|(_, column)| column)
            .or(ignored.first().copied())?;
        let text = format!(
            "an alias ignores the --where of `{}` on `{}`: repeat it as --where {}.{column}=VALUE, or use --set if its rows only grant",
            alias.table,
            ignored.join("`, `"),
            alias.name
        );
        // Two rules need a key, and a table may have only one.
        let key = if self.has_key_flag(nth) {
            String::new()
        } else {
            format!(", with `key {}={}`", alias.name, table.leading.join(","))
        };
        let if_meant = leak.map(|(rule, _)| {
            format!(
                "write the two rules `{}` and `{}`{key}",
                with_condition(rule, &format!("{column}=NULL")),
                with_condition(rule, &format!("{column}!=NULL")),
            )
        });
        Some(Surprise { text, if_meant })
    }

    /// Whether each row is its own parent, as in `feed.id=posts.id`. The parent's conditions then hold for it.
    fn follows_same_row(&self, rule: &Rule) -> bool {
        let tables = &self.policy.tables;
        rule.parent().is_some_and(|parent| {
            let mut pairs = rule.joined.iter().zip(&parent.columns);
            tables[parent.table].original == tables[rule.table].original
                && self.identifies_row(parent)
                && pairs.all(|(own, (other, _))| own.name == *other)
        })
    }

    /// `--columns` on a set hides nothing. That is a leak if users get all columns of the set's table.
    fn columns_of_set(&self, flag: &KeyColumns) -> Option<Surprise> {
        let set = &self.policy.tables[self.find(&flag.table)?];
        if !set.is_set {
            return None;
        }
        let exposed = self.policy.tables.iter().find(|table| {
            let has_readers = !table.is_set && !table.rules.is_empty();
            has_readers && table.original == set.original && table.shown.is_none()
        });
        Some(Surprise {
            text: format!(
                "a set is never served, so this hides nothing: list the columns of `{}`",
                exposed.map_or(&set.original, |table| &table.name)
            ),
            if_meant: exposed.map(|table| {
                format!(
                    "remove `{}`, and users get all columns of `{}`",
                    flag.label.line, table.name
                )
            }),
        })
    }
}

/// The line of a rule with one more condition.
pub(super) fn with_condition(rule: &Rule, condition: &str) -> String {
    let is_first =
        rule.row_conditions.is_empty() && rule.token_conditions.is_empty() && rule.roles.is_empty();
    let word = if is_first { "if" } else { "and" };
    format!("{} {word} {condition}", rule.label.line)
}
