//! The order of a difference.
//!
//! Deletes come first, because they may free values that must be unique. However, an early delete could cascade to a row
//! that has only moved to another parent. No delete therefore passes a row of another table, or of a table that
//! references itself.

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
        if !schema.is_some_and(|schema| references_itself(schema, table_prefix(&table[0]))) {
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

fn references_itself(schema: &Schema, prefix: &[u8]) -> bool {
    let Ok(key) = RowKey::parse(prefix) else {
        return false;
    };
    let columns = schema.get(key.table()).unwrap_or_default();
    columns
        .iter()
        .flat_map(|column| &column.foreign_keys)
        .any(|foreign| foreign.table.eq_ignore_ascii_case(key.table()))
}
