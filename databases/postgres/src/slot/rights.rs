//! The rights to the tables of a stream, as last read from the catalog.
//!
//! They expire each second. The next change then reads them for all tables at once, so that a slow link costs one round
//! trip per second, however many tables are busy.

use std::collections::{BTreeMap, BTreeSet};

use super::access::{Access, Subject};
use super::state::{Member, Publication, SlotName};
use crate::catalog::choice::Columns;
use crate::catalog::name::Name;
use crate::catalog::table::describe_for_slot;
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
    /// The number of each of these in the table itself, which outlasts a new name.
    numbers: Vec<(String, u16)>,
}

/// All that decides which columns of a table a consumer gets.
pub(super) struct Grant<'a> {
    pub(super) access: &'a Access,
    pub(super) chosen: &'a Columns,
    /// Each chosen column with its number, if the user has chosen them for this very table.
    pub(super) numbers: &'a [(String, u16)],
    /// Whether the table was installed without a key.
    pub(super) is_keyless: bool,
}

pub(super) struct Rights {
    slot: SlotName,
    chosen: Vec<Chosen>,
    /// The tables that have had changes, with their names in the stream.
    tables: BTreeMap<u32, Name>,
    current: BTreeMap<u32, Access>,
    /// The tables whose rights were read after the last snapshot. They are newer than any transaction that it sees.
    covered: BTreeSet<u32>,
    keyless: Vec<u32>,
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
            covered: BTreeSet::new(),
            keyless: publication.keyless(),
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

    pub(super) fn expire(&mut self, publication: &Publication) {
        self.current.clear();
        self.keyless = publication.keyless();
    }

    pub(super) fn note_snapshot(&mut self) {
        self.covered.clear();
    }

    /// Notes the stream's description of a table, which it repeats for each partition. An older read may lack its columns.
    pub(super) fn note_description(&mut self, oid: u32) {
        if !self.covered.contains(&oid) {
            self.expire_table(oid);
        }
    }

    pub(super) fn expire_table(&mut self, oid: u32) {
        self.current.remove(&oid);
    }

    pub(super) async fn get(
        &mut self,
        db: &mut Connection,
        oid: u32,
        name: &Name,
    ) -> Result<Grant<'_>, Error> {
        if !self.current.contains_key(&oid) {
            self.tables.insert(oid, name.clone());
            let expired = self
                .tables
                .iter()
                .filter(|(oid, _)| !self.current.contains_key(oid));
            let subjects = Vec::from_iter(expired.map(|(oid, name)| self.subject(*oid, name)));
            let oids = Vec::from_iter(subjects.iter().map(|subject| subject.oid));
            let read = Access::read(db, &subjects, &self.slot).await?;
            self.covered.extend(&oids);
            self.current.extend(oids.into_iter().zip(read));
        }
        let access = self.current.get(&oid).ok_or_else(Error::malformed)?;
        let own = self.chosen.iter().find(|chosen| chosen.oids[0] == oid);
        Ok(Grant {
            access,
            chosen: self.chosen(oid, name),
            numbers: own.map_or(&[], |chosen| &chosen.numbers),
            is_keyless: self.keyless.contains(&oid),
        })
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
    for (table, choice) in describe_for_slot(db, &plan.tables)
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
        let named = table.columns.iter().filter(|column| {
            choice.columns != Columns::All && choice.columns.contains(&column.name)
        });
        chosen.push(Chosen {
            numbers: named
                .map(|column| (column.name.clone(), column.number))
                .collect(),
            oids: [&[table.oid], &table.descendants[..]].concat(),
            name: table.name,
            columns: choice.columns,
        });
    }
    Ok(chosen)
}
