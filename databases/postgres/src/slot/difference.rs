//! The reasons for which a table needs a load, and the commands that help.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::catalog::name::{Name, PUBLIC};

/// How a table differs from its load. Records up to version 3 store some of these.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Difference {
    /// A copy has its rows under the old name, which only a reset removes.
    Name,
    /// It is new, or has another key.
    Key,
    /// The copy lacks values of this column, according to an earlier release.
    Column(String),
    /// Nobody has found this column empty.
    NewColumn(String),
    /// A column was dropped or renamed, or has another type.
    Columns,
    Labels,
    List,
    Partitions,
    Rewrite,
}

impl Difference {
    pub(super) fn advice(self, table: &Name, slot: impl Display) -> String {
        let cause = match &self {
            Self::Name | Self::Key => "is new, or has another name or key",
            Self::Column(name) | Self::NewColumn(name) => {
                &format!("differs from its load in column {name:?}")
            }
            Self::Columns => "differs from its load in its columns",
            Self::Labels => "differs from its load in a label of an enum",
            Self::List => "differs from its load in the list of --columns",
            Self::Partitions => {
                "differs from its load by a partition that is gone, or was truncated, rewritten or attached again"
            }
            Self::Rewrite => "differs from its load by a rewrite, together with an altered column",
        };
        let shortcut = if matches!(self, Self::NewColumn(_)) {
            ". If that column is still empty, the publication's owner can run the command without --load"
        } else {
            ""
        };
        format!(
            "table {table} {cause}, so a copy of its rows may be wrong until you run `kvwatch install URL --slot {slot}{}`{shortcut}",
            load_flags(table, self == Self::Name)
        )
    }
}

/// The advice for a table with an empty list. It names no column, because nothing tells whether a secret has taken a chosen name.
pub(super) fn ask_for_list(table: &Name, slot: impl Display, load_flags: &str) -> String {
    format!(
        "needs --columns again, because a restore or pg_upgrade has ended its list. The consumer stops until you run \
         `kvwatch install URL --slot {slot} --columns {}=A,B{load_flags}` with the columns that it may show",
        for_shell(table)
    )
}

/// The flags of `install` that load a table, after a space.
pub(super) fn load_flags(table: &Name, is_renamed: bool) -> String {
    if is_renamed {
        return " --state".to_owned();
    }
    format!(" --load {}", for_shell(table))
}

pub(super) fn columns_flag(table: &Name, items: &[&str]) -> String {
    let list = format!("{}={}", with_schema(table), items.join(","));
    format!("--columns {}", quote(list))
}

pub(super) fn for_shell(table: &Name) -> String {
    quote(with_schema(table))
}

/// The owner's search path may lead to another table.
pub(super) fn with_schema(table: &Name) -> String {
    if table.schema == PUBLIC {
        format!("{PUBLIC}.{table}")
    } else {
        table.to_string()
    }
}

pub(super) fn quote(word: String) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "_.,=".contains(letter);
    if word.chars().all(is_plain) {
        return word;
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}
