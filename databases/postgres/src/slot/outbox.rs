//! The events that wait for the consumer. A put that lacks large values holds back the later ones, until its row is read.

use std::collections::VecDeque;
use std::mem;

use super::event::SlotEvent;
use super::reader::Row;
use super::shape::KeyValues;

/// The outbox takes no further message after this many bytes of the stream.
const BATCH_BYTES: usize = 256 << 10;

/// Events, each with the position that confirms it. Only a commit has one.
pub(super) type Batch = Vec<(SlotEvent, u64)>;

/// The place of a `State` after a put.
struct Gap {
    table: u32,
    commit: u64,
    /// `None` once the row was read.
    key: Option<KeyValues>,
    /// The state, if the row still exists, and the events up to the next gap.
    events: Batch,
}

#[derive(Default)]
pub(super) struct Outbox {
    /// The events before the first gap.
    ready: Batch,
    gaps: VecDeque<Gap>,
    /// Since the outbox was last empty.
    bytes: usize,
}

impl Outbox {
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.gaps.is_empty()
    }

    pub(super) fn push(&mut self, event: SlotEvent, bytes: usize) {
        self.bytes += bytes;
        self.push_commit(event, 0);
    }

    pub(super) fn push_commit(&mut self, event: SlotEvent, end: u64) {
        self.last_batch().push((event, end));
    }

    /// The batch that has the newest events.
    fn last_batch(&mut self) -> &mut Batch {
        self.gaps
            .back_mut()
            .map_or(&mut self.ready, |gap| &mut gap.events)
    }

    pub(super) fn push_gap(&mut self, table: u32, commit: u64, key: KeyValues) {
        self.gaps.push_back(Gap {
            table,
            commit,
            key: Some(key),
            events: Batch::new(),
        });
    }

    /// Drops the events of the unfinished transaction with this `commit`.
    pub(super) fn drop_unfinished(&mut self, commit: u64) {
        self.gaps.retain(|gap| gap.commit != commit);
        let last = self.last_batch();
        let is_end =
            |event: &SlotEvent| matches!(event, SlotEvent::Commit { .. } | SlotEvent::CaughtUp);
        while last.pop_if(|(event, _)| !is_end(event)).is_some() {}
    }

    /// The table of the first gap, and the keys of all its open gaps.
    pub(super) fn wanted(&self) -> Option<(u32, Vec<KeyValues>)> {
        let table = self.gaps.front()?.table;
        let gaps = self.gaps.iter().filter(|gap| gap.table == table);
        Some((table, gaps.filter_map(|gap| gap.key.clone()).collect()))
    }

    /// Closes the first of the [wanted](Self::wanted) gaps.
    pub(super) fn fill(&mut self, table: u32, rows: Vec<Option<Row>>) {
        let open = self
            .gaps
            .iter_mut()
            .filter(|gap| gap.table == table && gap.key.is_some());
        for (gap, row) in open.zip(rows) {
            gap.key = None;
            if let Some((key, row)) = row {
                let commit = gap.commit;
                gap.events
                    .insert(0, (SlotEvent::State { commit, key, row }, 0));
            }
        }
        while let Some(gap) = self.gaps.pop_front_if(|gap| gap.key.is_none()) {
            self.ready.extend(gap.events);
        }
    }

    pub(super) fn take(&mut self) -> Batch {
        if self.gaps.is_empty() {
            self.bytes = 0;
        }
        mem::take(&mut self.ready)
    }
}
