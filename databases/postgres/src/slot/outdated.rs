//! The tables whose copies may be wrong, each with its remedy. `status` and consumers compare the same record with the catalog.

use std::collections::BTreeSet;

use super::difference::{ask_for_list, load_flags};
use super::state::{Member, SlotName, State};

/// Returns the advice for each such table, with the position of the table's last order.
pub(super) fn find(state: &State, slot: &SlotName) -> Vec<(u64, String)> {
    let advise = |member: &Member| {
        let publication = state.publication.as_ref()?;
        let record = publication.record()?;
        let order = record.ordered_at(member.oid);
        let name = member.name();
        if record.lists.get(&member.oid) == Some(&BTreeSet::new()) {
            let load = order.map_or(String::new(), |_| load_flags(&name, false));
            let advice = format!("table {name} {}", ask_for_list(&name, slot, &load));
            return Some((order.unwrap_or_default(), advice));
        }
        let difference = publication.difference(member.oid)?;
        Some((order?, difference.advice(&name, slot)))
    };
    state.members().iter().filter_map(advise).collect()
}
