//! The messages of `pgoutput`, protocol 1, as events. That protocol sends only committed transactions, one at a time.

use std::collections::HashMap;

use bytes::Bytes;
use kvwatch::mirror::pack;
use kvwatch_rows::encoding::{CellRef, print_column, table_prefix, write_cell};

use super::access::Access;
use super::event::SlotEvent;
use crate::catalog::choice::Columns;
use crate::catalog::name::Name;
use crate::connection::fields::Fields;
use crate::encode::{Datum, convert, oid_of_builtin, tuple};
use crate::error::Error;
use crate::warning::warn_once;

/// A table, as it was when the next changes were made.
struct Relation {
    name: Name,
    /// Its `relreplident`. `FULL` flags all columns, and `DEFAULT` the primary key.
    identity: u8,
    columns: Vec<Column>,
    shape: Option<Shape>,
}

struct Column {
    name: String,
    /// The oid of its type, or of a domain's base type.
    kind: u32,
    is_flagged: bool,
}

/// The columns of a relation that its events have, by their positions.
struct Shape {
    prefix: Vec<u8>,
    key: Vec<usize>,
    /// Otherwise the key is unknown, and `key` has all columns.
    has_key: bool,
    /// Each with its name in JSON.
    shown: Vec<(usize, String)>,
}

#[derive(Default)]
pub(super) struct Decoder {
    relations: HashMap<u32, Relation>,
    base_types: HashMap<u32, u32>,
    commit: u64,
    /// The number of events of the current transaction.
    count: u64,
    buffer: Vec<u8>,
}

impl Decoder {
    pub(super) fn begin(&mut self, commit: u64) {
        self.commit = commit;
        self.count = 0;
    }

    /// Returns the event that ends the transaction, unless it had no other.
    pub(super) fn commit(&self) -> Option<SlotEvent> {
        (self.count > 0).then_some(SlotEvent::Commit {
            commit: self.commit,
        })
    }

    /// Notes a type that is not built in. The server names the base type of a domain.
    pub(super) fn add_type(&mut self, mut message: Fields<'_>) -> Result<(), Error> {
        let oid = message.u32()?;
        let is_builtin = message.text()?.is_empty();
        let base = oid_of_builtin(message.text()?).filter(|_| is_builtin);
        self.base_types.insert(oid, base.unwrap_or(oid));
        Ok(())
    }

    /// Returns the table's oid.
    pub(super) fn add_relation(&mut self, mut message: Fields<'_>) -> Result<u32, Error> {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let oid = message.u32()?;
        let schema = text(message.text()?);
        let table = text(message.text()?);
        let identity = message.u8()?;
        let mut columns = Vec::new();
        for _ in 0..message.u16()? {
            let is_flagged = message.u8()? & 1 == 1;
            let name = text(message.text()?);
            let declared = message.u32()?;
            let _modifier = message.u32()?;
            let kind = self.base_types.get(&declared).copied().unwrap_or(declared);
            columns.push(Column {
                name,
                kind,
                is_flagged,
            });
        }
        let name = Name { schema, table };
        self.relations.insert(
            oid,
            Relation {
                name,
                identity,
                columns,
                shape: None,
            },
        );
        Ok(oid)
    }

    /// Returns the name of a table whose changes must wait for [`grant`](Self::grant).
    pub(super) fn ungranted(&self, oid: u32) -> Option<&Name> {
        let relation = self.relations.get(&oid)?;
        relation.shape.is_none().then_some(&relation.name)
    }

    pub(super) fn grant(
        &mut self,
        oid: u32,
        access: &Access,
        chosen: &Columns,
    ) -> Result<(), Error> {
        let relation = self.relations.get_mut(&oid).ok_or_else(Error::malformed)?;
        relation.shape = Some(relation.shape(access, chosen)?);
        Ok(())
    }

    pub(super) fn forget_grants(&mut self) {
        self.relations
            .values_mut()
            .for_each(|relation| relation.shape = None);
    }

    pub(super) fn truncate(
        &mut self,
        mut message: Fields<'_>,
        mut emit: impl FnMut(SlotEvent),
    ) -> Result<(), Error> {
        let tables = message.u32()?;
        let _options = message.u8()?;
        for _ in 0..tables {
            let relation = self
                .relations
                .get(&message.u32()?)
                .ok_or_else(Error::malformed)?;
            emit(SlotEvent::Truncate {
                commit: self.commit,
                ordinal: next(&mut self.count),
                table: relation.name.in_keys(),
            });
        }
        Ok(())
    }

