//! The tables of `--columns`, and the columns that had the chosen names when the consumer started.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

use super::access::Access;
use super::state::{Member, Publication, SlotName};
use crate::catalog::choice::Columns;
use crate::catalog::name::Name;
use crate::catalog::table::describe_for_slot;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::plan::Plan;

pub(super) struct ChosenTable {
    /// The table and its partitions, which the slot may have had by themselves. The OIDs find the table after a
    /// rename. The name finds it after it is recreated.
    pub(super) oids: Vec<u32>,
    pub(super) name: Name,
    pub(super) columns: Columns,
}

/// The numbers of the columns that had the chosen names at first, by the oids of their tables. All connections of one `Slot` share them.
pub(super) type FirstNumbers = Arc<Mutex<BTreeMap<u32, BTreeSet<u16>>>>;

impl ChosenTable {
    /// Fails if a chosen name has passed to a column that was not chosen at first.
    ///
    /// The catalog does not show whether that column was hidden under another name meanwhile. The error is final, because only
    /// the user can tell a secret from the successor of a chosen column.
    pub(super) fn require_same_columns(
        &self,
        oid: u32,
        access: &Access,
        first: &FirstNumbers,
    ) -> Result<(), Error> {
        let names = self.columns.required().iter();
        let mut columns = names.filter_map(|name| access.column(name));
        let mut first = first.lock();
        let numbers = columns.clone().map(|column| column.number);
        let first = first.entry(oid).or_insert_with(|| numbers.collect());
        let Some(column) = columns.find(|column| !first.contains(&column.number)) else {
            return Ok(());
        };
        Err(Error::invalid(format!(
            "another column of table {} has taken the chosen name {:?}. If it is a secret, take that name out of --columns \
             now: a restart or a spare consumer delivers the column, unless `install --columns` has recorded a list without it",
            self.name, column.name
        )))
    }
}

pub(super) async fn find_chosen(
    db: &mut Connection,
    plan: &Plan,
    publication: &Publication,
    slot: &SlotName,
) -> Result<Vec<ChosenTable>, Error> {
    let plan = plan.resolve(db).await?;
    // The last list would replace the others, whose values a slot never delivers again.
    plan.require_single_lists()?;
    let mut chosen = Vec::new();
    let tables = describe_for_slot(db, &plan.tables).await?;
    for (table, choice) in tables.into_iter().zip(&plan.tables) {
        let is_its_parent = |member: &&Member| member.partitions.contains(&table.oid);
        if let Some(parent) = publication.members.iter().find(is_its_parent) {
            return Err(table.unfit(format!(
                "its changes come as those of {}: choose the columns of that table",
                parent.name()
            )));
        }
        if publication
            .members
            .iter()
            .all(|member| member.oid != table.oid)
        {
            return Err(table.unfit(format!(
                "slot {slot} does not have it: check its schema, or install it there"
            )));
        }
        chosen.push(ChosenTable {
            oids: [&[table.oid], &table.descendants[..]].concat(),
            name: table.name,
            columns: choice.columns.clone(),
        });
    }
    Ok(chosen)
}
