//! The key and the columns that the events of a table have. Changes and pages share it.

use kvwatch_rows::encoding::{CellRef, print_column, table_prefix, write_cell};
use serde::Deserialize;

use super::chosen::Place;
use super::difference::columns_flag;
use super::identity::{Doubts, Identity, identify};
use super::rights::Grant;
use crate::catalog::name::Name;
use crate::encode::convert;
use crate::error::Error;
use crate::pgoutput::Datum;
use crate::warning::warn_once;

/// A table, as the stream describes it.
#[derive(Clone, Debug)]
pub(super) struct Relation {
    pub(super) name: Name,
    /// Its `relreplident`. `FULL` flags all columns, and `DEFAULT` the primary key.
    pub(super) identity: u8,
    pub(super) columns: Vec<Column>,
    /// Whether it is from the catalog, so that its columns have today's names.
    pub(super) is_current: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Column {
    pub(super) name: String,
    /// The oid of its type, or of a domain's base type.
    pub(super) kind: u32,
    pub(super) is_flagged: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyKind {
    Unique,
    /// The table was installed without a key, so the shown columns stand in.
    Shown,
    /// A migration has taken the key away, so all columns stand in.
    Unknown,
}

/// The columns of a relation that its events have, by their positions.
pub(super) struct Shape {
    prefix: Vec<u8>,
    pub(super) key: Vec<usize>,
    pub(super) key_kind: KeyKind,
    shown: Vec<Shown>,
    /// Those of all columns.
    kinds: Vec<u32>,
}

struct Shown {
    position: usize,
    name: String,
    json_name: String,
}

impl Relation {
    /// The slot could never get past an error about the schema, so each error has a remedy in the rights or the chosen columns.
    pub(super) fn shape(&self, grant: &Grant<'_>) -> Result<Shape, Error> {
        let access = grant.access;
        access.check(&self.name)?;
        let names = Vec::from_iter(self.columns.iter().map(|column| &*column.name));
        let flagged =
            Vec::from_iter((0..names.len()).filter(|position| self.columns[*position].is_flagged));
        let todays_key = access.find_key(&names);
        let (identities, doubts) = self.identify(grant, &names);
        let key = if self.identity == b'f' || flagged.is_empty() {
            todays_key.clone()
        } else {
            Some(access.order_key(flagged))
        };
        access.require_key(
            &self.name,
            key.iter().flatten().map(|position| names[*position]),
        )?;
        if self.identity == b'i' && access.has_primary_key && key != todays_key {
            warn_once(&format!(
                "the keys of table {0} have the columns of its replica identity, and not those of its primary key: to get \
                 those back, run `ALTER TABLE {0} REPLICA IDENTITY DEFAULT`",
                self.name
            ));
        }
        // The rights to a dropped column are gone. Passing its value may leak, and leaving it out may lose a value.
        if grant.named.is_empty() && !access.hides_nothing() && !doubts.is_empty() {
            return Err(self.ask_for_names(grant, &names, |number| doubts.contains_key(&number)));
        }
        let mut shown = self.place_chosen(grant, &names, &identities, &doubts)?;
        let mut others = self.shown_by_name(grant, &names, &identities, todays_key.as_deref());
        others.retain(|position| shown.iter().all(|(placed, _)| placed != position));
        shown.extend(others.iter().map(|position| (*position, names[*position])));
        shown.sort_unstable();
        let mut positions = Vec::from_iter(shown.iter().map(|(position, _)| *position));
        positions.dedup();
        let (key, key_kind) = self.require_shown_key(key, grant, &positions)?;
        let shown = shown.into_iter().map(|(position, name)| Shown {
            position,
            name: name.to_owned(),
            json_name: serde_json::Value::from(name).to_string(),
        });
        Ok(Shape {
            prefix: table_prefix(&self.name.in_keys()),
            shown: shown.collect(),
            kinds: self.columns.iter().map(|column| column.kind).collect(),
            key,
            key_kind,
        })
    }

    fn identify<'a>(&self, grant: &Grant<'a>, names: &[&str]) -> (Vec<Identity<'a>>, Doubts) {
        if !self.is_current {
            return identify(grant.access, grant.chosen, names);
        }
        let current = |name: &&str| {
            let column = grant.access.column(name);
            column.map_or(Identity::ByName, Identity::Certain)
        };
        (names.iter().map(current).collect(), Doubts::new())
    }

    fn shown_by_name(
        &self,
        grant: &Grant<'_>,
        names: &[&str],
        identities: &[Identity<'_>],
        todays_key: Option<&[usize]>,
    ) -> Vec<usize> {
        let Grant { access, chosen, .. } = grant;
        // A choice cannot hide today's primary key. Under another name, a column must have been that key then.
        let is_chosen = |position: &usize| {
            let was_primary = self.identity == b'd' && self.columns[*position].is_flagged;
            let is_primary =
                access.has_primary_key && todays_key.is_some_and(|key| key.contains(position));
            let is_placed = grant
                .named
                .iter()
                .any(|column| column.name == names[*position]);
            (chosen.contains(names[*position]) && !is_placed)
                || (is_primary && (was_primary || access.has_column(names[*position])))
        };
        let is_readable = |position: &usize| {
            identities[*position].is_readable(names[*position], access).unwrap_or_else(|| {
                warn_once(&format!(
                    "earlier changes of table {} come without column {:?}: it may have been dropped or renamed, and the role may not read all columns",
                    self.name, names[*position]
                ));
                false
            })
        };
        (0..names.len())
            .filter(is_chosen)
            .filter(is_readable)
            .collect()
    }

    /// Finds the chosen columns. Their values keep the names that the user has chosen.
    fn place_chosen<'g>(
        &self,
        grant: &Grant<'g>,
        names: &[&str],
        identities: &[Identity<'_>],
        doubts: &Doubts,
    ) -> Result<Vec<(usize, &'g str)>, Error> {
        let mut places = Vec::new();
        for column in grant.named {
            let name = &*column.name;
            if let Some(today) = grant
                .access
                .column_at(column.table, column.number)
                .filter(|today| today.name != name)
            {
                warn_once(&format!(
                    "column {name:?} of table {} is now called {:?}: change --columns, because the next connection needs that name. \
                     Until that restart, rows have the old name, so order no load before it",
                    self.name, today.name
                ));
            }
            if grant
                .access
                .column(name)
                .is_some_and(|today| !today.is_published)
            {
                warn_once(&format!(
                    "new changes of table {} lack the chosen column {name:?}: add it to the column list of the slot's publication, and then \
                     install the slot again",
                    self.name
                ));
            }
            match column.find(grant.access, grant.named, names, identities, doubts) {
                Place::At(position) => places.push((position, name)),
                Place::New => {}
                Place::Revoked => warn_once(&format!(
                    "changes of table {} come without the chosen column {name:?}: the role may no longer read it",
                    self.name
                )),
                Place::Hidden => return Err(self.unfit(format!(
                    "the role may not read the column that would give the chosen column {name:?} its value in the next change. If that column was renamed or dropped, and its values are no secret, consume the change as a role that may read all columns, with --columns for each table that has secrets. \
                     To deliver all waiting changes without that value, write `{name}:=` in --columns in place of the former name, or leave {name:?} out if it was dropped. On a slot with a state, then load the table"
                ))),
                Place::Dropped => return Err(self.unfit(format!(
                    "the chosen column {name:?} was dropped: in the list of --columns, leave it out, or replace it by `SUCCESSOR:={name}`"
                ))),
                Place::Contested => return Err(self.unfit(format!(
                    "its next change has several names of the chosen column {name:?} among {names:?}. In the list of --columns, leave the \
                     column out, or remove the former names that no longer apply. `{name}:={name}` prefers that name, whose value may be a \
                     hidden column's"
                ))),
                Place::Unknown => {
                    let today = grant.access.column(name).map_or(column.number, |today| today.number);
                    return Err(self.ask_for_names(grant, names, |number| number == today || doubts.contains_key(&number)));
                }
            }
        }
        Ok(places)
    }

    /// Asks for the former names of all unclear columns at once. The message guesses none, because a namesake may be a secret.
    fn ask_for_names(
        &self,
        grant: &Grant<'_>,
        names: &[&str],
        is_unclear: impl Fn(u16) -> bool,
    ) -> Error {
        let mut items = Vec::new();
        for column in grant.access.stored() {
            let is_shown = grant.access.shows(column, grant.chosen);
            // A column that the change lacks could cause the next stop.
            if is_unclear(column.number) || (is_shown && !names.contains(&&*column.name)) {
                items.push(format!("{}:=OLD_NAME", column.name));
            } else if is_shown {
                items.push(column.name.clone());
            }
        }
        self.unfit(format!(
            "its next change has the columns {names:?}, and a migration has left it unclear which of them to show. Give the consumer \
             `{}`. Replace each OLD_NAME by the name under which that change has the column's value, even if it is the same, or by \
             nothing if the column is new. If a secret had the column's name and the consumer still stops, leave the column out until \
             the consumer has caught up. Keep the former names that earlier changes have needed",
            columns_flag(&self.name, &items)
        ))
    }

    fn require_shown_key(
        &self,
        key: Option<Vec<usize>>,
        grant: &Grant<'_>,
        shown: &[usize],
    ) -> Result<(Vec<usize>, KeyKind), Error> {
        let (key, kind) = match key {
            Some(key) => (key, KeyKind::Unique),
            None if grant.is_keyless => (shown.to_vec(), KeyKind::Shown),
            None => {
                warn_once(&format!(
                    "changes of table {} have all columns as their key: a migration has dropped or renamed the key",
                    self.name
                ));
                ((0..self.columns.len()).collect(), KeyKind::Unknown)
            }
        };
        if let Some(hidden) = key.iter().find(|position| !shown.contains(position)) {
            return Err(self.unfit(format!(
                "the key of its earlier changes has column {:?}, which is hidden now: choose it too, or consume those without a choice of columns, \
                 as a role that may read all of them. If the table has a list, clear it for that run with `install --columns 'TABLE=*'`",
                self.columns[*hidden].name
            )));
        }
        Ok((key, kind))
    }

    pub(super) fn unfit(&self, reason: String) -> Error {
        let table = self.name.to_string();
        Error::Table { table, reason }
    }
}

impl Shape {
    /// The number of columns in a tuple.
    pub(super) fn width(&self) -> usize {
        self.kinds.len()
    }

    pub(super) fn shows(&self, position: usize) -> bool {
        self.shown.iter().any(|shown| shown.position == position)
    }

    /// Whether an old tuple identifies its row. A partition with another replica identity sends other columns.
    pub(super) fn has_key_in(&self, old: &[Datum<'_>]) -> bool {
        match self.key_kind {
            KeyKind::Unique => self
                .key
                .iter()
                .all(|position| matches!(old[*position], Datum::Text(_))),
            KeyKind::Shown => true,
            KeyKind::Unknown => false,
        }
    }

    /// Replaces the content of `out`.
    pub(super) fn write_key(&self, data: &[Datum<'_>], out: &mut Vec<u8>) -> Result<(), Error> {
        out.clone_from(&self.prefix);
        for (nth, position) in self.key.iter().enumerate() {
            out.extend((nth > 0).then_some(b','));
            match data[*position] {
                Datum::Text(text) => convert(self.kinds[*position], text, |cell| {
                    print_column(cell, out);
                })?,
                Datum::Null | Datum::Unchanged => print_column(CellRef::Null, out),
            }
        }
        Ok(())
    }

    /// Returns the names of the columns that it has left out.
    pub(super) fn append_row(
        &self,
        data: &[Datum<'_>],
        out: &mut Vec<u8>,
    ) -> Result<Vec<String>, Error> {
        let mut unchanged = Vec::new();
        out.push(b'{');
        let start = out.len();
        for Shown {
            position,
            name,
            json_name,
        } in &self.shown
        {
            if let Datum::Unchanged = data[*position] {
                unchanged.push(name.clone());
                continue;
            }
            out.extend((out.len() > start).then_some(b','));
            out.extend_from_slice(json_name.as_bytes());
            out.push(b':');
            match data[*position] {
                Datum::Text(text) => {
                    convert(self.kinds[*position], text, |cell| write_cell(cell, out))?;
                }
                Datum::Null | Datum::Unchanged => write_cell(CellRef::Null, out),
            }
        }
        out.push(b'}');
        Ok(unchanged)
    }
}

/// The values of a key, as the server spells them.
pub(super) type KeyValues = Vec<Vec<u8>>;

pub(super) fn key_values(key: &[usize], data: &[Datum<'_>]) -> Option<KeyValues> {
    let value = |position: &usize| match data[*position] {
        Datum::Text(text) => Some(text.to_vec()),
        Datum::Null | Datum::Unchanged => None,
    };
    key.iter().map(value).collect()
}
