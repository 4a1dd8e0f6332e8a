//! The messages of `pgoutput`, protocol 2, assembled into transactions.
//!
//! A small transaction arrives whole, after its commit. A large one is streamed: it arrives in blocks while it runs,
//! so that the server need not spill it to disk. Other transactions arrive between the blocks.

use std::collections::{BTreeSet, HashMap};
use std::mem;

use super::enums::{Enums, NewLabel};
use super::traffic::Traffic;
use super::transaction::{Layout, Layouts, Open, Transaction, Write, exceeds_limit, truncated};
use crate::catalog::table::Table;
use crate::connection::fields::Fields;
use crate::encode::Encoder;
use crate::error::Error;
use crate::pgoutput::{Change, Datum, Message, Relation};

/// Turns tuples into rows, by one description of the tables.
pub(super) struct Encoders<'t> {
    tables: &'t [Table],
    each: Vec<Encoder<'t>>,
    enums: &'t Enums,
    /// By table, the positions of the columns that have labels.
    enum_columns: Vec<Vec<usize>>,
    generation: u64,
}

pub(super) struct Decoder {
    /// The layouts that committed transactions have brought.
    layouts: Layouts,
    /// The transaction whose messages arrive now.
    open: Open,
    is_in_block: bool,
    /// The streamed transactions between their blocks.
    paused: HashMap<u32, Open>,
    paused_bytes: usize,
    /// The most bytes in all open transactions.
    limit: usize,
    /// Since the last description.
    pub(super) traffic: Traffic,
}

impl Decoder {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            layouts: Layouts::new(),
            open: Open::default(),
            is_in_block: false,
            paused: HashMap::new(),
            paused_bytes: 0,
            limit,
            traffic: Traffic::default(),
        }
    }

    /// Switches to a description of the tables. The server may have described them before, and does not repeat that.
    pub(super) fn describe<'t>(
        &mut self,
        tables: &'t [Table],
        enums: &'t Enums,
        generation: u64,
    ) -> Encoders<'t> {
        self.traffic = Traffic::default();
        let paused = self.paused.values_mut().map(|open| &mut open.layouts);
        for (table, layout) in paused
            .chain([&mut self.open.layouts, &mut self.layouts])
            .flatten()
        {
            layout.positions = positions(&tables[*table], &layout.columns);
        }
        let each = tables.iter().map(Encoder::new).collect();
        Encoders {
            tables,
            each,
            enums,
            enum_columns: tables.iter().map(|table| enums.columns_of(table)).collect(),
            generation,
        }
    }

    /// Takes one message, and returns the transaction that it completes.
    pub(super) fn push(
        &mut self,
        encoders: &mut Encoders<'_>,
        message: Fields<'_>,
    ) -> Result<Option<Transaction>, Error> {
        let (message, writer) = Message::parse(message, self.is_in_block)?;
        match message {
            Message::Begin(begin) => self.open.xid = begin.xid,
            Message::BlockStart { xid } => {
                self.resume(xid);
                self.is_in_block = true;
            }
            Message::BlockEnd => {
                self.pause();
                self.is_in_block = false;
            }
            Message::Abort {
                xid,
                subtransaction,
            } => {
                self.resume(xid);
                if subtransaction == xid {
                    self.open = Open::default();
                } else {
                    self.open.roll_back(subtransaction);
                    self.pause();
                }
            }
            Message::Commit { streamed, end } => {
                if let Some(xid) = streamed {
                    self.resume(xid);
                }
                return mem::take(&mut self.open)
                    .commit(end, &mut self.layouts)
                    .map(Some);
            }
            Message::Relation(_) | Message::Change(_) | Message::Truncate(_) => {
                self.change(encoders, writer, message)?;
            }
            Message::Type { .. } | Message::Emitted { .. } | Message::Origin => {}
        }
        Ok(None)
    }

    fn resume(&mut self, xid: u32) {
        self.open = self.paused.remove(&xid).unwrap_or_else(|| Open::new(xid));
        self.paused_bytes -= self.open.bytes();
    }

    fn pause(&mut self) {
        let open = mem::take(&mut self.open);
        // Most streamed transactions touch no watched table.
        if open.has_relation || open.bytes() > 0 || open.is_discarded {
            self.paused_bytes += open.bytes();
            self.paused.insert(open.xid, open);
        }
    }

    fn change(
        &mut self,
        encoders: &mut Encoders<'_>,
        writer: Option<u32>,
        message: Message<'_>,
    ) -> Result<(), Error> {
        if self.open.is_discarded {
            return Ok(());
        }
        if let Some(writer) = writer {
            self.open.enter(writer);
        }
        self.open.generation.get_or_insert(encoders.generation);
        match message {
            Message::Relation(relation) => self.relation(encoders, &relation),
            Message::Truncate(oids) => self.truncate(encoders, &oids)?,
            Message::Change(change) => {
                let table = encoders.find(change.oid)?;
                self.traffic.count_write(table, change.kind, change.size());
                if !self.open.has_truncated(table) {
                    self.write(encoders, table, change)?;
                }
            }
            _ => {}
        }
        self.keep_limit();
        // Outside a block, the transaction has committed already.
        if self.open.is_discarded && !self.is_in_block {
            return Err(exceeds_limit());
        }
        Ok(())
    }

    fn truncate(&mut self, encoders: &Encoders<'_>, oids: &[u32]) -> Result<(), Error> {
        for oid in oids {
            let table = encoders.find(*oid)?;
            self.traffic.count_truncation(table);
            self.open.truncate(table);
        }
        // A read of all tables takes a new slot, so the rest of a committed transaction need not arrive.
        let has_all = (0..encoders.tables.len()).all(|table| self.open.has_truncated(table));
        if has_all && !self.is_in_block {
            return Err(truncated());
        }
        Ok(())
    }

    fn write(
        &mut self,
        encoders: &mut Encoders<'_>,
        table: usize,
        change: Change<'_>,
    ) -> Result<(), Error> {
        let own = self.open.layouts.get(&table);
        let layout = own.or_else(|| self.layouts.get(&table));
        let layout = layout.ok_or_else(Error::malformed)?;
        let write = match encoders.write(table, layout, change, &mut self.open.new_labels) {
            Err(Error::Reloading { .. }) => Write::unknown(table),
            write => write?,
        };
        self.open.push(write);
        Ok(())
    }

    /// Discards the largest transactions, until the others fit.
    fn keep_limit(&mut self) {
        while self.paused_bytes + self.open.bytes() > self.limit {
            match self.paused.values_mut().max_by_key(|open| open.bytes()) {
                Some(largest) if largest.bytes() > self.open.bytes() => {
                    self.paused_bytes -= largest.bytes();
                    largest.discard();
                }
                _ => self.open.discard(),
            }
        }
    }

    fn relation(&mut self, encoders: &Encoders<'_>, relation: &Relation<'_>) {
        self.open.has_relation = true;
        let oid = relation.oid;
        let Ok(table) = encoders.find(oid) else {
            // A partition is described too, though its changes come under the parent.
            if !self.open.partitions.contains(&oid) {
                self.open.partitions.push(oid);
            }
            return;
        };
        let columns = Vec::from_iter(
            relation
                .columns
                .iter()
                .map(|column| (column.name.to_vec(), column.kind)),
        );
        let positions = positions(&encoders.tables[table], &columns);
        self.open
            .layouts
            .insert(table, Layout { columns, positions });
    }
}

