//! The order of a difference, and the rows that a delete may pass.
//!
//! Deletes come first, because they may free values that must be unique. However, an early delete could cascade to a row
//! that has only moved to another parent, and on to its children, which nothing restores. In a difference, no delete
//! therefore passes a row of another table, or of a table that references itself.

use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch_rows::RowKey;
use kvwatch_rows::schema::Schema;

/// Moves the keys that the view lacks to the front of their tables. The keys must be in order.
pub(super) fn deletes_first(
    keys: &mut [Bytes],
    view: &View,
    has_rows: bool,
    schema: Option<&Schema>,
) {
    for table in keys.chunk_by_mut(|one, next| !has_rows || table_prefix(one) == table_prefix(next))
    {
        let prefix = table_prefix(&table[0]);
        if cascades(schema, prefix, prefix) != Some(true) {
            // The sort is stable.
            table.sort_by_cached_key(|key| view.get(key).is_some());
        }
    }
}

pub(super) fn table_prefix(key: &[u8]) -> &[u8] {
    key.split_inclusive(|byte| *byte == b'/')
        .next()
        .unwrap_or(key)
}

/// Whether the delete of one key can remove no row of the other. Without a schema, any row may be a child.
pub(super) fn may_pass(schema: Option<&Schema>, deleted: &[u8], other: &[u8]) -> bool {
    deleted == other || cascades(schema, table_prefix(deleted), table_prefix(other)) == Some(false)
}

/// Whether a delete may cascade from one table to another. Returns `None` if the columns of the latter are unknown.
fn cascades(schema: Option<&Schema>, from: &[u8], to: &[u8]) -> Option<bool> {
    let key = RowKey::parse(to).ok()?;
    let columns = schema?.get(key.table())?;
    let mut foreign_keys = columns.iter().flat_map(|column| &column.foreign_keys);
    Some(foreign_keys.any(|foreign| from != to || foreign.table.eq_ignore_ascii_case(key.table())))
}
