//! The keys that a stream watches. `fold` turns their events into those of the client, and `merge` their state.
//! `window` narrows both to the newest rows.

mod fold;
mod intersect;
mod merge;
mod window;

use std::collections::BTreeMap;

use kvwatch::{Selector, SelectorPart};
use kvwatch_http::terms::Selection;

use self::fold::Fold;
pub(crate) use self::intersect::intersect;
use self::intersect::{End, bounds};
pub(crate) use self::window::{Window, Windows};
use super::group::{Group, served_key};

/// Intersects a request with a grant. Returns `None` if they share no key.
///
/// Each group gets one range per table, because groups times selectors could exceed a user's memory.
pub(super) fn select(
    granted: &Selector,
    requested: &Selector,
    wants_prev: bool,
) -> Option<Selection> {
    let mut plain = Vec::new();
    let mut grouped = Vec::new();
    let mut hulls = BTreeMap::new();
    for part in granted.parts() {
        let SelectorPart::Prefix(prefix) = part else {
            continue;
        };
        let Some(group) = Group::from_watched(prefix) else {
            plain.push(Selector::prefix(prefix));
            continue;
        };
        let table = served_key(prefix);
        if let Some([start, end]) = hulls.entry(table).or_insert_with(|| hull(requested, table)) {
            grouped.push(Selector::range(
                group.change_key(start)..group.change_key(end),
            ));
        }
    }
    let plain = intersect(&Selector::any(plain), requested);
    if grouped.is_empty() {
        return plain.map(Selection::from);
    }
    Some(Selection {
        watched: Selector::any(grouped.into_iter().chain(plain)),
        translator: Some(Box::new(Fold::new(requested.clone(), wants_prev))),
    })
}

/// A key of these tables that never exists, because `%` starts two hexadecimal digits in the key of a row.
pub(crate) fn nothing(tables: &Selector) -> Option<Selector> {
    tables.parts().find_map(|part| match part {
        SelectorPart::Prefix(prefix) => Some(Selector::exact([prefix, b"%%"].concat())),
        _ => None,
    })
}

/// The start and the end of the requested keys of a table.
fn hull(requested: &Selector, table: &[u8]) -> Option<[Vec<u8>; 2]> {
    let within = intersect(requested, &Selector::prefix(table))?;
    let (start, _) = bounds(within.parts().next()?)?;
    // A table's prefix ends with a slash, so it has an end.
    let (_, End::Before(end)) = bounds(within.parts().last()?)? else {
        return None;
    };
    Some([start.to_vec(), end])
}
