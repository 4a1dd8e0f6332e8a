//! The changes that a slot had missed when `install` repaired it.
//!
//! A deployment runs `install` unattended, and consumers no longer stop afterwards. Its failure is then the only sign of the gap.

use super::difference::for_shell;
use super::state::{LISTS_REMINDER, LOST_COMMENT, NO_RECORD, SlotName, State, missed};
use crate::catalog::table::Table;
use crate::error::Error;

/// Describes each reason why the slot may lack changes.
pub(super) fn causes(earlier: &State) -> Vec<String> {
    let Some(publication) = &earlier.publication else {
        return Vec::new();
    };
    let mut causes = Vec::from_iter(publication.gap());
    if earlier.slot.is_none() && publication.had_slot() {
        causes.push("it was gone, and starts again at the present".to_owned());
    }
    if earlier.slot.is_some() && publication.record().is_none() {
        causes.push(format!(
            "{NO_RECORD}. It has lost any changes from while it had no publication. {LOST_COMMENT}"
        ));
    }
    causes
}

/// Names a gap before its repair begins, because an `install` that is killed never gets to [`report`].
pub(super) fn announce(name: &SlotName, earlier: &State) {
    for cause in causes(earlier) {
        tracing::warn!("slot {name} may have missed changes, because {cause}");
    }
}

/// Fails if the slot had a gap `earlier`, unless a load makes up for it and every table is back.
pub(super) fn report(
    name: &SlotName,
    earlier: &State,
    new_tables: &[Table],
    orders_load: bool,
) -> Result<(), Error> {
    let Some(publication) = &earlier.publication else {
        return Ok(());
    };
    let causes = causes(earlier);
    let mut gone = publication.lost_tables();
    gone.retain(|lost| {
        let is_member = publication
            .members
            .iter()
            .any(|member| member.name() == *lost);
        !is_member && new_tables.iter().all(|table| table.name != *lost)
    });
    if causes.is_empty() || (orders_load && gone.is_empty()) {
        return Ok(());
    }
    let mut sentences = vec![
        causes.join(", and because "),
        "The slot is repaired, and its consumers can continue".to_owned(),
    ];
    // Only the user may add such a table, because its column list is gone too.
    for table in gone {
        sentences.push(format!(
            "Table {table} is no longer in the slot: if it should return, run `kvwatch install URL --slot {name} --table {}`{LISTS_REMINDER}",
            for_shell(&table)
        ));
    }
    Err(missed(name, sentences.join(". ")))
}
