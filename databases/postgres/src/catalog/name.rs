//! The names of tables, in SQL and in keys.

use std::fmt;

use postgres_protocol::escape::{escape_identifier, escape_literal};

use crate::error::Error;

/// PostgreSQL cuts longer identifiers.
const MAX_BYTES: usize = 63;
pub(crate) const PUBLIC: &str = "public";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Name {
    /// Empty while the search path has not decided it.
    pub(crate) schema: String,
    pub(crate) table: String,
}

impl Name {
    /// Parses `table` or `schema.table` as SQL does.
    pub(crate) fn parse(text: &str, default_schema: &str) -> Result<Self, Error> {
        let mut rest = text;
        let first = identifier(&mut rest);
        let (schema, table) = match rest.strip_prefix('.') {
            Some(after) => {
                rest = after;
                (first, identifier(&mut rest))
            }
            None => (Some(default_schema.to_owned()), first),
        };
        match schema.zip(table) {
            Some((schema, table)) if rest.is_empty() && !text.contains('\0') => {
                Ok(Self { schema, table })
            }
            _ => Err(Error::invalid(format!(
                "{text:?} is not the name of a table: write table or schema.table, with double quotes as in SQL"
            ))),
        }
    }

    pub(crate) fn has_schema(&self) -> bool {
        !self.schema.is_empty()
    }

    /// The name for statements.
    pub(crate) fn sql(&self) -> String {
        format!(
            "{}.{}",
            escape_identifier(&self.schema),
            escape_identifier(&self.table)
        )
    }

    /// The error for a table that cannot be watched.
    pub(crate) fn unfit(&self, reason: impl Into<String>) -> Error {
        let (table, reason) = (self.to_string(), reason.into());
        Error::Table { table, reason }
    }

    /// The error for a needed column. If the role reads some columns, a grant of the whole table would open the hidden ones.
    pub(crate) fn not_granted(&self, column: &str, role: &str, reads_any: bool) -> Error {
        let list = format!("({})", escape_identifier(column));
        let list = if reads_any { &list } else { "" };
        Error::NotGranted {
            table: self.to_string(),
            column: column.to_owned(),
            grant: format!("GRANT SELECT{list} ON {} TO {role}", self.sql()),
        }
    }

    /// An expression for the table's oid, which is NULL if there is no such table.
    pub(crate) fn oid(&self) -> String {
        format!("to_regclass({})::oid", escape_literal(&self.sql()))
    }

    /// The name in keys. It has quotes only where it would be ambiguous without them.
    pub(crate) fn in_keys(&self) -> String {
        self.join(|part| !part.contains(['.', '"']))
    }

    fn join(&self, is_plain: impl Fn(&str) -> bool) -> String {
        let quote = |part: &str| {
            if is_plain(part) {
                part.to_owned()
            } else {
                escape_identifier(part)
            }
        };
        match &*self.schema {
            PUBLIC => quote(&self.table),
            schema => format!("{}.{}", quote(schema), quote(&self.table)),
        }
    }
}

/// The name as a user would pass it.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.join(needs_no_quotes))
    }
}

fn needs_no_quotes(name: &str) -> bool {
    name.bytes()
        .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

/// Spells a name so that [`identifier`] reads it back.
pub(crate) fn spell(name: &str) -> String {
    if needs_no_quotes(name) {
        return name.to_owned();
    }
    escape_identifier(name)
}

/// Takes one identifier from the start of `rest`.
pub(crate) fn identifier(rest: &mut &str) -> Option<String> {
    let mut name = String::new();
    if rest.starts_with('"') {
        while let Some(quoted) = rest.strip_prefix('"') {
            let (part, after) = quoted.split_once('"')?;
            name.push_str(part);
            name.extend(after.starts_with('"').then_some('"'));
            *rest = after;
        }
    } else {
        let (plain, after) = rest.split_at(rest.find(['.', '"']).unwrap_or(rest.len()));
        (name, *rest) = (plain.to_ascii_lowercase(), after);
    }
    name.truncate(name.floor_char_boundary(MAX_BYTES));
    Some(name).filter(|it| !it.is_empty())
}

#[cfg(test)]
mod tests {
    use super::Name;

    #[test]
    fn follows_sql_and_keeps_tables_apart() {
        for (text, in_keys) in [
            ("Settings", "settings"),
            ("public.\"User\"", "User"),
            ("Billing.plans", "billing.plans"),
            ("\"billing.plans\"", "\"billing.plans\""),
            ("\"a\"\"b\".c", "\"a\"\"b\".c"),
        ] {
            let name = Name::parse(text, "public").unwrap();
            assert_eq!(name.in_keys(), in_keys);
            assert_eq!(Name::parse(&name.to_string(), "public").unwrap(), name);
        }
        for text in ["", "a.", ".a", "a.b.c", "\"a", "\"\"", "a\"b\"", "a\0"] {
            assert!(Name::parse(text, "public").is_err(), "{text}");
        }
    }
}