/// See [`Layout::positions`].
fn positions(table: &Table, columns: &[(Vec<u8>, u32)]) -> Option<Vec<usize>> {
    let described = &table.streamed;
    let named = columns
        .iter()
        .map(|(name, kind)| (String::from_utf8_lossy(name).into_owned(), *kind));
    let known = named.filter(|column| described.iter().any(|(name, _)| *name == column.0));
    // The fingerprint misses a new name or type that is undone before the next check.
    if Vec::from_iter(known) != *described {
        return None;
    }
    let find = |wanted: &str| {
        columns
            .iter()
            .position(|(name, _)| name == wanted.as_bytes())
    };
    table
        .columns
        .iter()
        .map(|column| find(&column.name))
        .collect()
}

impl Encoders<'_> {
    fn find(&self, oid: u32) -> Result<usize, Error> {
        let found = self.tables.iter().position(|table| table.oid == oid);
        found.ok_or_else(Error::schema_changed)
    }

    fn write(
        &mut self,
        table: usize,
        layout: &Layout,
        change: Change<'_>,
        new_labels: &mut BTreeSet<NewLabel>,
    ) -> Result<Write, Error> {
        let encoder = &mut self.each[table];
        let positions = layout
            .positions
            .as_ref()
            .ok_or_else(Error::schema_changed)?;
        let width = positions.iter().max().ok_or_else(Error::malformed)? + 1;
        let is_update = change.kind == b'U';
        let [old, new] = change.tuples(width)?;
        for nth in &self.enum_columns[table] {
            let column = &self.tables[table].columns[*nth];
            for tuple in old.iter().chain(&new) {
                if let Datum::Text(value) = tuple[positions[*nth]] {
                    self.enums.find_new(column, value, new_labels)?;
                }
            }
        }
        // The old tuple is complete only in the key, which it has whenever that has changed or is stored apart.
        let key = &self.tables[table].key;
        let new = new.map(|new| {
            encoder.row(|nth| match (new[positions[nth]], &old) {
                (Datum::Unchanged, Some(old)) if key.contains(&nth) => old[positions[nth]],
                (datum, _) => datum,
            })
        });
        let new = new.transpose()?;
        let old_key = match &old {
            Some(old) => Some(encoder.key(|nth| old[positions[nth]])?),
            None => new
                .as_ref()
                .filter(|_| is_update)
                .map(|row| row.key.clone()),
        };
        Ok(Write {
            table,
            old_key,
            new,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(decoder: &mut Decoder, message: &[u8]) -> Result<Option<Transaction>, Error> {
        let tables = [Table::example()];
        let enums = Enums::default();
        let mut encoders = decoder.describe(&tables, &enums, 0);
        decoder.push(&mut encoders, Fields(message))
    }

    /// Streams the insert of a row of `bytes`, by a transaction or one of its subtransactions.
    fn insert(decoder: &mut Decoder, xid: u32, writer: u32, bytes: u32) {
        let writer = writer.to_be_bytes();
        let text = vec![b'x'; bytes as usize];
        let messages: [&[&[u8]]; 4] = [
            &[b"S", &xid.to_be_bytes(), &[0]],
            &[
                b"R",
                &writer,
                &[0; 4],
                b"\0t\0d\0\x02\0id\0",
                &[0; 8],
                b"\0v\0",
                &[0; 8],
            ],
            &[
                b"I",
                &writer,
                &[0; 4],
                b"N\0\x02t\0\0\0\x01kt",
                &bytes.to_be_bytes(),
                &text,
            ],
            &[b"E"],
        ];
        for parts in messages {
            assert!(push(decoder, &parts.concat()).unwrap().is_none());
        }
    }

    fn abort(decoder: &mut Decoder, xid: u32, aborted: u32) {
        let message = [&b"A"[..], &xid.to_be_bytes(), &aborted.to_be_bytes()].concat();
        push(decoder, &message).unwrap();
    }

    fn commit(decoder: &mut Decoder, xid: u32) -> Result<Transaction, Error> {
        let message = [&b"c"[..], &xid.to_be_bytes(), &[0; 25]].concat();
        push(decoder, &message).map(Option::unwrap)
    }

    #[test]
    fn undone_truncation_keeps_later_rows() {
        let mut decoder = Decoder::new(10_000);
        for message in [
            &b"S\0\0\0\x01\0"[..],
            b"T\0\0\0\x02\0\0\0\x01\0\0\0\0\0",
            b"E",
        ] {
            push(&mut decoder, message).unwrap();
        }
        // Keeping this row would exceed the limit.
        insert(&mut decoder, 1, 2, 20_000);
        abort(&mut decoder, 1, 2);
        insert(&mut decoder, 1, 1, 10);
        let writes = commit(&mut decoder, 1).unwrap().writes;
        assert_eq!(
            Vec::from_iter(writes.iter().map(Write::is_unknown)),
            [false]
        );
    }

    #[test]
    fn largest_open_transaction_gives_way() {
        let mut decoder = Decoder::new(10_000);
        insert(&mut decoder, 1, 1, 20_000);
        abort(&mut decoder, 1, 1);
        for (xid, bytes) in [(2, 6000), (3, 3000), (4, 3000)] {
            insert(&mut decoder, xid, xid, bytes);
        }
        for xid in [4, 3] {
            assert_eq!(commit(&mut decoder, xid).unwrap().writes.len(), 1);
        }
        assert_eq!(decoder.paused_bytes, 0);
        assert!(matches!(
            commit(&mut decoder, 2),
            Err(Error::Reloading { .. })
        ));
    }

    #[test]
    fn abort_undoes_inner_savepoints_across_the_wraparound() {
        let mut decoder = Decoder::new(10_000);
        let [xid, kept, outer, inner] = [u32::MAX - 2, u32::MAX - 1, u32::MAX, 3];
        for writer in [kept, xid, inner, outer] {
            insert(&mut decoder, xid, writer, 2000);
        }
        abort(&mut decoder, xid, inner);
        abort(&mut decoder, xid, outer);
        insert(&mut decoder, xid, xid, 4000);
        let committed = commit(&mut decoder, xid).unwrap();
        assert_eq!(
            (committed.writes.len(), committed.subtransactions),
            (3, vec![kept])
        );
    }
}
