//! The tables whose copies may be wrong, each with its remedy. `status` and consumers compare the same record with the catalog.

use std::collections::BTreeSet;

use super::difference::{for_shell, load_flags};
use super::state::{Member, SlotName, State};

/// Returns the advice for each such table, with the position of the table's last order.
pub(super) fn find(state: &State, slot: &SlotName) -> Vec<(u64, String)> {
    let advise = |member: &Member| {
        let publication = state.publication.as_ref()?;
        let record = publication.record()?;
        let order = record.ordered_at(member.oid);
        let name = member.name();
        if !record
            .lists
            .get(&member.oid)
            .is_some_and(BTreeSet::is_empty)
        {
            let difference = publication.difference(member.oid)?;
            return Some((order?, difference.advice(&name, slot)));
        }
        let load = order.map_or(String::new(), |_| load_flags(&name, false));
        let advice = format!(
            "table {name} needs --columns again, because a restore or pg_upgrade has ended its list. The consumer stops until you \
             run `kvwatch install URL --slot {slot} --columns {}=A,B{load}` with the columns that it shows",
            for_shell(&name)
        );
        Some((order.unwrap_or_default(), advice))
    };
    state.members().iter().filter_map(advise).collect()
}
