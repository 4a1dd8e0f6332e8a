//! Removing records that are not shared yet.

use std::ops::Range;

use super::{ABSENT, MAX_COPIED, Records, SHARED, UNAVAILABLE};

impl Records {
    /// Removes some records with their bytes, and keeps the memory. Takes time for the records from the first of them on.
    pub(crate) fn remove(&mut self, range: Range<usize>) {
        let (bytes_start, shared_start) = self.offsets(range.start);
        let (bytes_end, shared_end) = self.offsets(range.end);
        self.bytes.drain(bytes_start..bytes_end);
        for bytes in self.shared.0.drain(shared_start..shared_end) {
            self.shared_bytes -= bytes.len();
        }
        for record in &mut self.list[range.end..] {
            for slice in [&mut record.key, &mut record.value, &mut record.prev] {
                match slice.length {
                    SHARED => slice.start -= (shared_end - shared_start) as u32,
                    ABSENT | UNAVAILABLE => {}
                    _ => slice.start -= (bytes_end - bytes_start) as u32,
                }
            }
        }
        self.list.drain(range);
    }

    /// Where the records from `nth` on begin in `bytes` and in `shared`. Both follow the order of the records.
    fn offsets(&self, nth: usize) -> (usize, usize) {
        let slices = || {
            let records = self.list[nth..].iter();
            records.flat_map(|record| [record.key, record.value, record.prev])
        };
        let copied = slices().find(|slice| slice.length as usize <= MAX_COPIED);
        let shared = slices().find(|slice| slice.length == SHARED);
        (
            copied.map_or(self.bytes.len(), |slice| slice.start as usize),
            shared.map_or(self.shared.0.len(), |slice| slice.start as usize),
        )
    }
}
