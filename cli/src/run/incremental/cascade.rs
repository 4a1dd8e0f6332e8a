//! The rows that a difference can remove by accident from a copy whose deletes cascade.
//!
//! A difference may delete a parent before its child has moved away. The child comes again, because it has changed, but
//! its own descendants would be gone for good.
//!
//! The ledger lists those descendants before the difference starts, and they are *repeated* after its end. A copy without
//! cascades thus gets the usual lines, and then values that it already has.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch_rows::derived::RawRow;
use kvwatch_rows::encoding::table_prefix;
use kvwatch_rows::schema::ForeignKey;

use super::ledger::Edit;
use super::order::Tables;

/// Returns the descendants of the updated rows in each tree that has a delete. Parents come first.
pub(super) fn endangered(difference: &[(Bytes, Edit)], view: &View, tables: &Tables) -> Vec<Bytes> {
    let mut updated = Vec::new();
    for rows in difference.chunk_by(|(one, _), (next, _)| tables.prefix(one) == tables.prefix(next))
    {
        let (first, _) = &rows[0];
        if tables.is_tree(first) && rows.iter().any(|(_, edit)| *edit == Edit::Delete) {
            let updates = rows.iter().filter(|(_, edit)| *edit == Edit::Replace);
            updated.extend(updates.map(|(key, _)| key));
        }
    }
    let mut rows = descendants(updated, view, tables);
    // A row may also reference a descendant in another table.
    let mut counts = HashMap::new();
    rows.sort_by_cached_key(|key| {
        let count = counts.entry(tables.prefix(key).to_vec());
        Reverse(*count.or_insert_with(|| dependent_tables(key, tables)))
    });
    rows
}

/// Counts the table of a key, and those that reference it at any depth.
fn dependent_tables(key: &[u8], tables: &Tables) -> usize {
    let mut seen = HashSet::new();
    let mut waiting = vec![tables.prefix(key).to_vec()];
    while let Some(table) = waiting.pop() {
        if seen.insert(table.clone()) {
            waiting.extend(
                tables
                    .references_to(&table)
                    .iter()
                    .map(|(child, _)| table_prefix(child)),
            );
        }
    }
    seen.len()
}

fn descendants<'v>(roots: Vec<&'v Bytes>, view: &'v View, tables: &Tables) -> Vec<Bytes> {
    let mut links_by_table = HashMap::new();
    let mut seen = HashSet::new();
    let mut found = Vec::new();
    for root in roots {
        let mut family = vec![root];
        let mut next = 0;
        while let Some(&parent) = family.get(next) {
            next += 1;
            let links = links_by_table
                .entry(tables.prefix(parent))
                .or_insert_with(|| {
                    let references = tables.references_to(parent).into_iter();
                    Vec::from_iter(
                        references.map(|(child, foreign)| Link::read(view, child, foreign)),
                    )
                });
            for link in links {
                let id = view
                    .get(parent)
                    .and_then(|row| values(row, &link.referenced));
                let children = id
                    .and_then(|id| link.children.remove(&id))
                    .unwrap_or_default();
                family.extend(children.into_iter().filter(|child| seen.insert(*child)));
            }
        }
        found.push(family.split_off(1));
    }
    // A later root may be above an earlier one.
    found.into_iter().rev().flatten().cloned().collect()
}

/// An index of one foreign key.
struct Link<'v> {
    referenced: Vec<String>,
    children: HashMap<Vec<u8>, Vec<&'v Bytes>>,
}

impl<'v> Link<'v> {
    fn read(view: &'v View, child: &str, foreign: ForeignKey) -> Self {
        let (own, referenced): (Vec<_>, _) = foreign.columns.into_iter().unzip();
        let mut children = HashMap::<_, Vec<_>>::new();
        let prefix = table_prefix(child);
        let rows = view.range(&prefix[..]..);
        for (key, row) in rows.take_while(|(key, _)| key.starts_with(&prefix)) {
            if let Some(id) = values(row.value(), &own) {
                children.entry(id).or_default().push(key);
            }
        }
        Self {
            referenced,
            children,
        }
    }
}

/// Returns `None` if a column is hidden. The copy then cannot have its foreign key either.
fn values(row: &[u8], columns: &[String]) -> Option<Vec<u8>> {
    let mut printed = RawRow::parse("", row).ok()?.key(b"", columns, b"").ok()?;
    // SQLite can link 7 to '7', and "A" to "a". A needless match only repeats a row.
    printed.retain(|byte| *byte != b'\'');
    printed.make_ascii_lowercase();
    Some(printed)
}
