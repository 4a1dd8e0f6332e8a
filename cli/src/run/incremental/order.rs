//! The order of a difference.
//!
//! Deletes come first, because they may free values that must be unique. However, an early delete could cascade to a row
//! that has only moved to another parent. No delete therefore passes a row of another table, or of a table that
//! references itself.

use std::collections::BTreeSet;

use kvwatch_rows::RowKey;
use kvwatch_rows::schema::Schema;
use kvwatch_sqlite::TableReader;

use crate::rules::table_name;
use crate::source::Origin;

/// The watched tables, and their foreign keys.
#[derive(Default)]
pub(super) struct Tables {
    pub(super) has_rows: bool,
    pub(super) names: BTreeSet<String>,
    pub(super) schema: Schema,
    pub(super) reader: Option<TableReader>,
}

impl Tables {
    pub(super) fn from_origin(origin: &Origin) -> Self {
        Self {
            has_rows: origin.has_rows,
            names: origin.selector.parts().filter_map(table_name).collect(),
            schema: origin.schema.clone().unwrap_or_default(),
            reader: origin.log_reader(),
        }
    }

    /// Reads the foreign keys. A follower that has resumed has not needed them so far.
    pub(super) fn refresh(&self) {
        if let Some(reader) = &self.reader {
            // Unknown tables count as referenced, and the next failure tries again.
            let _unknown = reader.describe();
        }
    }

    /// The start that a key shares with its table. Keys that are no rows count as one table.
    pub(super) fn prefix<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        if !self.has_rows {
            return b"";
        }
        key.split_inclusive(|byte| *byte == b'/')
            .next()
            .unwrap_or(key)
    }

    /// Moves the deletes to the front of their tables. The rows of each table must be together.
    pub(super) fn deletes_first<T>(
        &self,
        rows: &mut [T],
        key: impl Fn(&T) -> &[u8],
        is_delete: impl Fn(&T) -> bool,
    ) {
        for table in rows.chunk_by_mut(|one, next| self.prefix(key(one)) == self.prefix(key(next)))
        {
            if table.iter().any(&is_delete)
                && !self
                    .name(key(&table[0]))
                    .is_some_and(|name| self.references(&name, &name))
            {
                // The sort is stable.
                table.sort_by_key(|row| !is_delete(row));
            }
        }
    }

    /// Whether deleting this key may cascade in a copy: a watched table references its table, or the schema is unknown.
    pub(super) fn is_referenced(&self, key: &[u8]) -> bool {
        self.has_rows
            && self.name(key).is_none_or(|parent| {
                self.names
                    .iter()
                    .any(|child| self.references(child, &parent))
            })
    }

    /// The table of a key, if its columns are known.
    fn name(&self, key: &[u8]) -> Option<String> {
        let key = RowKey::parse(self.prefix(key)).ok()?;
        self.schema.get(key.table()).map(|_| key.table().to_owned())
    }

    fn references(&self, child: &str, parent: &str) -> bool {
        let columns = self.schema.get(child).unwrap_or_default();
        let mut foreign_keys = columns.iter().flat_map(|column| &column.foreign_keys);
        foreign_keys.any(|foreign| foreign.table.eq_ignore_ascii_case(parent))
    }
}
