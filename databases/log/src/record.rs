//! A record of the log, as it is stored.
//!
//! ```text
//! 1 byte    the version of the format: 2, or 3 if the record needs it
//! 8 bytes   the time of the commit, in milliseconds since 1970
//! 8 bytes   the events of the log up to this record, also those that were removed since
//! 8 bytes   the same for the bytes in keys, values and previous values
//! only in version 3:
//! 1 byte    the form: see `Form`
//! 8 bytes   the revision of the record before. In earlier versions, it is one less than the record's own
//! since version 2:
//! 4 bytes   the number of parts, each in a row of its own
//! without parts:
//!           the changes, as `change.rs` encodes them
//! with parts:
//! 8 bytes   the events in all parts
//! 8 bytes   the bytes in their keys, values and previous values
//! ```
//!
//! A chunk has no parts. For each transaction it holds the revision in 8 bytes, the length of the changes in 4
//! bytes, and the changes. The last transaction has the record's revision, and may be empty.
//!
//! Numbers are big-endian. Version 1 stores a value that was not kept as an empty one.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Buf, BufMut};
use kvwatch::Revision;

use crate::change::{Kind, RawChange};

const VERSION: u8 = 3;

/// Larger transactions are stored in parts, so that no reader loads them in one piece. A part and its key fit into
/// a page of 256 KiB.
pub(crate) const PART_BYTES: usize = 255 << 10;

/// What a record holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// One transaction, under a revision that the log has assigned.
    Assigned = 0,
    /// One transaction, under the caller's revision.
    Given = 1,
    /// Small transactions under the caller's revisions. A row for each would cost as much as the data.
    Chunk = 2,
    /// Nothing: any key may have changed at any revision since the record before.
    Snapshot = 3,
}

/// The revisions that a record covers: those after `previous`, up to its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) previous: Revision,
    pub(crate) revision: Revision,
    pub(crate) form: Form,
}

impl Span {
    /// Splits the body of a record into its transactions. Ends after an error.
    pub(crate) fn split(
        self,
        body: &[u8],
    ) -> impl Iterator<Item = Result<(Self, &[u8]), RecordError>> {
        let mut rest = Some((self.previous, body));
        std::iter::from_fn(move || {
            let (previous, mut body) = rest.take()?;
            if self.form != Form::Chunk {
                return Some(Ok((self, body)));
            }
            let next = next_in_chunk(&mut body).filter(|&(revision, _)| {
                let is_last = revision == self.revision;
                previous < revision && revision <= self.revision && is_last == body.is_empty()
            });
            let Some((revision, changes)) = next else {
                let revision = self.revision;
                return Some(Err(RecordError::Damaged { revision }));
            };
            rest = (!body.is_empty()).then_some((revision, body));
            let span = Self {
                previous,
                revision,
                form: Form::Given,
            };
            Some(Ok((span, changes)))
        })
    }
}

/// Adds a transaction to the body of a chunk.
pub(crate) fn add_to_chunk(chunk: &mut Vec<u8>, revision: Revision, changes: &[u8]) {
    chunk.put_u64(revision);
    chunk.put_u32(changes.len() as u32);
    chunk.put_slice(changes);
}

fn next_in_chunk<'a>(chunk: &mut &'a [u8]) -> Option<(Revision, &'a [u8])> {
    let revision = chunk.try_get_u64().ok()?;
    let length = chunk.try_get_u32().ok()? as usize;
    Some((revision, chunk.split_off(..length)?))
}

/// A record that borrows its bytes.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    pub(crate) span: Span,
    version: u8,
    pub(crate) totals: Totals,
    pub(crate) body: Body<'a>,
}

#[derive(Clone, Copy)]
pub(crate) enum Body<'a> {
    Inline(&'a [u8]),
    Parts { count: u32, events: u64, bytes: u64 },
}

