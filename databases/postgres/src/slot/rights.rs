//! The rights to the tables of a stream, as last read from the catalog.
//!
//! They expire each second. The next change then reads them for all tables at once, so that a slow link costs few round
//! trips per second, however many tables are busy.

use std::collections::{BTreeMap, BTreeSet};

use super::access::{Access, Subject};
use super::chosen::{ChosenTable, FirstNumbers, find_chosen};
use super::earlier::Answer;
use super::lists::Expected;
use super::state::{Publication, SlotName};
use crate::catalog::choice::Columns;
use crate::catalog::name::{Name, PUBLIC};
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::plan::Plan;
use crate::warning::warn_once;

/// The oid and the name of a table.
type Named<'a> = (&'a u32, &'a Name);

/// All that decides which columns of a table a consumer gets.
pub(super) struct Grant<'a> {
    pub(super) access: &'a Access,
    pub(super) chosen: &'a Columns,
    /// The chosen names that the table had when the consumer connected.
    pub(super) required: &'a [String],
    pub(super) answers: &'a [Answer],
    /// Whether the table was installed without a key.
    pub(super) is_keyless: bool,
}

pub(super) struct Rights {
    slot: SlotName,
    chosen: Vec<ChosenTable>,
    answers: Vec<Answer>,
    first_numbers: FirstNumbers,
    members: BTreeMap<u32, Name>,
    /// The tables that have had changes, with their names in the stream.
    tables: BTreeMap<u32, Name>,
    current: BTreeMap<u32, Access>,
    /// The tables whose rights were read after the last snapshot. They are newer than any transaction that it sees.
    covered: BTreeSet<u32>,
    keyless: Vec<u32>,
    /// Each name under which a table was installed, with the table's oid.
    installed_names: Vec<(u32, Name)>,
    /// The columns that the record expects, by the oids of their tables.
    expected: BTreeMap<u32, Expected>,
}

impl Rights {
    /// Checks the rights to the tables of a slot, and finds those whose columns the user has chosen.
    pub(super) async fn check(
        db: &mut Connection,
        plan: &Plan,
        answers: Vec<Answer>,
        first_numbers: FirstNumbers,
        publication: &Publication,
        slot: &SlotName,
    ) -> Result<Self, Error> {
        let rights = Self {
            slot: slot.clone(),
            chosen: find_chosen(db, plan, publication, slot).await?,
            answers,
            first_numbers,
            members: names_in(publication),
            tables: BTreeMap::new(),
            current: BTreeMap::new(),
            covered: BTreeSet::new(),
            keyless: publication.keyless(),
            installed_names: installed_names(publication),
            expected: Expected::find_all(publication),
        };
        for (oid, name) in &rights.members {
            rights.require_own_list(*oid, name)?;
        }
        let subjects = rights.subjects(&rights.members);
        let read = Access::read(db, &subjects, slot).await?;
        for (access, subject) in read.iter().zip(&subjects) {
            access.check(subject.name)?;
            rights.check_shown(access, subject)?;
        }
        Ok(rights)
    }

    /// Fails if the consumer might show a column of a member that is meant to stay hidden, or hide one that the record expects.
    fn check_shown(&self, access: &Access, table: &Subject<'_>) -> Result<(), Error> {
        access.check_lists(table)?;
        if let Some(chosen) = self.chosen(table.oid, table.name) {
            chosen.require_same_columns(table.oid, access, &self.first_numbers)?;
        }
        match self.expected.get(&table.oid) {
            Some(expected) => expected.require(access, table, &self.slot),
            None => Ok(()),
        }
    }

    /// Fails if only a column list hides a column of one of the `narrowed` tables, whether or not it has had changes.
    pub(super) async fn check_lists(
        &self,
        db: &mut Connection,
        narrowed: &[u32],
    ) -> Result<(), Error> {
        let mut subjects = self.subjects(&self.members);
        subjects
            .retain(|subject| narrowed.contains(&subject.oid) && *subject.chosen == Columns::All);
        // This runs each second, so a consumer whose lists are in order must not wait for a round trip.
        if subjects.is_empty() {
            return Ok(());
        }
        let read = Access::read(db, &subjects, &self.slot).await?;
        read.iter()
            .zip(&subjects)
            .try_for_each(|(access, subject)| access.check_lists(subject))
    }

