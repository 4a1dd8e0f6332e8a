//! Which events of a batch become one response.

use kvwatch::{Batch, Revision};

use super::large_events;

/// Bytes of events from which on a response takes no further revision. This much waits in memory for
/// each stream whose client does not read.
const ENOUGH: usize = 32 * 1024;

/// The most bytes of small events that a stream copies.
const MAX_COPIED: usize = 4 * ENOUGH;

/// The most bytes that the wire adds to the keys and values of an event.
const EVENT_FRAME: usize = 128;

/// The first events of a batch, which become one response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    /// The first revision that does not belong to it. `None` if the batch is one response.
    pub(crate) end: Option<Revision>,
    /// How many events it has.
    pub(crate) events: usize,
    /// The usual size of the blocks in which streams share it. `None` if each stream can afford a copy.
    pub(crate) block_bytes: Option<usize>,
}

impl Part {
    /// Ends the response where there are enough events, or `max_bytes` does not hold another
    /// revision. A response has at least one.
    pub(crate) fn of(batch: &Batch<'_>, max_bytes: usize) -> Self {
        let mut revision = batch.first_revision();
        let mut part = Self {
            end: None,
            events: 0,
            block_bytes: None,
        };
        // The part and its bytes, without the current revision.
        let mut earlier = (part, 0);
        let mut bytes = 0;
        for event in batch {
            if event.revision() != revision {
                if bytes >= ENOUGH {
                    part.end = Some(event.revision());
                    return part;
                }
                revision = event.revision();
                earlier = (part, bytes);
            }
            let size = large_events::size(&event);
            bytes += size + EVENT_FRAME;
            part.events += 1;
            if large_events::is_large(size) || bytes > MAX_COPIED {
                part.block_bytes = Some(large_events::block_bytes(max_bytes));
            }
            if bytes > max_bytes && earlier.1 > 0 {
                earlier.0.end = Some(revision);
                return earlier.0;
            }
        }
        part
    }
}

#[cfg(test)]
mod tests {
    use kvwatch::{Builder, Change, Selector, WatchOptions};

    use super::*;

    /// The revision at which the next response begins, for events of these revisions and bytes.
    fn end(max_bytes: usize, events: &[(Revision, usize)]) -> Option<Revision> {
        let (mut publisher, hub) = Builder::new().spawn().unwrap();
        let revisions = events.chunk_by(|one, two| one.0 == two.0);
        let changes = revisions.map(|events| {
            let put = |(nth, event): (usize, &(Revision, usize))| {
                Change::put(format!("{nth}"), vec![0; event.1])
            };
            let changes: Vec<_> = events.iter().enumerate().map(put).collect();
            (events[0].0, changes)
        });
        publisher
            .publish_transactions(changes.collect::<Vec<_>>())
            .unwrap();
        let options = WatchOptions::new().start_revision(1);
        let mut watcher = hub.watch_with(Selector::all(), options).unwrap();
        let batch = watcher.recv_batch().unwrap();
        assert_eq!(batch.len(), events.len());
        let part = Part::of(&batch, max_bytes);
        let before = |event: &&(Revision, usize)| part.end.is_none_or(|end| event.0 < end);
        assert_eq!(part.events, events.iter().filter(before).count());
        part.end
    }

    #[test]
    fn a_response_ends_between_revisions() {
        const MAX: usize = 60_000;
        assert_eq!(end(MAX, &[(1, 10), (2, 10), (3, 10)]), None);
        assert_eq!(end(MAX, &[(1, ENOUGH), (2, 1), (3, 1)]), Some(2));
        assert_eq!(end(MAX, &[(1, 10), (2, ENOUGH), (2, 1), (3, 1)]), Some(3));
        // The small event alone would fit, but not its revision.
        assert_eq!(end(MAX, &[(1, 20_000), (2, 1), (2, 50_000)]), Some(2));
        // A revision that is too large is alone.
        assert_eq!(end(MAX, &[(1, 50_000), (1, 50_000), (2, 1)]), Some(2));
        assert_eq!(end(MAX, &[(1, 50_000), (1, 50_000)]), None);
    }
}
