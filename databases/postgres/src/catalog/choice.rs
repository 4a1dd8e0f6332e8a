//! The tables and columns that the user has asked for.

use postgres_protocol::escape::escape_literal;

use super::name::Name;

/// A table that the user has asked for.
#[derive(Clone, Debug)]
pub(crate) struct Choice {
    pub(crate) name: Name,
    pub(crate) columns: Columns,
}

impl Choice {
    /// A condition for the unique indexes that have a column which is not chosen.
    pub(super) fn left_out(&self) -> Option<String> {
        self.columns.left_out(&self.name.oid())
    }
}

/// The columns to publish beside the primary key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Columns {
    /// All that the role may read.
    All,
    /// Each must exist and be readable.
    Exactly(Vec<String>),
    /// The readable columns with these names, in any case.
    AtMost(Vec<String>),
}

impl Columns {
    /// As [`Choice::left_out`], for the table with this oid.
    pub(super) fn left_out(&self, oid: &str) -> Option<String> {
        let (names, compared) = match self {
            Self::All => return None,
            Self::Exactly(names) => (names.clone(), "attname::text"),
            Self::AtMost(names) => (
                names.iter().map(|name| name.to_ascii_lowercase()).collect(),
                "lower(attname COLLATE \"C\")",
            ),
        };
        let names = Vec::from_iter(names.iter().map(|name| escape_literal(name))).join(", ");
        Some(format!(
            "indrelid = {oid} AND NOT key <@ ARRAY(SELECT attnum FROM pg_attribute
                WHERE attrelid = indrelid AND {compared} = ANY(ARRAY[{names}]::text[]))"
        ))
    }

    pub(crate) fn required(&self) -> &[String] {
        match self {
            Self::Exactly(names) => names,
            Self::All | Self::AtMost(_) => &[],
        }
    }

    pub(crate) fn contains(&self, column: &str) -> bool {
        match self {
            Self::All => true,
            Self::Exactly(names) => names.iter().any(|name| name == column),
            Self::AtMost(names) => names.iter().any(|name| name.eq_ignore_ascii_case(column)),
        }
    }
}
