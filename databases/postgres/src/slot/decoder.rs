//! The messages of `pgoutput`, protocol 1, as events. That protocol sends only committed transactions, one at a time.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::time::SystemTime;

use bytes::Bytes;
use kvwatch::mirror::pack;

use super::event::SlotEvent;
use super::rights::Grant;
use super::shape::{Column, KeyKind, KeyValues, Relation, Shape, key_values};
use crate::catalog::name::Name;
use crate::encode::oid_of_builtin;
use crate::error::Error;
use crate::pgoutput::{self, Begin, Change, Datum};
use crate::warning::warn_once;

struct Table {
    relation: Relation,
    shape: Option<Shape>,
    /// For a partitioned table: the identity's columns of each partition that has had changes, unless it is `FULL`.
    partial_partitions: Option<HashMap<u32, Vec<String>>>,
    has_warned_of_identity: bool,
}

/// A table, as one transaction has it.
#[derive(Clone, Debug)]
pub(super) struct Described {
    pub(super) commit: u64,
    pub(super) oid: u32,
    pub(super) relation: Relation,
}

pub(super) struct Decoder {
    wants_prev: bool,
    tables: HashMap<u32, Table>,
    /// The oid in the last description, until the next change.
    described: Option<u32>,
    base_types: HashMap<u32, u32>,
    pub(super) transaction: Begin,
    /// The number of changes of the current transaction.
    pub(super) count: u64,
    buffer: Vec<u8>,
}

impl Decoder {
    pub(super) fn new(wants_prev: bool) -> Self {
        Self {
            wants_prev,
            tables: HashMap::new(),
            described: None,
            base_types: HashMap::new(),
            transaction: Begin {
                commit: 0,
                time: SystemTime::UNIX_EPOCH,
                xid: 0,
            },
            count: 0,
            buffer: Vec::new(),
        }
    }

    pub(super) fn begin(&mut self, transaction: Begin) {
        self.transaction = transaction;
        self.count = 0;
    }

    pub(super) fn add_type(&mut self, oid: u32, builtin: Option<&[u8]>) {
        self.base_types
            .insert(oid, builtin.and_then(oid_of_builtin).unwrap_or(oid));
    }

    pub(super) fn add_relation(&mut self, message: &pgoutput::Relation<'_>) {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let columns = message.columns.iter().map(|column| Column {
            name: text(column.name),
            kind: self
                .base_types
                .get(&column.kind)
                .copied()
                .unwrap_or(column.kind),
            is_flagged: column.is_flagged,
        });
        let relation = Relation {
            name: Name {
                schema: text(message.schema),
                table: text(message.table),
            },
            identity: message.identity,
            columns: columns.collect(),
            is_current: false,
        };
        let earlier = self.tables.remove(&message.oid);
        let partial_partitions = earlier.and_then(|table| table.partial_partitions);
        self.tables.insert(
            message.oid,
            Table {
                relation,
                shape: None,
                partial_partitions,
                has_warned_of_identity: false,
            },
        );
        self.described = Some(message.oid);
    }

    /// Returns the name of a table whose changes must wait for [`grant`](Self::grant).
    pub(super) fn ungranted(&self, oid: u32) -> Option<&Name> {
        let table = self.tables.get(&oid)?;
        table.shape.is_none().then_some(&table.relation.name)
    }

    pub(super) fn name_mut(&mut self, oid: u32) -> Option<&mut Name> {
        Some(&mut self.tables.get_mut(&oid)?.relation.name)
    }

    pub(super) fn grant(&mut self, oid: u32, grant: &Grant<'_>) -> Result<(), Error> {
        let table = self.tables.get_mut(&oid).ok_or_else(Error::malformed)?;
        table.shape = Some(table.relation.shape(grant)?);
        Ok(())
    }

    pub(super) fn describe(&self, oid: u32) -> Option<Described> {
        let relation = self.tables.get(&oid)?.relation.clone();
        Some(Described {
            commit: self.transaction.commit,
            oid,
            relation,
        })
    }

    pub(super) fn forget_grants(&mut self) {
        self.tables
            .values_mut()
            .for_each(|table| table.shape = None);
    }

    pub(super) fn truncate(&mut self, oid: u32) -> Result<SlotEvent, Error> {
        self.described = None;
        let table = self.tables.get(&oid).ok_or_else(Error::malformed)?;
        Ok(self.truncate_named(table.relation.name.in_keys()))
    }

    pub(super) fn truncate_named(&mut self, table: String) -> SlotEvent {
        SlotEvent::Truncate {
            commit: self.transaction.commit,
            ordinal: next(&mut self.count),
            table,
            time: self.transaction.time,
        }
    }

    /// Emits the events of a change. Returns the key of its new row if that lacks unchanged columns.
    pub(super) fn change(
        &mut self,
        change: Change<'_>,
        mut emit: impl FnMut(SlotEvent),
    ) -> Result<Option<KeyValues>, Error> {
        // The server describes a partition right before its first change, which then comes as the parent's.
        if let Some(oid) = self.described.take().filter(|oid| *oid != change.oid)
            && let [Some(parent), Some(partition)] =
                self.tables.get_disjoint_mut([&change.oid, &oid])
        {
            parent.note_partition(oid, &partition.relation);
        }
        let table = self
            .tables
            .get_mut(&change.oid)
            .ok_or_else(Error::malformed)?;
        let is_insert = change.kind == b'I';
        let [old, mut new] = change.tuples(table.relation.columns.len())?;
        let buffer = &mut self.buffer;
        let prev = if self.wants_prev && !is_insert {
            table.whole_row(old.as_deref())?
        } else {
            None
        };
        let shape = table.shape.as_ref().ok_or_else(Error::malformed)?;
        let mut old_key = None;
        if let Some(old) = &old {
            shape.write_key(old, buffer)?;
            old_key =
                (new.is_none() || shape.has_key_in(old)).then(|| Bytes::copy_from_slice(buffer));
            fill_unchanged(new.as_deref_mut().unwrap_or_default(), old);
        }
        if let Some(new) = &new {
            shape.write_key(new, buffer)?;
        }
        let Begin { commit, time, .. } = self.transaction;
        if let Some(key) = old_key.filter(|key| new.is_none() || key != &buffer[..]) {
            emit(SlotEvent::Delete {
                commit,
                ordinal: next(&mut self.count),
                key,
                prev: prev.clone(),
                time,
            });
        }
        let mut incomplete = None;
        if let Some(new) = &new {
            let key_length = buffer.len();
            let unchanged = shape.append_row(new, buffer)?;
            if !unchanged.is_empty() && shape.key_kind == KeyKind::Unique {
                incomplete = key_values(&shape.key, new);
            }
            let (key, row) = pack(&buffer[..key_length], &buffer[key_length..]);
            emit(SlotEvent::Put {
                commit,
                ordinal: next(&mut self.count),
                key,
                row,
                is_insert,
                unchanged,
                prev,
                time,
            });
        }
        buffer.clear();
        buffer.shrink_to(64 << 10);
        Ok(incomplete)
    }
}

