//! Events on their way from the publisher to the thread that dispatches them.

use std::mem;

use crate::change::{Change, Revision};
use crate::log::gap::Gap;
use crate::log::history::STEP_BYTES;
use crate::log::records::Records;
use crate::log::segment::Segment;

/// Consecutive messages.
#[derive(Debug, Default)]
pub(crate) struct MessageBatch {
    /// Revisions that come before these messages. If the gap has a repair, the batch holds only the repair's events.
    pub(crate) gap: Option<Box<Gap>>,
    /// The messages' events: whole transactions, in order.
    pub(crate) records: Records,
    /// Whether a watcher was interested in any of them when they were published.
    pub(crate) wanted: bool,
    /// The number of messages.
    pub(crate) messages: u64,
    /// Whether a lossy publish has dropped empty transactions, whose revisions must be dispatched all the same.
    pub(crate) has_dropped_empty: bool,
    /// The last revision, which may have no records.
    pub(crate) last: Revision,
    /// Whether it was closed, so that the open batch waits behind it.
    pub(crate) closed: bool,
    /// The number of records that were [split off](Self::split_off_segment).
    pub(crate) split_off: usize,
}

/// A batch that is ready for the history and the queues.
#[derive(Debug)]
pub(crate) struct Sealed {
    /// `None` if its revisions have no events.
    pub(crate) segment: Option<Segment>,
    pub(crate) last: Revision,
    pub(crate) wanted: bool,
}

impl MessageBatch {
    /// The bytes that a closed batch counts as, including the keys of a failed commit.
    pub(crate) fn bytes(&self) -> usize {
        let lost_keys = self.gap.as_deref().map(Gap::weight_of_lost_keys);
        self.records.total_bytes() + lost_keys.map_or(0, |(_, bytes)| bytes)
    }

    /// Adds a transaction of one change.
    pub(crate) fn push(&mut self, revision: Revision, change: &Change) {
        self.records.push(revision, change);
        self.last = revision;
    }

    /// Adds whole transactions, the last of which may have no changes.
    pub(crate) fn append(&mut self, records: &mut Records, last: Revision) {
        if self.records.is_empty() && records.total_bytes() > STEP_BYTES {
            // A copy would double the memory of a large transaction.
            mem::swap(&mut self.records, records);
        } else {
            self.records.append(records);
        }
        self.last = last;
    }

    /// Turns the records into a segment of this epoch.
    pub(crate) fn seal(mut self, epoch: u64) -> Sealed {
        if self.wanted {
            self.records.find_spans();
        }
        Sealed {
            segment: Segment::non_empty(epoch, self.records),
            last: self.last,
            wanted: self.wanted,
        }
    }

    /// Whether it has nothing to dispatch.
    pub(crate) fn is_empty(&self) -> bool {
        self.messages == 0 && self.gap.is_none() && !self.has_dropped_empty
    }

    /// Whether it has to be dispatched in several segments.
    pub(crate) fn is_large(&self, segment_events: usize) -> bool {
        self.records.len() > segment_events || self.records.total_bytes() > STEP_BYTES
    }

    /// Splits off the next segment, of whole transactions.
    pub(crate) fn split_off_segment(&mut self, segment_events: usize) -> Self {
        let left = &self.records[self.split_off..];
        let (mut count, mut bytes, mut before) = (0, 0, None);
        for record in left {
            let starts_transaction = before != Some(record.revision);
            if starts_transaction && (count >= segment_events || bytes >= STEP_BYTES) {
                break;
            }
            count += 1;
            bytes += self.records.bytes_of(record);
            before = Some(record.revision);
        }
        let last = match before {
            Some(revision) if count < left.len() => revision,
            _ => self.last,
        };
        let records = if count == self.records.len() {
            mem::take(&mut self.records)
        } else {
            let mut records = Records::with_capacity(count, 0);
            for nth in self.split_off..self.split_off + count {
                // Moved, so that the rest holds none of the store's bytes once it is dropped: that
                // happens under the dispatch lock.
                records.move_from(&mut self.records, nth);
            }
            self.split_off += count;
            records
        };
        Self {
            records,
            last,
            wanted: self.wanted,
            ..Self::default()
        }
    }

    /// Whether every record was [split off](Self::split_off_segment).
    pub(crate) fn is_exhausted(&self) -> bool {
        self.split_off == self.records.len()
    }
}
