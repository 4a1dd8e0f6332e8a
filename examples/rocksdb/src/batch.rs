//! Commands, written to one `WriteBatch` together with their record.

use std::collections::HashMap;
use std::ops::Range;

use kvwatch::{Change, PrevValue, Revision, Selector};
use kvwatch_log::{Appended, CommitError, Entry, Transaction};
use rocksdb::{Error, IteratorMode, WriteBatch};

use crate::database::Rocks;

pub(crate) type Committed<T> = Result<T, CommitError<Error>>;

#[derive(Clone, Debug)]
pub enum Command {
    /// A put or a delete.
    Change(Change),
    /// Watchers of the range get a lag, because its keys are not listed.
    DeleteRange(Range<Vec<u8>>),
}

/// These run inside a commit of the log, so no other writer changes what they read. None of them syncs.
impl Rocks {
    /// Writes one transaction under the next revision.
    pub fn commit(&self, mut entry: Entry<'_>, commands: &[Command]) -> Committed<Appended> {
        let mut batch = Batch::new(self);
        batch.run(commands, entry.record())?;
        batch.commit(entry)
    }

    /// Writes entries of a Raft log under their indexes. Watchers get no events for index 0.
    pub fn apply(
        &self,
        mut entry: Entry<'_>,
        chunk: &[(Revision, Vec<Command>)],
    ) -> Committed<Appended> {
        let mut batch = Batch::new(self);
        for (index, commands) in chunk {
            // The data and the log commit together, so the data has every entry that the log has.
            if let Some(record) = entry.at(*index)? {
                batch.run(commands, record)?;
            }
        }
        batch.commit(entry)
    }

    /// Replaces the data with a snapshot that fits into memory.
    pub fn install(
        &self,
        mut entry: Entry<'_>,
        index: Revision,
        rows: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
    ) -> Committed<Appended> {
        let mut batch = Batch::new(self);
        if entry.snapshot(index)? {
            for old in self.0.iterator(IteratorMode::Start) {
                batch.writes.delete(old.map_err(CommitError::Database)?.0);
            }
            for (key, value) in rows {
                batch.writes.put(key, value);
            }
        }
        batch.commit(entry)
    }
}

struct Batch<'a> {
    rocks: &'a Rocks,
    writes: WriteBatch,
    /// For previous values, because reads of the database do not see the batch.
    written: HashMap<&'a [u8], Option<&'a [u8]>>,
    deleted: Vec<Range<&'a [u8]>>,
}

impl<'a> Batch<'a> {
    fn new(rocks: &'a Rocks) -> Self {
        Self {
            rocks,
            writes: WriteBatch::default(),
            written: HashMap::new(),
            deleted: Vec::new(),
        }
    }

    fn run(&mut self, commands: &'a [Command], record: &mut Transaction) -> Committed<()> {
        for command in commands {
            match command {
                Command::Change(change) => self.change(change, record)?,
                Command::DeleteRange(range) if range.is_empty() => {}
                Command::DeleteRange(range) => {
                    let range = &range.start[..]..&range.end[..];
                    self.writes.delete_range(range.start, range.end);
                    record.invalidate_keys(&Selector::range(range.clone()));
                    self.written.retain(|key, _| !range.contains(key));
                    self.deleted.push(range);
                }
            }
        }
        Ok(())
    }

    fn change(&mut self, change: &'a Change, record: &mut Transaction) -> Committed<()> {
        let (key, value) = (&change.key()[..], change.value().map(|value| &value[..]));
        match value {
            Some(value) => self.writes.put(key, value),
            None => self.writes.delete(key),
        }
        let written = self.written.insert(key, value);
        if value.is_some() && !record.keeps_prev_values() {
            return Ok(record.push(key, value, PrevValue::Unavailable)?);
        }
        let old = match written {
            Some(old) => old.map(<[u8]>::to_vec),
            None if self.deleted.iter().any(|range| range.contains(&key)) => None,
            None => self.rocks.0.get(key).map_err(CommitError::Database)?,
        };
        // As in etcd, a delete of a missing key is no event.
        if value.is_none() && old.is_none() {
            return Ok(());
        }
        let prev = old.as_deref().map_or(PrevValue::Absent, PrevValue::Value);
        Ok(record.push(key, value, prev)?)
    }

    fn commit(self, entry: Entry<'_>) -> Committed<Appended> {
        let mut rows = self.rocks.rows(None, self.writes);
        let appended = entry.append(&mut rows)?;
        rows.commit(false).map_err(CommitError::Database)?;
        Ok(appended)
    }
}
