//! The reasons for which a table needs a load, and the command that orders it.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::catalog::name::{Name, PUBLIC};

/// How a table differs from its load.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Difference {
    /// A copy has its rows under the old name, which only a reset removes.
    Name,
    /// It is new, or has another key.
    Key,
    /// The copy lacks values of this column.
    Column(String),
    /// A column of the copy was dropped or renamed, or has another type.
    Columns,
    Labels,
    Partitions,
}

impl Difference {
    pub(super) fn advice(self, table: &Name, slot: impl Display) -> String {
        let cause = match &self {
            Self::Name | Self::Key => "is new, or has another name or key",
            Self::Column(name) => &format!("differs from its load in column {name:?}"),
            Self::Columns => "differs from its load in its columns",
            Self::Labels => "differs from its load in a label of an enum",
            Self::Partitions => "differs from its load by a partition that is gone",
        };
        let command = if self == Self::Name {
            format!("kvwatch install URL --slot {slot} --state")
        } else {
            load_command(table, slot)
        };
        format!(
            "table {table} {cause}, so a copy of its rows may be wrong until you run `{command}`"
        )
    }
}

pub(super) fn load_command(table: &Name, slot: impl Display) -> String {
    format!(
        "kvwatch install URL --slot {slot} --load {}",
        for_shell(table)
    )
}

/// Includes the schema, because the owner's search path may lead to another table.
pub(super) fn for_shell(table: &Name) -> String {
    let name = if table.schema == PUBLIC {
        format!("{PUBLIC}.{table}")
    } else {
        table.to_string()
    };
    if name.contains(['"', '$']) {
        format!("'{}'", name.replace('\'', r"'\''"))
    } else {
        name
    }
}
