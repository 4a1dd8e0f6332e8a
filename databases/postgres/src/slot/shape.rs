//! The key and the columns that the events of a table have. Changes and pages share it.

use kvwatch_rows::encoding::{CellRef, print_column, table_prefix, write_cell};
use serde::Deserialize;

use super::proof::{Proof, Verdict};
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
        let key = if self.identity == b'f' || flagged.is_empty() {
            todays_key.clone()
        } else {
            Some(access.order_key(flagged))
        };
        let proof = Proof {
            table: &self.name,
            names: &names,
            is_current: self.is_current,
            grant,
        };
        let key_names = key.iter().flatten().map(|position| names[*position]);
        let is_hidden = |name: &&str| proof.judge(name) == Verdict::Hidden;
        access.require_key(&self.name, key_names.filter(is_hidden))?;
        if self.identity == b'i' && access.has_primary_key && key != todays_key {
            warn_once(&format!(
                "the keys of table {0} have the columns of its replica identity, and not those of its primary key: to get \
                 those back, run `ALTER TABLE {0} REPLICA IDENTITY DEFAULT`",
                self.name
            ));
        }
        self.check_chosen(grant)?;
        let shown = proof.find_shown()?;
        let (key, key_kind) = self.require_shown_key(key, grant, &shown)?;
        let shown = shown.into_iter().map(|position| Shown {
            position,
            name: names[position].to_owned(),
            json_name: serde_json::Value::from(names[position]).to_string(),
        });
        Ok(Shape {
            prefix: table_prefix(&self.name.in_keys()),
            shown: shown.collect(),
            kinds: self.columns.iter().map(|column| column.kind).collect(),
            key,
            key_kind,
        })
    }

    /// Fails if a chosen column has gone since the consumer connected. Continuing without it would lose its values.
    fn check_chosen(&self, grant: &Grant<'_>) -> Result<(), Error> {
        for name in grant.required {
            let Some(column) = grant.access.column(name).filter(|column| column.is_shown()) else {
                return Err(self.name.unfit(format!(
                    "the chosen column {name:?} was dropped, renamed or revoked: restart the consumer with today's names in \
                     --columns, or grant the column again"
                )));
            };
            if !column.is_published {
                warn_once(&format!(
                    "new changes of table {} lack the chosen column {name:?}: add it to the column list of the slot's publication, and then \
                     install the slot again",
                    self.name
                ));
            }
        }
        Ok(())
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
            return Err(self.name.unfit(format!(
                "the key of its earlier changes has column {:?}, which is hidden now: choose it too, show it in --earlier, or consume those without a choice of columns, \
                 as a role that may read all of them. If the table has a list, clear it for that run with `install --columns 'TABLE=*'`",
                self.columns[*hidden].name
            )));
        }
        Ok((key, kind))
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
