//! The memory for future batches: that of retired segments, and some that is allocated ahead.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::log::history::STEP_BYTES;
use crate::log::records::{Record, Records};
use crate::log::segment::Segment;
use crate::sync::{AtomicUsize, Channel, SpinThenSleepMutex};

/// The number of spare batches kept: enough for a full ingress of single changes and for the
/// batches being dispatched. With fewer, the allocator is asked more often, and merges what was
/// freed each time.
const MAX_SPARE: usize = 32;
/// The bytes allocated at most before they are needed: 37 batches of keys of 16 bytes and values of
/// 64. The memory is not written before it is used.
const MAX_AHEAD_BYTES: usize = 1024 * 1024;

#[derive(Debug)]
pub(crate) struct Spares {
    /// The number of events in a full batch.
    batch_events: usize,
    full: Channel<Records>,
    /// The last small segment that was retired, empty and unshared. At a steady rate, the next one fits it.
    small: SpinThenSleepMutex<Option<Arc<Records>>>,
    /// The number of batches for which memory was ever allocated.
    allocated: AtomicUsize,
    /// Set if no batch was spare when one was needed: 1 + the bytes of that batch. Memory for more
    /// is then allocated once the lock of the open batch is released.
    shortage: AtomicUsize,
}

impl Spares {
    pub(crate) fn new(batch_events: usize) -> Self {
        Self {
            batch_events,
            full: Channel::bounded(MAX_SPARE),
            small: SpinThenSleepMutex::new(None),
            allocated: AtomicUsize::new(0),
            shortage: AtomicUsize::new(0),
        }
    }

    /// Moves the records out of the open batch, and leaves it with memory for a full one.
    pub(crate) fn take(&self, open: &mut Records) -> Records {
        if !open.are_few(self.batch_events) {
            return open.take(self.full(open.copied_bytes()));
        }
        let spare = self.small(open).and_then(Arc::into_inner);
        let mut records = spare.unwrap_or_default();
        open.copy_out(&mut records);
        records
    }

    /// Moves a few records into the memory of a segment, and leaves `open` its own.
    #[inline]
    pub(crate) fn share_few(&self, open: &mut Records, epoch: u64) -> Arc<Records> {
        let allocate = || Arc::new(Records::with_capacity(open.len(), open.copied_bytes()));
        let mut shared = self.small(open).unwrap_or_else(allocate);
        let records = Arc::get_mut(&mut shared).expect("a spare is unshared");
        open.copy_out(records);
        records.find_spans();
        records.set_epoch(epoch);
        shared
    }

    #[inline]
    fn small(&self, open: &Records) -> Option<Arc<Records>> {
        self.small.lock().take_if(|spare| spare.is_snug_for(open))
    }

    /// Memory for a full batch of about this many bytes.
    fn full(&self, bytes: usize) -> Records {
        self.full.try_recv().unwrap_or_else(|| {
            self.shortage.store(bytes + 1, Relaxed);
            // A message much larger than a batch says nothing about the next one.
            Records::with_capacity(self.batch_events, bytes.min(STEP_BYTES))
        })
    }

    /// After a shortage, allocates memory for as many batches as there ever were, within
    /// [`MAX_SPARE`] and [`MAX_AHEAD_BYTES`]: allocated one at a time, memory would be missing
    /// whenever more batches are under way than ever before.
    #[cold]
    pub(crate) fn allocate_ahead(&self) {
        if self.shortage.load(Relaxed) == 0 {
            return;
        }
        let Some(bytes) = self.shortage.swap(0, Relaxed).checked_sub(1) else {
            return;
        };
        let allocated = self.allocated.load(Relaxed);
        let each = bytes + self.batch_events * size_of::<Record>();
        let ahead = allocated.min(MAX_SPARE - 1).min(MAX_AHEAD_BYTES / each);
        for _ in 0..ahead {
            let records = Records::with_capacity(self.batch_events, bytes);
            drop(self.full.try_send(records));
        }
        self.allocated.fetch_add(1 + ahead, Relaxed);
    }

    /// Keeps the memory of a segment, unless it is still shared or there is enough. Drops the store's `Bytes`, so no
    /// guard may be held.
    #[inline]
    pub(crate) fn retire(&self, segment: Segment) {
        let mut shared = segment.records;
        let Some(records) = Arc::get_mut(&mut shared) else {
            return;
        };
        records.clear();
        if records.capacity() == self.batch_events {
            drop(self.full.try_send(std::mem::take(records)));
        } else if records.capacity() < self.batch_events {
            let older = self.small.lock().replace(shared);
            drop(older);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;

    fn records(events: u64, value_bytes: usize) -> Records {
        let mut records =
            Records::with_capacity(events as usize, events as usize * (1 + value_bytes));
        for revision in 1..=events {
            records.push(revision, &Change::put("k", vec![0; value_bytes]));
        }
        records
    }

    /// Takes a full batch, and returns the number of spare ones afterwards.
    fn left_after(spares: &Spares, mut batch: Records) -> usize {
        drop(spares.take(&mut batch));
        spares.allocate_ahead();
        let all: Vec<_> = std::iter::from_fn(|| spares.full.try_recv()).collect();
        let count = all.len();
        for spare in all {
            spares.full.try_send(spare).unwrap();
        }
        count
    }

    #[test]
    fn allocates_ahead_within_bounds() {
        let spares = Spares::new(4);
        let first = [(); 8].map(|()| left_after(&spares, records(4, 1)));
        assert_eq!(first, [0, 1, 0, 3, 2, 1, 0, 7]);
        let most = (0..1000).map(|_| left_after(&spares, records(4, 1))).max();
        assert_eq!(most, Some(MAX_SPARE - 1));
        // Large batches are not allocated ahead.
        let spares = Spares::new(4);
        assert!((0..100).all(|_| left_after(&spares, records(4000, 500)) == 0));
    }

    #[test]
    fn reuses_a_small_segment_only_if_it_fits() {
        let spares = Spares::new(256);
        let memory_of = |events| spares.share_few(&mut records(events, 1), 0).capacity();
        spares.retire(Segment::new(0, records(20, 1)));
        assert_eq!([2, 21, 16, 16].map(memory_of), [2, 21, 20, 16]);
    }

    #[test]
    fn leaves_a_shared_segment_alone() {
        let spares = Spares::new(256);
        let segment = Segment::new(0, records(20, 1));
        spares.retire(segment.clone());
        assert_eq!(spares.share_few(&mut records(16, 1), 0).capacity(), 16);
        assert_eq!(segment.last(), 20);
    }
}
