//! The bounded queue between publisher and dispatcher. Each publish call sends one message. Messages are gathered
//! into batches, which directly become segments.
//!
//! ```text
//!   publish ──▶ open batch ── full ──▶ channel of batches ──▶ the thread that dispatches
//!                    └──────────── if the channel is empty ───────▲
//! ```
//!
//! A record is written once, to the memory from which watchers read it. Sending each message through the channel, for
//! the dispatcher to gather, would cost more CPU time per event.

use std::mem;
use std::ops::DerefMut;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::change::Revision;
use crate::engine::message_batch::{MessageBatch, Sealed};
use crate::engine::spares::Spares;
use crate::log::gap::Gap;
use crate::log::history::STEP_BYTES;
use crate::log::records::Records;
use crate::log::segment::Segment;
use crate::sync::wait::{WaitCell, Waiter};
use crate::sync::{AtomicBool, AtomicU64, CachePadded, Channel, SpinThenSleepMutex};

/// Only the publisher sends, and only the thread that holds the dispatch lock receives.
#[derive(Debug)]
pub(crate) struct Ingress {
    /// The batch that the publisher writes to. A full batch is moved into the channel under this lock. A thread that
    /// holds the lock and finds the channel empty knows that every earlier batch was received.
    open_batch: CachePadded<SpinThenSleepMutex<MessageBatch>>,
    /// Every batch has at least one message, so `capacity` bounds it. A bounded channel would allocate all its slots.
    channel: Channel<MessageBatch>,
    pub(crate) spares: Spares,
    /// The maximum number of waiting messages.
    capacity: usize,
    /// The maximum size of the closed batches in memory. One batch may exceed it. The open batch does not count,
    /// because it is bounded anyway.
    capacity_bytes: usize,
    /// The number of events in a batch, unless one call brings more.
    batch_events: usize,
    /// The number of messages sent, and the bytes in closed batches. Written only by the publisher.
    sent: CachePadded<AtomicU64>,
    sent_bytes: AtomicU64,
    /// The number of messages received, and the bytes in batches that were closed. Written only under
    /// the dispatch lock.
    received: AtomicU64,
    received_bytes: AtomicU64,
    /// Whether the publisher waits for capacity.
    waiting: AtomicBool,
    waiter: WaitCell,
}

/// The free capacity of the ingress.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capacity {
    pub(crate) messages: usize,
    pub(crate) bytes: usize,
}

impl Capacity {
    /// Whether no further message may be sent. Otherwise any message may, even one above the remaining bytes.
    pub(crate) fn is_empty(self) -> bool {
        self.messages == 0 || self.bytes == 0
    }
}

