//! The reasons why a rule on a claim cannot give a user any row. They name types and claims, and never a value.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use kvwatch::LogPause;
use kvwatch::mirror::View;
use parking_lot::Mutex;
use serde_json::Value;

use super::claims::{self, Absence};
use crate::rules::group::{Group, Tuple};
use crate::rules::policy::Policy;
use crate::rules::value::Shape;
use crate::terminal::say;

/// The least time between two log lines with one kind of reason for one rule.
const LOG_PAUSE: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub(super) enum Reason {
    #[error("the token has no claim `{path}`: add it at the provider, or choose among {others}")]
    Missing { path: String, others: String },
    #[error(
        "the token lacks `\"email_verified\": true`, and anybody can sign up with an address: add that claim, or compare `sub`"
    )]
    Unverified,
    #[error("the claim is {0}, which equals no value of the column: give it the column's type")]
    Unfit(&'static str),
    #[error("the claim is {}, and the column has {}: {}", claimed.name(), stored.name(), remedy(*claimed, *stored))]
    OtherShape { claimed: Shape, stored: Shape },
}

fn remedy(claimed: Shape, stored: Shape) -> &'static str {
    match (claimed, stored) {
        (Shape::Uuid | Shape::UpperCaseUuid, Shape::HexDigits) => {
            "sign the id without hyphens, as Python's `id.hex` has it, or store it as text with them"
        }
        (Shape::Integer, Shape::IntegerAsText) | (Shape::IntegerAsText, Shape::Integer) => {
            "declare the column's type, or sign the id with the type that rows have"
        }
        (Shape::OtherText, _) | (_, Shape::Integer) => {
            "store the claim in a text column, such as users.auth_id, and grant the rows through that table"
        }
        _ => "sign the id as the column spells it, or store it as the token does",
    }
}

pub(super) fn from_absence(absence: Absence, path: &str, token: &Value) -> Reason {
    let names = token
        .as_object()
        .into_iter()
        .flat_map(|claims| claims.keys());
    match absence {
        Absence::Unverified => Reason::Unverified,
        Absence::Missing => Reason::Missing {
            path: path.to_owned(),
            others: format!(
                "{:.500}",
                Vec::from_iter(names.map(String::as_str)).join(", ")
            ),
        },
    }
}

/// Why a rule cannot work for a token. `None` if it can, even if the user has no rows yet.
pub(super) fn find(policy: &Policy, id: usize, token: &Value, rows: &View) -> Option<Reason> {
    (0..policy.rules[id].claims.len()).find_map(|nth| check_claim(policy, id, nth, token, rows))
}

fn check_claim(
    policy: &Policy,
    id: usize,
    nth: usize,
    token: &Value,
    rows: &View,
) -> Option<Reason> {
    let rule = &policy.rules[id];
    let claim = &rule.claims[nth];
    let first = match claims::trusted(token, &claim.path) {
        Ok(members) => members.first()?,
        Err(absence) => return Some(from_absence(absence, &claim.path, token)),
    };
    let Some(value) = claims::values(token, claim).pop_first() else {
        return Some(Reason::Unfit(match first {
            Value::String(text) if text.is_empty() => "empty text",
            Value::String(_) => "text",
            Value::Number(_) => "a number",
            Value::Bool(_) => "a boolean",
            _ => "neither text nor a list of text",
        }));
    };
    let table = &policy.tables[rule.table];
    if rows
        .prefix(&table.mirrored_prefix(&Group::new(id, &value)))
        .next()
        .is_some()
    {
        return None;
    }
    // The lowest and the highest value stand for the column. No UTF-8 has the byte 0xff.
    let start = if table.is_grouped() {
        Group::all_members(id)
    } else {
        table.prefix.clone()
    };
    let mut keys = rows.range(start.clone()..[&start[..], &[0xff]].concat());
    let samples = [keys.next(), keys.next_back()].into_iter().flatten();
    let samples = samples.map(|(key, _)| Tuple::from_key(&key[start.len()..]).values());
    let samples = samples.filter_map(|values| values.into_iter().nth(nth));
    let samples = samples.filter(|value| !matches!(&**value, "NULL" | "''"));
    let shapes = Vec::from_iter(
        samples
            .map(|value| Shape::from_key(&value))
            .chain(claim.shape),
    );
    let claimed = Shape::from_key(&value.to_string());
    let stored = *shapes.first()?;
    let may_match = shapes.contains(&claimed) || shapes.contains(&Shape::OtherText);
    (!may_match).then_some(Reason::OtherShape { claimed, stored })
}

/// The pause after each log line.
#[derive(Debug, Default)]
pub(super) struct ReasonLog(Mutex<HashMap<(usize, Discriminant<Reason>), LogPause>>);

impl ReasonLog {
    pub(super) fn write(&self, policy: &Policy, id: usize, reason: &Reason) {
        let line = (id, discriminant(reason));
        let new = LogPause::new(LOG_PAUSE);
        if !self.0.lock().entry(line).or_insert(new).is_over() {
            return;
        }
        say(format_args!(
            "warning: {}: a user gets no rows by this rule, because {reason}",
            policy.rules[id].label
        ));
    }
}
