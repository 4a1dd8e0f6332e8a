//! The rights to the tables of a stream, as last read from the catalog.
//!
//! They expire each second. The next change then reads them for all tables at once, so that a slow link costs one round
//! trip per second, however many tables are busy.

use std::collections::BTreeMap;

use super::access::{Access, Subject};
use super::state::{Member, Publication, SlotName};
use crate::catalog::choice::Columns;
use crate::catalog::name::Name;
use crate::catalog::table::describe_all;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::plan::Plan;

/// The columns that the user has chosen for a table.
struct Chosen {
    /// The table and its partitions, which the slot may have had by themselves. These outlast a new name, and the name
    /// outlasts a new table.
    oids: Vec<u32>,
    name: Name,
    columns: Columns,
}

pub(super) struct Rights {
    slot: SlotName,
    chosen: Vec<Chosen>,
    /// The tables that have had changes, with their names in the stream.
    tables: BTreeMap<u32, Name>,
    current: BTreeMap<u32, Access>,
}

impl Rights {
    /// Checks the rights to the tables of a slot, and finds those whose columns the user has chosen.
    pub(super) async fn check(
        db: &mut Connection,
        plan: &Plan,
        publication: &Publication,
        slot: &SlotName,
    ) -> Result<Self, Error> {
        let rights = Self {
            slot: slot.clone(),
            chosen: find_chosen(db, plan, publication, slot).await?,
            tables: BTreeMap::new(),
            current: BTreeMap::new(),
        };
        let members = publication
            .members
            .iter()
            .map(|member| (member.oid, member.name()));
        let members = Vec::from_iter(members);
        let subjects = Vec::from_iter(members.iter().map(|(oid, name)| rights.subject(*oid, name)));
        for (access, subject) in Access::read(db, &subjects, slot)
            .await?
            .iter()
            .zip(&subjects)
        {
            access.check(subject.name)?;
        }
        Ok(rights)
    }

    pub(super) fn expire(&mut self) {
        self.current.clear();
    }

    /// Notes a new description of a table. The last read may lack its columns.
    pub(super) fn expire_table(&mut self, oid: u32) {
        self.current.remove(&oid);
    }

    /// Returns the rights to a table, and its chosen columns.
    pub(super) async fn get(
        &mut self,
        db: &mut Connection,
        oid: u32,
        name: &Name,
    ) -> Result<(&Access, &Columns), Error> {
        if !self.current.contains_key(&oid) {
            self.tables.insert(oid, name.clone());
            let expired = self
                .tables
                .iter()
                .filter(|(oid, _)| !self.current.contains_key(oid));
            let subjects = Vec::from_iter(expired.map(|(oid, name)| self.subject(*oid, name)));
            let oids = Vec::from_iter(subjects.iter().map(|subject| subject.oid));
            let read = Access::read(db, &subjects, &self.slot).await?;
            self.current.extend(oids.into_iter().zip(read));
        }
        let access = self.current.get(&oid).ok_or_else(Error::malformed)?;
        Ok((access, self.chosen(oid, name)))
    }

    fn subject<'a>(&'a self, oid: u32, name: &'a Name) -> Subject<'a> {
        let chosen = self.chosen(oid, name);
        Subject { oid, name, chosen }
    }

    fn chosen(&self, oid: u32, name: &Name) -> &Columns {
        self.chosen
            .iter()
            .find(|chosen| chosen.oids.contains(&oid) || chosen.name == *name)
            .map_or(&Columns::All, |chosen| &chosen.columns)
    }
}

async fn find_chosen(
    db: &mut Connection,
    plan: &Plan,
    publication: &Publication,
    slot: &SlotName,
) -> Result<Vec<Chosen>, Error> {
    let plan = plan.resolve(db).await?;
    let mut chosen = Vec::new();
    for (table, choice) in describe_all(db, &plan.tables, &[])
        .await?
        .into_iter()
        .zip(plan.tables)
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
        chosen.push(Chosen {
            oids: [&[table.oid], &table.descendants[..]].concat(),
            name: table.name,
            columns: choice.columns,
        });
    }
    Ok(chosen)
}
