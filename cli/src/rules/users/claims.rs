//! The claims of a token that rules may rely on.

use std::collections::BTreeSet;
use std::slice;

use serde_json::Value;

use crate::args::{Condition, VISITOR};
use crate::rules::group::Tuple;
use crate::rules::policy::{Claim, Policy, Rule};
use crate::rules::value;

/// For each rule, the values of each claim that it compares. `None` if the token fails one of its conditions.
pub(super) type Claimed = Vec<Option<Vec<BTreeSet<Tuple>>>>;

/// All that the rules read of a token.
pub(super) fn claimed(policy: &Policy, token: &Value) -> Claimed {
    let read = |rule: &Rule| {
        if *token == VISITOR && !rule.is_public {
            return None;
        }
        let is_admitted = rule
            .token_conditions
            .iter()
            .all(|condition| meets(token, condition));
        is_admitted.then(|| {
            rule.claims
                .iter()
                .map(|claim| values(token, claim))
                .collect()
        })
    };
    policy.rules.iter().map(read).collect()
}

/// The values of a claim that can equal its column.
pub(super) fn values(token: &Value, claim: &Claim) -> BTreeSet<Tuple> {
    let convert = |json| Tuple::from_cell(&value::from_json(json, claim.column.kind)?);
    let members = trusted(token, &claim.path).unwrap_or_default();
    members.iter().filter_map(convert).collect()
}

/// Why a claim has no values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    Missing,
    Unverified,
}

/// A claim, or the members of a list.
pub(super) fn trusted<'c>(token: &'c Value, path: &str) -> Result<&'c [Value], Absence> {
    let claim = find(token, path)
        .filter(|claim| !claim.is_null())
        .ok_or(Absence::Missing)?;
    // Anybody can sign up with somebody else's address.
    let is_email = path.rsplit(['.', '/', ':']).next() == Some("email");
    if is_email && token["email_verified"] != true {
        return Err(Absence::Unverified);
    }
    Ok(claim
        .as_array()
        .map_or(slice::from_ref(claim), Vec::as_slice))
}

/// Whether a token meets a condition. An empty or unverified claim meets neither `=NULL` nor `!=NULL`.
pub(crate) fn meets(token: &Value, condition: &Condition) -> bool {
    let values = trusted(token, &condition.name);
    if condition.is_null && !condition.is_negated {
        return values == Err(Absence::Missing);
    }
    values.unwrap_or_default().iter().any(|value| match value {
        Value::Null => false,
        Value::String(text) if condition.is_negated => !text.is_empty(),
        Value::Array(members) if condition.is_negated => !members.is_empty(),
        Value::Object(fields) if condition.is_negated => !fields.is_empty(),
        _ if condition.is_negated => true,
        Value::String(text) => *text == condition.value,
        Value::Bool(truth) => condition.value.eq_ignore_ascii_case(&truth.to_string()),
        Value::Number(number) => number.to_string() == condition.value,
        Value::Array(_) | Value::Object(_) => false,
    })
}

/// Follows a path of names. A name may be a URL with dots of its own, so each step takes the longest that exists.
fn find<'c>(object: &'c Value, path: &str) -> Option<&'c Value> {
    if let Some(value) = object.get(path) {
        return Some(value);
    }
    let mut dots = path.rmatch_indices('.');
    let (inner, dot) = dots.find_map(|(dot, _)| Some((object.get(&path[..dot])?, dot)))?;
    find(inner, &path[dot + 1..])
}