    pub(super) fn expire(&mut self, publication: &Publication) {
        self.current.clear();
        self.covered.clear();
        self.members = names_in(publication);
        self.keyless = publication.keyless();
        self.installed_names = installed_names(publication);
        self.expected = Expected::find_all(publication);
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
        self.require_own_list(oid, name)?;
        self.tables.insert(oid, name.clone());
        if !self.current.contains_key(&oid) {
            let mut wanted = BTreeMap::new();
            if !self.covered.is_empty() {
                // One snapshot needs a second read, as in a backlog. Any other table may come next, so this read is the last.
                let members = self.members.iter();
                wanted.extend(members.filter(|(oid, _)| !self.covered.contains(oid)));
            }
            let tables = self.tables.iter();
            wanted.extend(tables.filter(|(oid, _)| !self.current.contains_key(oid)));
            let subjects = self.subjects(wanted);
            let oids = Vec::from_iter(subjects.iter().map(|subject| subject.oid));
            let read = Access::read(db, &subjects, &self.slot).await?;
            for (oid, access) in oids.iter().zip(&read) {
                // As at the start, only today's members count, under today's names.
                if let Some(name) = self.members.get(oid) {
                    self.check_shown(access, &self.subject(*oid, name))?;
                }
            }
            self.covered.extend(&oids);
            self.current.extend(oids.into_iter().zip(read));
        }
        let access = self.current.get(&oid).ok_or_else(Error::malformed)?;
        let own = self.chosen.iter().find(|chosen| chosen.oids.contains(&oid));
        Ok(Grant {
            access,
            chosen: self.columns(oid, name),
            required: own.map_or(&[], |own| own.columns.required()),
            answers: &self.answers,
            is_keyless: self.keyless.contains(&oid),
        })
    }

    fn subjects<'a>(&'a self, tables: impl IntoIterator<Item = Named<'a>>) -> Vec<Subject<'a>> {
        let subject = |(oid, name): Named<'a>| self.subject(*oid, name);
        tables.into_iter().map(subject).collect()
    }

    fn subject<'a>(&'a self, oid: u32, name: &'a Name) -> Subject<'a> {
        let chosen = self.columns(oid, name);
        Subject { oid, name, chosen }
    }

    fn columns(&self, oid: u32, name: &Name) -> &Columns {
        if let Some(chosen) = self.chosen(oid, name) {
            return &chosen.columns;
        }
        // A table that has left the slot cannot get a list of its own, and its waiting changes must not show hidden columns.
        let Some(successor) = self.successor(oid) else {
            return &Columns::All;
        };
        warn_once(&format!(
            "table {name} was installed as {} and has left the slot, so its changes show only the columns that are chosen for \
             that name",
            successor.name
        ));
        &successor.columns
    }

    /// Finds a list of columns for a name under which this table was installed.
    fn successor(&self, oid: u32) -> Option<&ChosenTable> {
        self.chosen.iter().find(|chosen| {
            chosen.columns != Columns::All
                && self.installed_names.contains(&(oid, chosen.name.clone()))
        })
    }

    /// Refuses a table of the slot if only its former name has a list of columns.
    ///
    /// After `users` became `users_old`, the list for `users` may be meant for both tables, or only for the new one. A guess
    /// would either show hidden columns or lose values.
    fn require_own_list(&self, oid: u32, name: &Name) -> Result<(), Error> {
        if !self.members.contains_key(&oid) || self.chosen(oid, name).is_some() {
            return Ok(());
        }
        let Some(successor) = self.successor(oid) else {
            return Ok(());
        };
        Err(name.unfit(format!(
            "it was installed as {}, and would show the columns that are hidden there: give it its own --columns, or remove \
             it from the slot",
            successor.name
        )))
    }

    /// A table's own list comes first. Its waiting changes may have a name that another chosen table has today.
    fn chosen(&self, oid: u32, name: &Name) -> Option<&ChosenTable> {
        let own = self.chosen.iter().find(|chosen| chosen.oids.contains(&oid));
        own.or_else(|| self.chosen.iter().find(|chosen| chosen.name == *name))
    }
}

fn names_in(publication: &Publication) -> BTreeMap<u32, Name> {
    publication
        .members
        .iter()
        .map(|member| (member.oid, member.name()))
        .collect()
}

fn installed_names(publication: &Publication) -> Vec<(u32, Name)> {
    let Some(record) = publication.record() else {
        return Vec::new();
    };
    let mut names = Vec::new();
    for member in &publication.members {
        let name = record.tables.get(&member.membership);
        names.extend(name.map(|name| (member.oid, name)));
    }
    for (oid, former) in &record.former_names {
        names.extend(former.iter().map(|name| (*oid, name)));
    }
    let parse = |(oid, text): (u32, &String)| Some((oid, Name::parse(text, PUBLIC).ok()?));
    names.into_iter().filter_map(parse).collect()
}