/// Uses version 2 if it can hold the record, because its header is 9 bytes shorter.
pub(crate) fn encode(span: Span, totals: Totals, body: Body<'_>, has_ranges: bool) -> Vec<u8> {
    let inline = match body {
        Body::Inline(changes) => changes.len(),
        Body::Parts { .. } => 0,
    };
    let mut record = Vec::with_capacity(64 + inline);
    let is_second = span.form == Form::Assigned && !has_ranges;
    record.put_u8(if is_second { 2 } else { VERSION });
    record.put_u64(totals.time);
    record.put_u64(totals.events);
    record.put_u64(totals.bytes);
    if !is_second {
        record.put_u8(span.form as u8);
        record.put_u64(span.previous);
    }
    match body {
        Body::Inline(changes) => {
            record.put_u32(0);
            record.put_slice(changes);
        }
        Body::Parts {
            count,
            events,
            bytes,
        } => {
            record.put_u32(count);
            record.put_u64(events);
            record.put_u64(bytes);
        }
    }
    record
}

impl<'a> Record<'a> {
    /// Reads the header. The changes are checked when they are read.
    pub(crate) fn decode(revision: Revision, mut stored: &'a [u8]) -> Result<Self, RecordError> {
        let damaged = |_| RecordError::Damaged { revision };
        let version = stored.try_get_u8().map_err(damaged)?;
        if !(1..=VERSION).contains(&version) {
            return Err(RecordError::Version { revision, version });
        }
        let totals = Totals {
            time: stored.try_get_u64().map_err(damaged)?,
            events: stored.try_get_u64().map_err(damaged)?,
            bytes: stored.try_get_u64().map_err(damaged)?,
        };
        let (form, previous) = match version {
            1 | 2 => (0, revision.wrapping_sub(1)),
            _ => (
                stored.try_get_u8().map_err(damaged)?,
                stored.try_get_u64().map_err(damaged)?,
            ),
        };
        let count = match version {
            1 => 0,
            _ => stored.try_get_u32().map_err(damaged)?,
        };
        let form = match form {
            _ if previous >= revision => return Err(RecordError::Damaged { revision }),
            0 => Form::Assigned,
            1 => Form::Given,
            2 if count == 0 => Form::Chunk,
            3 => Form::Snapshot,
            _ => return Err(RecordError::Damaged { revision }),
        };
        let body = match count {
            0 => Body::Inline(stored),
            _ => Body::Parts {
                count,
                events: stored.try_get_u64().map_err(damaged)?,
                bytes: stored.try_get_u64().map_err(damaged)?,
            },
        };
        Ok(Self {
            span: Span {
                previous,
                revision,
                form,
            },
            version,
            totals,
            body,
        })
    }

    /// Each transaction as a record of its own, with the totals of the whole record.
    pub(crate) fn transactions(self) -> impl Iterator<Item = Result<Self, RecordError>> {
        let inline = match self.body {
            Body::Inline(changes) => Some(changes),
            Body::Parts { .. } => None,
        };
        self.span.split(inline.unwrap_or_default()).map(move |it| {
            let (span, changes) = it?;
            let body = inline.map_or(self.body, |_| Body::Inline(changes));
            Ok(Self { span, body, ..self })
        })
    }

    pub(crate) fn part_count(&self) -> u32 {
        match self.body {
            Body::Inline(_) => 0,
            Body::Parts { count, .. } => count,
        }
    }

    /// Estimates the bytes of the record and its parts.
    pub(crate) fn size(&self) -> usize {
        match self.body {
            Body::Inline(changes) => changes.len(),
            Body::Parts { count, bytes, .. } => {
                (bytes as usize).max(PART_BYTES.saturating_mul(count as usize))
            }
        }
    }

    /// The totals of the log before this record.
    pub(crate) fn totals_before(&self) -> Result<Totals, RecordError> {
        let (mut events, mut bytes) = (0, 0);
        for transaction in self.transactions() {
            let transaction = transaction?;
            match transaction.body {
                Body::Parts {
                    events: all,
                    bytes: size,
                    ..
                } => (events, bytes) = (all, size),
                Body::Inline(part) => {
                    for change in changes(transaction.span.revision, part) {
                        events += 1;
                        bytes += change?.bytes() as u64;
                    }
                }
            }
        }
        Ok(Totals {
            events: self.totals.events.saturating_sub(events.max(1)),
            bytes: self.totals.bytes.saturating_sub(bytes),
            ..self.totals
        })
    }

    pub(crate) fn is_first_version(&self) -> bool {
        self.version == 1
    }