impl Ingress {
    pub(crate) fn new(capacity: usize, capacity_bytes: usize, batch_events: usize) -> Self {
        Self {
            open_batch: CachePadded(SpinThenSleepMutex::new(MessageBatch {
                records: Records::with_capacity(batch_events, 0),
                ..MessageBatch::default()
            })),
            channel: Channel::unbounded(),
            spares: Spares::new(batch_events),
            capacity,
            capacity_bytes,
            batch_events,
            sent: CachePadded(AtomicU64::new(0)),
            sent_bytes: AtomicU64::new(0),
            received: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            waiting: AtomicBool::new(false),
            waiter: WaitCell::default(),
        }
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    pub(crate) fn capacity_bytes(&self) -> usize {
        self.capacity_bytes
    }

    /// The number of messages that wait.
    pub(crate) fn len(&self) -> usize {
        let received = self.received.load(SeqCst);
        self.sent.load(SeqCst).saturating_sub(received) as usize
    }

    /// Whether a full batch waits.
    pub(crate) fn has_batch(&self) -> bool {
        !self.channel.is_empty()
    }

    /// The free capacity. Only the publisher reduces it.
    pub(crate) fn room(&self) -> Capacity {
        let messages = self.capacity.saturating_sub(self.len());
        // Read the bytes after the messages. The receiving thread counts the bytes first, so this load includes the
        // bytes of every message that `len` saw as received.
        let received = self.received_bytes.load(Relaxed);
        let bytes = self.sent_bytes.load(Relaxed).saturating_sub(received);
        Capacity {
            messages,
            bytes: self.capacity_bytes.saturating_sub(bytes as usize),
        }
    }

    /// Sends one message with this many events. Returns the bytes of the batches that it closed, which now count
    /// against the capacity.
    ///
    /// The publisher must have reserved capacity. `write` must not run user code: the publisher drops the store's
    /// changes later.
    #[inline(always)]
    pub(crate) fn send(
        &self,
        events: usize,
        wanted: bool,
        write: impl FnOnce(&mut MessageBatch),
    ) -> usize {
        self.sent.store(self.sent.load(Relaxed) + 1, Relaxed);
        let mut open = self.open_batch.lock();
        let mut closed = 0;
        if open.messages > 0 && open.records.len() + events > self.batch_events {
            closed = self.close(&mut open);
        }
        write(&mut open);
        open.wanted |= wanted;
        open.messages += 1;
        if open.records.len() >= self.batch_events || open.records.total_bytes() >= STEP_BYTES {
            closed += self.close(&mut open);
        }
        drop(open);
        if closed > 0 {
            self.spares.allocate_ahead();
        }
        closed
    }

    /// Sends a gap and the events of its repair as one message, in a separate batch. Returns the bytes of the batches
    /// that it closed. The publisher must have reserved capacity.
    pub(crate) fn send_repaired(&self, gap: Gap, events: &mut Records) -> usize {
        self.sent.store(self.sent.load(Relaxed) + 1, Relaxed);
        let (mut open, mut closed) = self.push_gap(gap);
        if open.gap.as_deref().is_some_and(Gap::has_repair) {
            open.records.append(events);
            open.wanted = true;
        }
        open.messages = 1;
        closed += self.close(&mut open);
        drop(open);
        self.spares.allocate_ahead();
        closed
    }

    /// Records a gap without a repair, which needs no capacity. It stays in the open batch until it is received, so
    /// that no later revision can be reported as reached first.
    pub(crate) fn record_gap(&self, gap: Gap) {
        drop(self.push_gap(gap));
    }

    /// Records that the transactions up to `last` were empty, which needs no capacity either.
    pub(crate) fn record_empty(&self, last: Revision) {
        let mut open = self.open_batch.lock();
        open.last = last;
        open.has_dropped_empty = true;
    }

    /// Orders a gap after everything sent so far. Returns the open batch, and the bytes of the batch that it closed.
    fn push_gap(&self, gap: Gap) -> (impl DerefMut<Target = MessageBatch>, usize) {
        let gap = Box::new(gap);
        let mut open = self.open_batch.lock();
        let mut closed = 0;
        if open.messages > 0 {
            closed = self.close(&mut open);
        }
        open.last = gap.last();
        match &mut open.gap {
            // The preceding revisions are missing too, so no watcher has the state to which a repair would apply.
            Some(before) => before.extend_to(gap.last()),
            none => *none = Some(gap),
        }
        (open, closed)
    }

    /// Moves the open batch into the channel. Returns its bytes.
    #[cold]
    fn close(&self, open: &mut MessageBatch) -> usize {
        let mut full = self.take(open);
        full.closed = true;
        let bytes = full.bytes();
        let sent = self.sent_bytes.load(Relaxed) + bytes as u64;
        self.sent_bytes.store(sent, Relaxed);
        if self.channel.try_send(full).is_err() {
            unreachable!("the channel is unbounded");
        }
        bytes
    }

    /// Moves the contents out of the open batch.
    fn take(&self, open: &mut MessageBatch) -> MessageBatch {
        MessageBatch {
            gap: open.gap.take(),
            records: self.spares.take(&mut open.records),
            wanted: mem::take(&mut open.wanted),
            messages: mem::take(&mut open.messages),
            has_dropped_empty: mem::take(&mut open.has_dropped_empty),
            last: open.last,
            ..MessageBatch::default()
        }
    }

    /// The open batch as a segment, if it is next and has only a few events. The dispatch lock must be held.
    ///
    /// This is a shortcut of [`receive`](Self::receive) for single events: it moves no batch, and mostly allocates
    /// nothing. It swaps the open batch's records with the empty `buffer`, so the publisher does not wait while they
    /// are copied.
    #[inline]
    pub(crate) fn receive_few(&self, buffer: &mut Records, epoch: u64) -> Option<Sealed> {
        // A closed batch waits, so taking the lock would stall the publisher for nothing. Its bytes are the cheapest sign.
        if self.sent_bytes.load(Relaxed) != self.received_bytes.load(Relaxed) {
            return None;
        }
        let mut open = self.open_batch.lock();
        let are_few = !open.records.is_empty() && open.records.are_few(self.batch_events);
        // The publisher may have closed a batch in between.
        if !are_few || open.gap.is_some() || self.has_batch() {
            return None;
        }
        mem::swap(&mut open.records, buffer);
        let last = open.last;
        open.has_dropped_empty = false;
        let wanted = mem::take(&mut open.wanted);
        let messages = mem::take(&mut open.messages);
        drop(open);
        self.count_received(messages);
        let records = self.spares.share_few(buffer, epoch);
        Some(Sealed {
            segment: Some(Segment::of_shared(records)),
            last,
            wanted,
        })
    }

    fn count_received(&self, messages: u64) {
        let received = self.received.load(Relaxed) + messages;
        self.received.store(received, SeqCst);
    }

    /// The next batch. The dispatch lock must be held.
    pub(crate) fn receive(&self) -> Option<MessageBatch> {
        let next = self.receive_closed().or_else(|| {
            let mut open = self.open_batch.lock();
            // The publisher may have closed a batch in between.
            let closed = self.receive_closed();
            let next = closed.or_else(|| (!open.is_empty()).then(|| self.take(&mut open)));
            drop(open);
            self.spares.allocate_ahead();
            next
        })?;
        self.count_received(next.messages);
        Some(next)
    }

    fn receive_closed(&self) -> Option<MessageBatch> {
        // Cheaper than a `try_recv` that finds nothing.
        let next = self.has_batch().then(|| self.channel.try_recv())??;
        let bytes = next.bytes() as u64;
        let received = self.received_bytes.load(Relaxed) + bytes;
        self.received_bytes.store(received, Relaxed);
        Some(next)
    }

    /// Takes the publisher's waiter once half of the capacity is free. The ingress usually drains from there on, and
    /// waking the publisher for each free slot would wake it constantly.
    pub(crate) fn take_waiter_if_half_free(&self) -> Option<Waiter> {
        if !self.waiting.load(SeqCst) {
            return None;
        }
        let room = self.room();
        let half_free = room.messages >= self.capacity.div_ceil(2)
            && room.bytes >= self.capacity_bytes.div_ceil(2);
        if half_free && self.waiting.swap(false, SeqCst) {
            self.waiter.take()
        } else {
            None
        }
    }

    /// Takes the publisher's waiter, even if the ingress is full.
    pub(crate) fn take_waiter(&self) -> Option<Waiter> {
        self.waiter.take()
    }

    /// Registers the publisher's waiter. Check for capacity again afterwards.
    pub(crate) fn wait_for_room(&self, waiter: Waiter) {
        self.waiter.register(waiter);
        self.waiting.store(true, SeqCst);
    }

    pub(crate) fn stop_waiting(&self) {
        self.waiting.store(false, SeqCst);
        drop(self.waiter.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;
    use crate::log::gap::Repair;

    fn send(ingress: &Ingress, revisions: std::ops::RangeInclusive<Revision>) {
        let events = revisions.clone().count();
        let last = *revisions.end();
        let mut records = revisions
            .map(|revision| (revision, Change::put("k", "v")))
            .collect();
        ingress.send(events, true, |batch| batch.append(&mut records, last));
    }

    fn gap(first: Revision, last: Revision) -> Gap {
        Gap::new(first..=last, crate::LagReason::Dropped, Repair::None)
    }

    /// The next batch: the revisions of its gap and of its records, and the number of its messages.
    fn receive(ingress: &Ingress) -> (Option<[Revision; 2]>, Vec<Revision>, u64) {
        let batch = ingress.receive().unwrap();
        let revisions = batch.records.iter().map(|record| record.revision);
        let gap = batch.gap.map(|gap| [gap.first(), gap.last()]);
        (gap, revisions.collect(), batch.messages)
    }

    #[test]
    fn messages_are_received_in_batches_and_an_oversized_one_alone() {
        let ingress = Ingress::new(8, usize::MAX, 4);
        send(&ingress, 1..=3);
        send(&ingress, 4..=5);
        send(&ingress, 6..=6);
        send(&ingress, 7..=16);
        assert_eq!((ingress.len(), ingress.room().messages), (4, 4));
        assert_eq!(receive(&ingress), (None, vec![1, 2, 3], 1));
        assert_eq!(receive(&ingress), (None, vec![4, 5, 6], 2));
        assert_eq!(receive(&ingress), (None, (7..=16).collect(), 1));
        assert!(ingress.receive().is_none());
        assert_eq!((ingress.len(), ingress.room().messages), (0, 8));
    }

    #[test]
    fn ordered_message_that_outgrows_the_first_batch_stays_behind_it() {
        let ingress = Ingress::new(8, usize::MAX, 256);
        send(&ingress, 1..=1);
        send(&ingress, 2..=100);
        assert_eq!(receive(&ingress), (None, (1..=100).collect(), 2));
    }

    #[test]
    fn ordered_shortcut_overtakes_no_batch_or_gap() {
        let ingress = Ingress::new(8, usize::MAX, 4);
        send(&ingress, 1..=4);
        send(&ingress, 5..=5);
        assert!(ingress.receive_few(&mut Records::default(), 0).is_none());
        assert_eq!(receive(&ingress).1, [1, 2, 3, 4]);
        assert_eq!(
            ingress
                .receive_few(&mut Records::default(), 0)
                .unwrap()
                .last,
            5
        );
        assert_eq!(ingress.len(), 0);
        ingress.record_gap(gap(6, 6));
        send(&ingress, 7..=7);
        assert!(ingress.receive_few(&mut Records::default(), 0).is_none());
    }

    #[test]
    fn reliable_gap_is_received_after_earlier_and_before_later_messages() {
        let ingress = Ingress::new(2, usize::MAX, 4);
        send(&ingress, 1..=1);
        ingress.record_gap(gap(2, 2));
        ingress.record_gap(gap(3, 5));
        send(&ingress, 6..=6);
        assert_eq!(receive(&ingress), (None, vec![1], 1));
        let merged = [2, 5];
        assert_eq!(receive(&ingress), (Some(merged), vec![6], 1));
        ingress.record_gap(gap(7, 7));
        let merged = [7, 7];
        assert_eq!(receive(&ingress), (Some(merged), vec![], 0));
        assert!(ingress.receive().is_none());
    }

    #[test]
    fn dropped_empty_transactions_are_received_without_capacity() {
        let ingress = Ingress::new(1, usize::MAX, 4);
        ingress.record_empty(3);
        ingress.record_empty(5);
        assert_eq!(ingress.room().messages, 1);
        assert_eq!(ingress.receive().unwrap().last, 5);
        assert!(ingress.receive().is_none());
    }

    #[test]
    fn message_without_changes_counts_as_a_message() {
        let ingress = Ingress::new(1, usize::MAX, 4);
        ingress.send(0, false, |batch| batch.append(&mut Records::default(), 9));
        assert_eq!(ingress.room().messages, 0);
        assert_eq!(ingress.receive().unwrap().last, 9);
        assert_eq!(ingress.room().messages, 1);
    }

    #[test]
    fn isolated_ingress_counts_bytes_and_lets_one_message_exceed_them() {
        let ingress = Ingress::new(8, 2000, 2);
        let change = Change::put("k", vec![0; 700]);
        let publish = |revision| ingress.send(1, true, |batch| batch.push(revision, &change));
        let bytes = 2 * (32 + 1 + 700);
        assert_eq!((publish(1), publish(2)), (0, bytes), "a batch is closed");
        assert_eq!((publish(3), ingress.room().bytes), (0, 2000 - bytes));
        assert!(!ingress.room().is_empty());
        assert_eq!(publish(4), bytes);
        assert!(
            ingress.room().is_empty(),
            "the second batch exceeds the bytes"
        );
        publish(5);
        for (messages, room) in [(5, 2000 - bytes), (7, 2000), (8, 2000)] {
            drop(ingress.receive());
            let left = ingress.room();
            assert_eq!((left.messages, left.bytes), (messages, room));
        }
    }
}
