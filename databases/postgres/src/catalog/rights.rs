//! The rights of the role to what was published.

use postgres_protocol::escape::escape_literal;

use super::PREAMBLE;
use super::key::KnownKey;
use super::name::Name;
use super::table::{Table, unlisted_by};
use crate::connection::wire::Connection;
use crate::error::Error;

/// Whether the server would accept this session's login again. It never ends a session for that.
pub(crate) const MAY_LOG_IN: &str = "(SELECT rolcanlogin \
    AND has_database_privilege(oid, current_database(), 'CONNECT') FROM pg_roles WHERE rolname = session_user)";

pub(crate) fn login_refusal() -> Error {
    Error::Server {
        code: "28000".to_owned(),
        message: "the role lacks LOGIN, or CONNECT on the database".to_owned(),
    }
}

pub(crate) fn row_security_refusal(table: &Name) -> Error {
    Error::Server {
        code: "42501".to_owned(),
        message: format!("row-level security applies to table {table}"),
    }
}

/// A table whose rows were published.
pub(crate) struct Shown {
    name: Name,
    /// A condition on `pg_attribute` for the published columns.
    columns: String,
    count: usize,
    /// The names and numbers of the key's columns.
    key: Vec<(String, u16)>,
    oid: u32,
    has_primary_key: bool,
}

impl Shown {
    /// Whether a unique index would give this table's rows other keys, as in the middle of a migration.
    pub(crate) fn has_lost_key(&self, table: &Table) -> bool {
        let mut pairs = table.key_columns().zip(&self.key);
        let is_same = table.key.len() == self.key.len()
            && pairs
                .all(|(column, (name, number))| column.name == *name || column.number == *number);
        self.name == table.name && !table.has_primary_key && !is_same
    }

    /// Finds the unique index that gives these rows the same keys. `None` for a table with a primary key.
    pub(crate) fn known_key(&self) -> Option<KnownKey> {
        if self.has_primary_key {
            return None;
        }
        let names =
            Vec::from_iter(self.key.iter().map(|(name, _)| escape_literal(name))).join(", ");
        let numbers =
            Vec::from_iter(self.key.iter().map(|(_, number)| number.to_string())).join(",");
        Some(KnownKey(format!(
            "indrelid = {} AND (indrelid = {} AND key = '{{{numbers}}}' OR ARRAY[{names}] = ARRAY(
                SELECT attname::text FROM pg_attribute WHERE attrelid = indrelid AND attnum = ANY(key)
                ORDER BY array_position(key, attnum)))",
            self.name.oid(),
            self.oid
        )))
    }

    pub(crate) fn of(table: &Table) -> Self {
        let names = Vec::from_iter(table.columns.iter().map(|it| escape_literal(&it.name)));
        let numbers = Vec::from_iter(table.columns.iter().map(|it| it.number.to_string()));
        Self {
            name: table.name.clone(),
            oid: table.oid,
            has_primary_key: table.has_primary_key,
            count: names.len(),
            key: table
                .key_columns()
                .map(|column| (column.name.clone(), column.number))
                .collect(),
            // The name outlasts a new table, and the number outlasts a new name.
            columns: format!(
                "attname IN ({}) OR attrelid = {} AND attnum IN ({})",
                names.join(", "),
                table.oid,
                numbers.join(", ")
            ),
        }
    }
}

/// Returns whether a published column still exists, and is no longer readable or listed. Fails if the role may read no rows.
///
/// If a column `was_revoked`, dropping it does not give the right back.
pub(crate) async fn is_revoked(
    db: &mut Connection,
    shown: &[Shown],
    was_revoked: bool,
) -> Result<bool, Error> {
    if shown.is_empty() {
        return Ok(false);
    }
    let unlisted_by = unlisted_by();
    let query = |Shown {
                     name,
                     columns,
                     count,
                     ..
                 }: &Shown| {
        let oid = name.oid();
        format!(
            "SELECT {MAY_LOG_IN}, row_security_active({oid}), (
                SELECT bool_or(NOT has_column_privilege(attrelid, attnum, 'SELECT') OR {unlisted_by} IS NOT NULL)
                    OR {was_revoked} AND count(*) < {count}
                FROM pg_attribute WHERE attrelid = {oid} AND NOT attisdropped AND ({columns})) IS TRUE;"
        )
    };
    let queries = String::from_iter(shown.iter().map(query));
    let rows = db.query(&format!("{PREAMBLE} {queries}")).await?;
    let mut is_revoked = false;
    for (Shown { name, .. }, [may_log_in, is_filtered, is_hidden]) in shown.iter().zip(rows) {
        if may_log_in != "t" {
            return Err(login_refusal());
        } else if is_filtered == "t" {
            return Err(row_security_refusal(name));
        }
        is_revoked |= is_hidden == "t";
    }
    Ok(is_revoked)
}