    /// Whether this is a record of version 1 that has puts, all with empty values. They may not have been kept.
    pub(crate) fn may_lack_values(&self) -> Result<bool, RecordError> {
        let (1, Body::Inline(part)) = (self.version, self.body) else {
            return Ok(false);
        };
        let mut has_puts = false;
        for change in changes(self.span.revision, part) {
            match change?.kind {
                Kind::Put([]) => has_puts = true,
                Kind::Put(_) => return Ok(false),
                _ => {}
            }
        }
        Ok(has_puts)
    }
}

/// Iterates over the changes in a part. Ends after an error.
pub(crate) fn changes(
    revision: Revision,
    mut part: &[u8],
) -> impl Iterator<Item = Result<RawChange<'_>, RecordError>> {
    std::iter::from_fn(move || {
        if part.is_empty() {
            return None;
        }
        let change = RawChange::decode(&mut part);
        if change.is_none() {
            part = &[];
        }
        Some(change.ok_or(RecordError::Damaged { revision }))
    })
}

/// What a log has contained up to a record, with the record's time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// In milliseconds since 1970. It never goes back within a log.
    pub(crate) time: u64,
    pub(crate) events: u64,
    pub(crate) bytes: u64,
}

impl Totals {
    /// The totals after a record that is written now. One without changes counts as an event, so that the
    /// retention bounds such records too.
    pub(crate) fn advance(self, events: u64, bytes: u64) -> Self {
        Self {
            time: (now().as_millis() as u64).max(self.time),
            events: self.events.saturating_add(events.max(1)),
            bytes: self.bytes.saturating_add(bytes),
        }
    }

    /// The events and bytes that were added after `earlier`.
    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            events: self.events.saturating_sub(earlier.events),
            bytes: self.bytes.saturating_sub(earlier.bytes),
            ..self
        }
    }

    pub(crate) fn age(&self) -> Duration {
        now().saturating_sub(Duration::from_millis(self.time))
    }

    /// The time until the record has this age.
    pub(crate) fn time_until(&self, age: Duration) -> Duration {
        let reached = Duration::from_millis(self.time).saturating_add(age);
        reached.saturating_sub(now())
    }
}

fn now() -> Duration {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default()
}