impl Table {
    fn note_partition(&mut self, oid: u32, partition: &Relation) {
        let partial = self.partial_partitions.get_or_insert_default();
        if partition.identity == b'f' {
            partial.remove(&oid);
        } else {
            let identity = partition.columns.iter().filter(|column| column.is_flagged);
            partial.insert(oid, identity.map(|column| column.name.clone()).collect());
        }
    }

    /// Returns the old row, unless the tuple may have only the key. Its other columns are then NULL.
    fn whole_row(&mut self, old: Option<&[Datum<'_>]>) -> Result<Option<Bytes>, Error> {
        let shape = self.shape.as_ref().ok_or_else(Error::malformed)?;
        // The partition's identity decides, but a change does not name its partition.
        let is_whole = |old: &&[Datum<'_>]| match &self.partial_partitions {
            None => self.relation.identity == b'f',
            Some(partial) => {
                partial.is_empty()
                    || (0..old.len()).any(|position| {
                        let name = &self.relation.columns[position].name;
                        matches!(old[position], Datum::Text(_))
                            && partial.values().all(|identity| !identity.contains(name))
                    })
            }
        };
        if let Some(old) = old.filter(is_whole) {
            let mut row = Vec::new();
            shape.append_row(old, &mut row)?;
            return Ok(Some(row.into()));
        }
        if !self.has_warned_of_identity {
            self.has_warned_of_identity = true;
            let partitions = self
                .partial_partitions
                .as_ref()
                .map_or("", |_| ", also for each partition");
            warn_once(&format!(
                "changes of table {0} lack their old values: run `ALTER TABLE {0} REPLICA IDENTITY FULL`{partitions}. \
                 Do not if it has a virtual generated column: its updates would then fail",
                self.relation.name
            ));
        }
        Ok(None)
    }
}

fn fill_unchanged<'a>(new: &mut [Datum<'a>], old: &[Datum<'a>]) {
    for (datum, earlier) in new.iter_mut().zip(old) {
        // An old tuple has NULL for the columns that it lacks, and an unchanged value is never NULL.
        if let (Datum::Unchanged, Datum::Text(_)) = (*datum, earlier) {
            *datum = *earlier;
        }
    }
}

fn next(count: &mut u64) -> u64 {
    *count += 1;
    *count - 1
}
