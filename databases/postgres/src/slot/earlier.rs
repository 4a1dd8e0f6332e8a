//! The text of `--earlier`: the user's answer for the changes that have exactly one list of names, such as
//! `users=id,name,-ssn@3f2a91c0`.
//!
//! The text ends with the [stamp](super::access::Access::stamp) of the table that the user has looked at. A forgotten answer
//! would otherwise show a column that was revoked later, or one that a later migration has given a shown name.

use crate::catalog::name::{Name, identifier};
use crate::error::Error;
use crate::plan::Plan;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Answer {
    table: Name,
    names: Vec<String>,
    pub(super) stamp: u32,
    /// Has one entry per name.
    pub(super) is_shown: Vec<bool>,
}

impl Answer {
    /// Parses an answer, which must not contradict the `others`.
    pub(super) fn parse(text: &str, plan: &Plan, others: &[Self]) -> Result<Self, Error> {
        let refusal = |remedy: &str| Error::invalid(format!("--earlier {text}: {remedy}"));
        let malformed = || refusal("write TABLE=NAMES@STAMP as the consumer has printed it");
        let (question, stamp) = text.rsplit_once('@').ok_or_else(malformed)?;
        let stamp = u32::from_str_radix(stamp.trim(), 16).map_err(|_| malformed())?;
        let [table, list] = split_unquoted(question, '=')[..] else {
            return Err(malformed());
        };
        let table = plan.qualify(&plan.parse(table)?);
        let mut names = Vec::new();
        let mut is_shown = Vec::new();
        for item in split_unquoted(list, ',') {
            let mut rest = item.trim_start_matches(['-', ' ']);
            if !rest.starts_with('"') && rest.contains('?') {
                return Err(refusal(
                    "delete each `?` to show that name, or replace it by `-` to hide the name",
                ));
            }
            let name = identifier(&mut rest).filter(|_| rest.is_empty());
            names.push(name.ok_or_else(malformed)?);
            is_shown.push(!item.starts_with('-'));
        }
        let is_rival =
            |other: &&Self| other.table == table && other.names == names && other.stamp == stamp;
        if others
            .iter()
            .find(is_rival)
            .is_some_and(|rival| rival.is_shown != is_shown)
        {
            return Err(refusal(
                "another answer marks the same names differently: keep only one",
            ));
        }
        Ok(Self {
            table,
            names,
            stamp,
            is_shown,
        })
    }

    pub(super) fn is_for(&self, table: &Name, names: &[&str]) -> bool {
        self.table == *table && self.names == names
    }
}

/// Splits at each `separator` outside of double quotes, and trims the parts.
fn split_unquoted(text: &str, separator: char) -> Vec<&str> {
    let mut is_quoted = false;
    let parts = text.split(|letter| {
        is_quoted ^= letter == '"';
        letter == separator && !is_quoted
    });
    parts.map(str::trim).collect()
}
