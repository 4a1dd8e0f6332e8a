//! Removing records that are not shared yet.

use super::{ABSENT, MAX_COPIED, Records, SHARED, UNAVAILABLE};
use crate::change::Revision;

impl Records {
    /// Removes the records of a revision with their bytes, and keeps the memory. The records must be in order.
    pub(crate) fn remove(&mut self, revision: Revision) {
        let start = self
            .list
            .partition_point(|record| record.revision < revision);
        let end = self
            .list
            .partition_point(|record| record.revision <= revision);
        let (bytes_start, shared_start) = self.offsets(start);
        let (bytes_end, shared_end) = self.offsets(end);
        self.bytes.drain(bytes_start..bytes_end);
        for bytes in self.shared.0.drain(shared_start..shared_end) {
            self.shared_bytes -= bytes.len();
        }
        for record in &mut self.list[end..] {
            for slice in [&mut record.key, &mut record.value, &mut record.prev] {
                match slice.length {
                    SHARED => slice.start -= (shared_end - shared_start) as u32,
                    ABSENT | UNAVAILABLE => {}
                    _ => slice.start -= (bytes_end - bytes_start) as u32,
                }
            }
        }
        self.list.drain(start..end);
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
