//! The rows that a difference can remove by accident from a copy whose deletes cascade.
//!
//! A difference may delete a parent before its child has moved away. The child comes again, because it has changed, but
//! its own descendants would be gone for good.

use std::collections::{HashMap, HashSet, VecDeque};

use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch_rows::derived::RawRow;
use kvwatch_rows::encoding::table_prefix;
use kvwatch_rows::schema::ForeignKey;

use super::ledger::Edit;
use super::order::Tables;

/// Returns the descendants of the updated rows in each tree that has a delete, and the place after the last such tree.
pub(super) fn endangered(
    difference: &[(Bytes, Edit)],
    view: &View,
    tables: &Tables,
) -> (Vec<Bytes>, usize) {
    let mut updated = VecDeque::new();
    let mut passed = 0;
    let mut place = 0;
    for rows in difference.chunk_by(|(one, _), (next, _)| tables.prefix(one) == tables.prefix(next))
    {
        passed += rows.len();
        let (first, _) = &rows[0];
        if tables.is_tree(first) && rows.iter().any(|(_, edit)| *edit == Edit::Delete) {
            let updates = rows.iter().filter(|(_, edit)| *edit == Edit::Replace);
            updated.extend(updates.map(|(key, _)| key));
            place = passed;
        }
    }
    (descendants(updated, view, tables), place)
}

fn descendants<'v>(
    mut parents: VecDeque<&'v Bytes>,
    view: &'v View,
    tables: &Tables,
) -> Vec<Bytes> {
    let mut links_by_table = HashMap::new();
    let mut seen = HashSet::new();
    let mut found = Vec::new();
    while let Some(parent) = parents.pop_front() {
        let links = links_by_table
            .entry(tables.prefix(parent))
            .or_insert_with(|| {
                let references = tables.references_to(parent).into_iter();
                Vec::from_iter(references.map(|(child, foreign)| Link::read(view, child, foreign)))
            });
        for link in links {
            let id = view
                .get(parent)
                .and_then(|row| values(row, &link.referenced));
            for child in id
                .and_then(|id| link.children.remove(&id))
                .unwrap_or_default()
            {
                if seen.insert(child) {
                    parents.push_back(child);
                    found.push(child.clone());
                }
            }
        }
    }
    found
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
