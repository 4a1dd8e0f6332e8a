//! A transaction of the stream, before and after its commit.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::blocks::Blocks;
use super::enums::NewLabel;
use crate::encode::Encoded;
use crate::error::Error;

/// The most memory for the changes of all open transactions together, and for one whose rows were filled in.
pub(super) const MAX_BYTES: usize = 256 << 20;

pub(super) fn exceeds_limit() -> Error {
    Error::reloading("the changes of open transactions exceed 256 MiB")
}

pub(super) fn truncated() -> Error {
    Error::reloading("a table was truncated, or its schema has changed")
}

/// The change of one row.
#[derive(Clone, Debug)]
pub(super) struct Write {
    /// The table's position among the watched ones.
    pub(super) table: usize,
    /// The key before an update or a delete.
    pub(super) old_key: Option<Bytes>,
    /// The row after an insert or an update.
    pub(super) new: Option<Encoded>,
}

impl Write {
    /// Stands for changes that the stream cannot tell, so the table must be read.
    pub(super) fn unknown(table: usize) -> Self {
        Self {
            table,
            old_key: None,
            new: None,
        }
    }

    pub(super) fn is_unknown(&self) -> bool {
        self.old_key.is_none() && self.new.is_none()
    }

    fn bytes(&self) -> usize {
        let new = self.new.as_ref().map_or(0, Encoded::bytes);
        size_of::<Self>() + new + self.old_key.as_ref().map_or(0, Bytes::len)
    }
}

/// A committed transaction.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) xid: u32,
    /// The end of its commit in the log.
    pub(super) end: u64,
    /// Whether the server has described a table anew, as it does after a change of the schema.
    pub(super) has_relation: bool,
    /// The partitions that the server has described, as it does before its first change of each.
    pub(super) partitions: Vec<u32>,
    pub(super) new_labels: BTreeSet<NewLabel>,
    /// The [generation](super::description::Description::generation) with which its decoding has begun.
    pub(super) generation: u64,
    /// The subtransactions that were streamed, and for which no abort has arrived.
    pub(super) subtransactions: Vec<u32>,
    pub(super) writes: Blocks<Write>,
    /// Its size before unchanged values are filled in.
    pub(super) bytes: usize,
}

/// The columns in the stream's tuples of one table.
pub(super) struct Layout {
    /// Each name, with its type.
    pub(super) columns: Vec<(Vec<u8>, u32)>,
    /// The positions of the watched ones. `None` if they do not fit the table's description.
    pub(super) positions: Option<Vec<usize>>,
}

/// By the position of each table that the server has described.
pub(super) type Layouts = BTreeMap<usize, Layout>;

/// The start of consecutive messages of one subtransaction, or of the transaction itself.
struct Mark {
    xid: u32,
    writes: usize,
    bytes: usize,
}

/// A transaction that may still be rolled back, in whole or in part.
#[derive(Default)]
pub(super) struct Open {
    pub(super) xid: u32,
    /// Other transactions may rely on these only after the commit.
    pub(super) layouts: Layouts,
    pub(super) has_relation: bool,
    pub(super) partitions: Vec<u32>,
    pub(super) new_labels: BTreeSet<NewLabel>,
    /// That of its first message.
    pub(super) generation: Option<u64>,
    /// Whether its changes were dropped, and later messages are too.
    pub(super) is_discarded: bool,
    writes: Blocks<Write>,
    /// For each table that it has truncated, the position of that write.
    truncations: BTreeMap<usize, usize>,
    marks: Vec<Mark>,
    bytes: usize,
}

impl Open {
    pub(super) fn new(xid: u32) -> Self {
        Self {
            xid,
            ..Self::default()
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Attributes the next message to this transaction or subtransaction.
    pub(super) fn enter(&mut self, xid: u32) {
        if self.marks.last().map_or(self.xid, |mark| mark.xid) != xid {
            self.marks.push(Mark {
                xid,
                writes: self.writes.len(),
                bytes: self.bytes,
            });
            self.bytes += size_of::<Mark>();
        }
    }

    pub(super) fn push(&mut self, write: Write) {
        self.bytes += write.bytes();
        self.writes.push(write);
    }

    pub(super) fn truncate(&mut self, table: usize) {
        self.truncations.entry(table).or_insert(self.writes.len());
        self.push(Write::unknown(table));
    }

    /// A truncated table gets read, so its later changes need not be kept.
    pub(super) fn has_truncated(&self, table: usize) -> bool {
        self.truncations.contains_key(&table)
    }

    /// Undoes a subtransaction and those within it. Only they can have later ids.
    pub(super) fn roll_back(&mut self, xid: u32) {
        let is_within = |mark: &mut Mark| mark.xid.wrapping_sub(xid).cast_signed() >= 0;
        while let Some(mark) = self.marks.pop_if(is_within) {
            self.writes.truncate(mark.writes);
            self.bytes = mark.bytes;
        }
        self.truncations
            .retain(|_, position| *position < self.writes.len());
        // The server describes the tables again after each abort.
        self.layouts.clear();
    }

    /// Frees the changes. A commit then causes a reload.
    pub(super) fn discard(&mut self) {
        *self = Self::new(self.xid);
        self.is_discarded = true;
    }

    pub(super) fn commit(self, end: u64, layouts: &mut Layouts) -> Result<Transaction, Error> {
        if self.is_discarded {
            return Err(exceeds_limit());
        }
        layouts.extend(self.layouts);
        let marked = self.marks.iter().map(|mark| mark.xid);
        Ok(Transaction {
            xid: self.xid,
            end,
            has_relation: self.has_relation,
            partitions: self.partitions,
            new_labels: self.new_labels,
            generation: self.generation.unwrap_or_default(),
            subtransactions: marked.filter(|xid| *xid != self.xid).collect(),
            writes: self.writes,
            bytes: self.bytes + size_of::<Transaction>(),
        })
    }
}
