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
        if references_itself(schema, table_prefix(&table[0])) != Some(true) {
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

/// Returns `None` if the table's columns are unknown.
pub(super) fn references_itself(schema: Option<&Schema>, prefix: &[u8]) -> Option<bool> {
    let key = RowKey::parse(prefix).ok()?;
    let columns = schema?.get(key.table())?;
    let mut foreign_keys = columns.iter().flat_map(|column| &column.foreign_keys);
    Some(foreign_keys.any(|foreign| foreign.table.eq_ignore_ascii_case(key.table())))
}
