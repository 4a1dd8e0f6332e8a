//! The columns that `ADD COLUMN` has appended to a table since the last check of the schema.
//!
//! SQLite inserts a comma and the new definition after the last column, and leaves the rest of the table's SQL alone.
//! The catalog has the earlier length of that SQL, so the added definitions must account for the whole difference.

use rusqlite::Connection;

use crate::capture::definitions::{Definitions, Kind};
use crate::capture::schema::Column;
use crate::capture::tokens::tokenize;

/// The last columns of a table, if their definitions have exactly `growth` characters. Otherwise none.
pub(super) fn columns(
    connection: &Connection,
    definitions: &Definitions,
    table: &str,
    growth: usize,
) -> rusqlite::Result<Vec<String>> {
    let Some(definition) = definitions.find(Kind::Table, table) else {
        return Ok(Vec::new());
    };
    let sql = definition.sql()?;
    let columns = Column::all(connection, table)?;
    let mut ends = definition_ends(sql);
    // The table's constraints follow its columns.
    ends.truncate(columns.len());
    let last = ends.last().copied().unwrap_or(0);
    let is_earlier_end = |end: &usize| sql[*end..last].chars().count() == growth;
    let Some(last_kept) = ends.iter().rposition(is_earlier_end) else {
        return Ok(Vec::new());
    };
    let added = columns.into_iter().skip(last_kept + 1);
    Ok(added.map(|column| column.name).collect())
}

/// The byte offset of the comma or parenthesis after each definition in a `CREATE TABLE`.
fn definition_ends(sql: &str) -> Vec<usize> {
    let mut ends = Vec::new();
    let mut depth = 0;
    for token in tokenize(sql) {
        if depth == 1 && token.is_any(&[",", ")"]) {
            // The token is a slice of `sql`.
            ends.push(token.text.as_ptr().addr() - sql.as_ptr().addr());
        }
        match token.text {
            "(" => depth += 1,
            ")" => depth -= 1,
            _ => {}
        }
    }
    ends
}
