//! The lines of `--explain`: what each rule gives a user, or why it gives nothing.

use std::collections::{BTreeMap, BTreeSet};

use kvwatch::mirror::View;
use serde_json::Value;

use super::holding::Holding;
use super::{claims, reasons};
use crate::args::{Condition, VISITOR};
use crate::rules::group::Group;
use crate::rules::policy::{Policy, Rule, Source};

/// The most values that a line lists.
const LISTED: usize = 20;

pub(super) fn lines(
    policy: &Policy,
    requirements: &[Condition],
    token: &Value,
    holding: &Holding,
    rows: &View,
) -> Vec<String> {
    let mut lines = Vec::new();
    let mut is_refused = false;
    for requirement in requirements.iter().filter(|_| *token != VISITOR) {
        lines.push(requirement.label.line.clone());
        let failure = failure(requirement, token);
        is_refused |= failure.is_some();
        lines.push(failure.map_or("  holds".to_owned(), |reason| format!("  fails: {reason}")));
    }
    for (id, rule) in policy.rules.iter().enumerate() {
        let table = &policy.tables[rule.table];
        let groups = Vec::from_iter(
            holding.groups[rule.table]
                .keys()
                .filter(|group| group.rule() == id),
        );
        let mut keys = BTreeSet::new();
        for group in &groups {
            let prefix = table.mirrored_prefix(group);
            let skipped = if table.is_grouped() { prefix.len() } else { 0 };
            keys.extend(rows.prefix(&prefix).map(|(key, _)| key.slice(skipped..)));
        }
        let values = match rule.parent() {
            _ if groups.is_empty() => "none".to_owned(),
            Some(parent) if rule.is_public => {
                format!("the public rows of {}", policy.tables[parent.table].name)
            }
            Some(parent) => format!("the user's rows of {}", policy.tables[parent.table].name),
            None if rule.compared().next().is_none() => "all".to_owned(),
            None => list(&groups),
        };
        lines.extend([
            rule.label.line.clone(),
            format!("  values: {values}"),
            format!("  rows: {}", keys.len()),
        ]);
        let through = through(policy, rule, holding).filter(|_| !groups.is_empty());
        lines.extend(through.map(|rule| format!("  through: {}", rule.label.line)));
        lines.extend(
            reason(policy, id, token, holding, rows).map(|reason| format!("  reason: {reason}")),
        );
    }
    if is_refused {
        lines.push(
            "The server would refuse this token, so the user gets none of these rows.".to_owned(),
        );
    }
    lines
}

/// The rules by which the user has groups of the tables that a rule reads.
fn through<'a>(
    policy: &'a Policy,
    rule: &Rule,
    holding: &Holding,
) -> impl Iterator<Item = &'a Rule> {
    let roles = rule.roles.iter().map(|role| &policy.edges[*role]);
    let tables = BTreeSet::from_iter(roles.chain(policy.source(rule)).map(|edge| edge.table));
    let is_held = |id: &usize| {
        holding.groups[policy.rules[*id].table]
            .keys()
            .any(|group| group.rule() == *id)
    };
    let ids = tables
        .into_iter()
        .flat_map(|table| policy.tables[table].rules.clone());
    let held = ids.filter(is_held).map(|id| &policy.rules[id]);
    held.filter(|source| source.is_public || !rule.is_public)
}

fn list(groups: &[&Group]) -> String {
    let more = groups.len().saturating_sub(LISTED);
    let listed = groups
        .iter()
        .take(LISTED)
        .map(|group| group.values().to_string());
    let listed = Vec::from_iter(listed).join(", ");
    if more == 0 {
        listed
    } else {
        format!("{listed} and {more} more")
    }
}

fn reason(
    policy: &Policy,
    id: usize,
    token: &Value,
    holding: &Holding,
    rows: &View,
) -> Option<String> {
    let rule = &policy.rules[id];
    if *token == VISITOR && !rule.is_public {
        return Some("a visitor has no token".to_owned());
    }
    if let Some(failure) = rule
        .token_conditions
        .iter()
        .find_map(|condition| failure(condition, token))
    {
        return Some(failure);
    }
    let lacks = |edge: &usize| holding.targets.get(edge).is_some_and(BTreeMap::is_empty);
    let lacked = match &rule.source {
        _ if let Some(role) = rule.roles.iter().find(|role| lacks(role)) => {
            policy.edges[*role].table
        }
        Some(Source::Membership(edge)) if lacks(edge) => policy.edges[*edge].table,
        Some(Source::Parent(parent)) if holding.groups[parent.table].is_empty() => parent.table,
        _ => return reasons::find(policy, id, token, rows).map(|reason| reason.to_string()),
    };
    Some(format!(
        "the user has no granting row of {}",
        policy.tables[lacked].name
    ))
}

/// Why a token fails a condition, if it does.
fn failure(condition: &Condition, token: &Value) -> Option<String> {
    let path = &condition.name;
    match claims::trusted(token, path) {
        _ if claims::meets(token, condition) => None,
        Ok([value]) => Some(format!("token.{path} is {value}")),
        Ok(values) => Some(format!("token.{path} is {}", Value::from(values))),
        Err(absence) => Some(reasons::from_absence(absence, path, token).to_string()),
    }
}