/// The reason for which a record of the log cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// A later release has written the record.
    #[error(
        "revision {revision} of the change log has format {version}, and this release reads formats 1 to \
         {VERSION}: use the release that wrote it, or a later one"
    )]
    Version {
        /// The revision of the record.
        revision: Revision,
        /// The version of its format.
        version: u8,
    },
    /// The record is not as it was written: the file is damaged, or another program has changed it.
    #[error(
        "revision {revision} of the change log is damaged: check the disk, and restore a backup"
    )]
    Damaged {
        /// The revision of the record.
        revision: Revision,
    },
    /// The log has later revisions, but not this one.
    #[error(
        "revision {revision} is missing in the middle of the change log: check the disk, and restore a backup"
    )]
    Missing {
        /// The revision that is missing.
        revision: Revision,
    },
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kvwatch::{Change, PrevValue};

    use super::*;

    const HEADER: usize = 29;

    type Fields<'a> = (&'a [u8], Kind<'a>, PrevValue<&'a [u8]>);

    fn record(changes: &[Fields<'_>]) -> Vec<u8> {
        let mut part = Vec::new();
        for &(key, kind, prev) in changes {
            RawChange { key, kind, prev }.encode(&mut part);
        }
        let span = Span {
            previous: 2,
            revision: 3,
            form: Form::Assigned,
        };
        encode(span, Totals::default(), Body::Inline(&part), false)
    }

    fn read(stored: &[u8]) -> Result<Vec<Change>, RecordError> {
        let Body::Inline(part) = Record::decode(3, stored)?.body else {
            panic!("it has parts")
        };
        let part = Bytes::copy_from_slice(part);
        changes(3, &part)
            .map(|it| Ok(it?.to_change(&part)))
            .collect()
    }

    #[test]
    fn returns_changes_as_they_were_recorded() {
        let all: Vec<u8> = (0..=255).cycle().take(600).collect();
        let record = record(&[
            (b"a", Kind::Put(b""), PrevValue::Absent),
            (&all, Kind::Put(&all), PrevValue::Value(&all)),
            (b"", Kind::Delete, PrevValue::Value(b"")),
            (b"b", Kind::Delete, PrevValue::Unavailable),
        ]);
        let all = Bytes::from(all);
        let expected = [
            Change::put("a", "").with_prev_value(PrevValue::Absent),
            Change::put(all.clone(), all.clone()).with_prev_value(PrevValue::Value(all)),
            Change::delete("").with_prev_value(PrevValue::Value(Bytes::new())),
            Change::delete("b"),
        ];
        assert_eq!(read(&record).unwrap(), expected);
    }

    /// Files of this version must be readable for ever: do not edit these bytes.
    #[test]
    fn first_version_stays_readable() {
        let stored = b"\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x20\
            \x05\0\0\0\x01a\0\0\0\x01x\x03\0\0\0\x01b\0\0\0\x01y\0\0\0\x01z\0\0\0\0\x01c";
        let totals = Record::decode(1, stored).unwrap().totals;
        assert_eq!((totals.time, totals.events, totals.bytes), (5, 9, 32));
        let expected = [
            Change::put("a", "x").with_prev_value(PrevValue::Absent),
            Change::put("b", "y").with_prev_value(PrevValue::Value("z".into())),
            Change::delete("c"),
        ];
        assert_eq!(read(stored).unwrap(), expected);
    }

    /// Files of this version must be readable for ever: do not edit these bytes.
    #[test]
    fn second_version_stays_readable() {
        let header = b"\x02\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x20";
        let inline = b"\0\0\0\0\x01\0\0\0\x01a\0\0\0\0\x0c\0\0\0\x01b\x10\0\0\0\x02c/";
        let stored = [&header[..], inline].concat();
        let Body::Inline(part) = Record::decode(1, &stored).unwrap().body else {
            panic!()
        };
        let read = changes(1, part).map(|it| it.map(|it| (it.key, it.kind)).unwrap());
        assert!(read.eq([
            (&b"a"[..], Kind::Put(b"")),
            (b"b", Kind::PutWithoutValue),
            (b"c/", Kind::Unknown)
        ]));

        let parts = b"\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x10";
        let stored = [&header[..], parts].concat();
        let record = Record::decode(1, &stored).unwrap();
        let Totals { events, bytes, .. } = record.totals_before().unwrap();
        assert_eq!((record.part_count(), events, bytes), (3, 5, 16));
    }

    /// Files of this version must be readable for ever: do not edit these bytes.
    #[test]
    fn third_version_stays_readable() {
        let stored = b"\x03\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x20\
            \x02\0\0\0\0\0\0\0\x04\0\0\0\0\
            \0\0\0\0\0\0\0\x07\0\0\0\x0b\x20\0\0\0\x01a\0\0\0\x01c\
            \0\0\0\0\0\0\0\x09\0\0\0\0";
        let spans = |stored| -> Result<Vec<_>, RecordError> {
            let all = Record::decode(9, stored)?.transactions();
            all.map(|it| it.map(|it| (it.span.previous, it.span.revision)))
                .collect()
        };
        assert_eq!(spans(stored), Ok(vec![(4, 7), (7, 9)]));
        let record = Record::decode(9, stored).unwrap();
        let Body::Inline(part) = record.transactions().next().unwrap().unwrap().body else {
            panic!()
        };
        let range = changes(7, part).next().unwrap().unwrap();
        assert_eq!(range.keys(), kvwatch::Selector::range("a".."c"));
        let Totals { events, bytes, .. } = record.totals_before().unwrap();
        assert_eq!((events, bytes), (8, 30));
        for length in 0..stored.len() {
            let damaged = Err(RecordError::Damaged { revision: 9 });
            assert_eq!(spans(&stored[..length]), damaged, "{length} bytes");
        }
    }

    #[test]
    fn names_records_that_cannot_be_read() {
        let whole = record(&[(b"key", Kind::Put(b"value"), PrevValue::Value(b"old"))]);
        for length in (0..HEADER).chain(HEADER + 1..whole.len()) {
            let damaged = Err(RecordError::Damaged { revision: 3 });
            assert_eq!(read(&whole[..length]), damaged, "{length} bytes");
        }
        let mut later = whole;
        later[0] = 4;
        let refused = read(&later).unwrap_err();
        let (revision, version) = (3, 4);
        assert_eq!(refused, RecordError::Version { revision, version });
        let message = refused.to_string();
        assert!(message.contains("use the release that wrote it"));
    }
}