    /// Decodes the tuples of an insert, an update or a delete.
    pub(super) fn change(
        &mut self,
        oid: u32,
        is_insert: bool,
        mut message: Fields<'_>,
        mut emit: impl FnMut(SlotEvent),
    ) -> Result<(), Error> {
        let relation = self.relations.get(&oid).ok_or_else(Error::malformed)?;
        let shape = relation.shape.as_ref().ok_or_else(Error::malformed)?;
        let columns = &relation.columns;
        let mut old = None;
        let mut new = None;
        while !message.0.is_empty() {
            let place = if message.u8()? == b'N' {
                &mut new
            } else {
                &mut old
            };
            *place = Some(tuple(&mut message, columns.len())?);
        }
        let buffer = &mut self.buffer;
        let can_compare = old.as_ref().is_some_and(|old| shape.has_key_in(old));
        let mut old_key = None;
        if let Some(old) = &old {
            shape.write_key(columns, old, buffer)?;
            old_key = Some(Bytes::copy_from_slice(buffer));
            for (datum, earlier) in new.iter_mut().flatten().zip(old) {
                // An old tuple has NULL for the columns that it lacks, and an unchanged value is never NULL.
                if let (Datum::Unchanged, Datum::Text(_)) = (*datum, earlier) {
                    *datum = *earlier;
                }
            }
        }
        if let Some(new) = &new {
            shape.write_key(columns, new, buffer)?;
        }
        let commit = self.commit;
        if let Some(key) =
            old_key.filter(|key| new.is_none() || (can_compare && key != &buffer[..]))
        {
            emit(SlotEvent::Delete {
                commit,
                ordinal: next(&mut self.count),
                key,
            });
        }
        if let Some(new) = &new {
            let key_length = buffer.len();
            let unchanged = shape.append_row(columns, new, buffer)?;
            let (key, row) = pack(&buffer[..key_length], &buffer[key_length..]);
            let ordinal = next(&mut self.count);
            emit(SlotEvent::Put {
                commit,
                ordinal,
                key,
                row,
                is_insert,
                unchanged,
            });
        }
        buffer.clear();
        buffer.shrink_to(64 << 10);
        Ok(())
    }
}

fn next(count: &mut u64) -> u64 {
    *count += 1;
    *count - 1
}

impl Relation {
    /// Only missing rights are an error. The slot could never get past one about the schema.
    fn shape(&self, access: &Access, chosen: &Columns) -> Result<Shape, Error> {
        access.check(&self.name)?;
        let names = Vec::from_iter(self.columns.iter().map(|column| &*column.name));
        let flagged = (0..names.len()).filter(|position| self.columns[*position].is_flagged);
        let flagged = Vec::from_iter(flagged);
        let todays_key = access.find_key(&names);
        let key = if self.identity == b'f' || flagged.is_empty() {
            todays_key.clone()
        } else {
            Some(access.order_key(flagged))
        };
        access.require_key(
            &self.name,
            key.iter().flatten().map(|position| names[*position]),
        )?;
        // A choice cannot hide today's primary key. Under another name, a column must have been that key then.
        let is_chosen = |position: &usize| {
            let was_primary = self.identity == b'd' && self.columns[*position].is_flagged;
            let is_primary =
                access.has_primary_key && todays_key.iter().flatten().any(|part| part == position);
            chosen.contains(names[*position])
                || (is_primary && (was_primary || access.has_column(names[*position])))
        };
        let is_readable = |position: &usize| {
            access.may_read(names[*position]).unwrap_or_else(|| {
                warn_once(&format!(
                    "earlier changes of table {} come without column {:?}: it is gone, and the role may not read all columns",
                    self.name, names[*position]
                ));
                false
            })
        };
        let shown = Vec::from_iter((0..names.len()).filter(is_chosen).filter(is_readable));
        let has_key = key.is_some();
        let key = key.unwrap_or_else(|| {
            warn_once(&format!(
                "changes of table {} have all columns as their key: a migration has dropped or renamed the key",
                self.name
            ));
            (0..names.len()).collect()
        });
        if let Some(hidden) = key.iter().find(|position| !shown.contains(position)) {
            return Err(Error::Table {
                table: self.name.to_string(),
                reason: format!(
                    "the key of its earlier changes has column {:?}, which is hidden now: consume those without a choice \
                     of columns, as a role that may read all of them",
                    names[*hidden]
                ),
            });
        }
        let shown = shown.into_iter().map(|position| {
            (
                position,
                serde_json::Value::from(names[position]).to_string(),
            )
        });
        Ok(Shape {
            prefix: table_prefix(&self.name.in_keys()),
            shown: shown.collect(),
            key,
            has_key,
        })
    }
}

impl Shape {
    /// Whether an old tuple identifies its row. A partition with another replica identity sends other columns.
    fn has_key_in(&self, old: &[Datum<'_>]) -> bool {
        let mut parts = self.key.iter();
        self.has_key && parts.all(|position| matches!(old[*position], Datum::Text(_)))
    }

    /// Replaces the content of `out`.
    fn write_key(
        &self,
        columns: &[Column],
        data: &[Datum<'_>],
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        out.clone_from(&self.prefix);
        for (nth, position) in self.key.iter().enumerate() {
            out.extend((nth > 0).then_some(b','));
            match data[*position] {
                Datum::Text(text) => convert(columns[*position].kind, text, |cell| {
                    print_column(cell, out);
                })?,
                Datum::Null | Datum::Unchanged => print_column(CellRef::Null, out),
            }
        }
        Ok(())
    }

    /// Returns the names of the columns that it has left out.
    fn append_row(
        &self,
        columns: &[Column],
        data: &[Datum<'_>],
        out: &mut Vec<u8>,
    ) -> Result<Vec<String>, Error> {
        let mut unchanged = Vec::new();
        out.push(b'{');
        let start = out.len();
        for (position, name) in &self.shown {
            let column = &columns[*position];
            if let Datum::Unchanged = data[*position] {
                unchanged.push(column.name.clone());
                continue;
            }
            out.extend((out.len() > start).then_some(b','));
            out.extend_from_slice(name.as_bytes());
            out.push(b':');
            match data[*position] {
                Datum::Text(text) => convert(column.kind, text, |cell| write_cell(cell, out))?,
                Datum::Null | Datum::Unchanged => write_cell(CellRef::Null, out),
            }
        }
        out.push(b'}');
        Ok(unchanged)
    }
}
