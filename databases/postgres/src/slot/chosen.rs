//! The columns that the user has chosen, and their places in a change from before or after a migration.
//!
//! A change that lacks the name of a chosen column passes only if the caller or the catalog tells why. A drop and an add
//! may be a rename, and a guess would confirm the change without its value.

use super::access::Access;
use super::identity::Identity;
use super::state::{Member, Publication, SlotName};
use crate::catalog::choice::Columns;
use crate::catalog::name::Name;
use crate::catalog::table::describe_for_slot;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::plan::Plan;

/// The caller's word on the past of a chosen column.
#[derive(Clone, Debug)]
pub(super) struct FormerName {
    pub(super) table: Name,
    pub(super) column: String,
    /// `None` if the column is new.
    pub(super) name: Option<String>,
}

pub(super) struct ChosenTable {
    /// The table and its partitions, which the slot may have had by themselves. These outlast a new name, and the name
    /// outlasts a new table.
    pub(super) oids: Vec<u32>,
    pub(super) name: Name,
    pub(super) columns: Columns,
    pub(super) named: Vec<ChosenColumn>,
}

pub(super) struct ChosenColumn {
    pub(super) name: String,
    /// The table's oid and the column's number at the consumer's start, which outlast a new name.
    pub(super) table: u32,
    pub(super) number: u16,
    pub(super) former_names: Vec<Option<String>>,
}

/// Where a change has a chosen column.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Place {
    At(usize),
    /// The column was added later.
    New,
    /// The role may no longer read it.
    Revoked,
    /// The change has it in a column that may have been hidden from the role.
    Hidden,
    /// The table no longer has it.
    Dropped,
    Unknown,
}

impl ChosenColumn {
    /// Looks for the column among the `names` of a change. `chosen` has all chosen columns of its table.
    pub(super) fn find(
        &self,
        access: &Access,
        chosen: &[Self],
        names: &[&str],
        identities: &[Identity<'_>],
    ) -> Place {
        let by_number = access.column_at(self.table, self.number);
        let column = access.column(&self.name).or(by_number);
        let if_readable =
            |position: usize| match identities[position].is_readable(names[position], access) {
                Some(true) => Place::At(position),
                _ if column.is_some_and(|column| !column.is_shown()) => Place::Revoked,
                _ => Place::Hidden,
            };
        // The caller knew nothing of a migration after the consumer's start.
        let is_as_chosen = by_number
            .or(column)
            .is_some_and(|same| same.name == self.name);
        let former_names = if is_as_chosen {
            &self.former_names[..]
        } else {
            &[]
        };
        let named = former_names
            .iter()
            .flatten()
            .find_map(|name| find_former(access, names, name));
        let paired = column.and_then(|column| {
            identities
                .iter()
                .position(|identity| identity.is_certainly(column))
        });
        if let Some(position) = names.iter().position(|name| *name == self.name) {
            let is_meant = match (&identities[position], named) {
                _ if paired == Some(position) => true,
                // A later column may have reused the former name.
                (Identity::ByName, _) => named.is_none_or(|named| access.has_column(names[named])),
                (_, Some(named)) => named == position,
                (Identity::Suspect(_), None) => true,
                // The name has moved on since the consumer's start.
                _ if by_number.is_none_or(|own| own.name != self.name) => true,
                // Its value is another column's, which is harmless if chosen columns have only swapped their names.
                (Identity::Certain(other), None) => {
                    names.contains(&&*other.name) && chosen.iter().any(|one| one.name == other.name)
                }
            };
            if is_meant {
                return if_readable(position);
            }
            // The change has both columns, and only the caller knows which one was in use.
            if named.is_none() && paired.is_some() {
                return Place::Unknown;
            }
        }
        let Some(column) = column else {
            return Place::Dropped;
        };
        match (named, paired) {
            (Some(position), _) if access.hides_nothing() => Place::At(position),
            (Some(_), _) if named != paired => Place::Hidden,
            (_, Some(position)) => if_readable(position),
            _ if former_names.contains(&None) || access.was_added_after(column, names) => {
                Place::New
            }
            _ => Place::Unknown,
        }
    }
}

/// The catalog cannot spell a name that is gone, so its case does not count.
fn find_former(access: &Access, names: &[&str], wanted: &str) -> Option<usize> {
    let is_similar = |name: &&str| name.eq_ignore_ascii_case(wanted) && !access.has_column(name);
    names
        .iter()
        .position(|name| *name == wanted)
        .or_else(|| names.iter().position(is_similar))
}

pub(super) async fn find_chosen(
    db: &mut Connection,
    plan: &Plan,
    former_names: &[FormerName],
    publication: &Publication,
    slot: &SlotName,
) -> Result<Vec<ChosenTable>, Error> {
    let plan = plan.resolve(db).await?;
    let mut chosen = Vec::new();
    for (table, choice) in describe_for_slot(db, &plan.tables)
        .await?
        .into_iter()
        .zip(&plan.tables)
    {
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
        let named = table.columns.iter().filter(|column| {
            choice.columns != Columns::All && choice.columns.contains(&column.name)
        });
        let named = named.map(|column| ChosenColumn {
            name: column.name.clone(),
            table: table.oid,
            number: column.number,
            former_names: Vec::new(),
        });
        chosen.push(ChosenTable {
            named: named.collect(),
            oids: [&[table.oid], &table.descendants[..]].concat(),
            name: table.name,
            columns: choice.columns.clone(),
        });
    }
    for former in former_names {
        let name = plan.qualify(&former.table);
        let tables = chosen.iter_mut().filter(|table| table.name == name);
        let mut columns = tables.flat_map(|table| &mut table.named);
        let Some(column) = columns.find(|column| column.name == former.column) else {
            return Err(Error::invalid(format!(
                "column {:?} of table {name} has a former name, but is not chosen: choose it",
                former.column
            )));
        };
        column.former_names.push(former.name.clone());
    }
    Ok(chosen)
}
