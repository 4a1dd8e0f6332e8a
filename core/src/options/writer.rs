//! The revisions that a writer has published.

use std::collections::VecDeque;
use std::mem;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::change::Revision;

/// The most ranges of revisions that a writer remembers, some 1.5 MiB.
const MAX_RANGES: usize = 65_536;

/// Identifies a client that both writes and watches, so that it can skip its own writes.
///
/// Create one per client, publish the client's writes through [`Publisher::by`](crate::Publisher::by),
/// and pass it to [`WatchOptions::not_by`](crate::WatchOptions::not_by). Clones are cheap and refer to
/// the same writer. A writer tracks one engine at a time, and forgets its earlier writes when it
/// publishes to another.
///
/// A writer remembers its revisions as ranges of consecutive numbers, and keeps the newest 65,536 ranges. A watcher
/// that is further behind than that no longer skips the writer's older changes, and receives them.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change, WatchOptions, Writer};
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let me = Writer::new();
/// let mut others = hub.watch_with("a", WatchOptions::new().not_by(&me))?;
/// publisher.by(&me).publish(Change::put("a", "mine"))?;
/// publisher.publish(Change::put("a", "theirs"))?;
/// assert_eq!(others.recv()?.value().unwrap(), "theirs");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Writer {
    published: Arc<Mutex<Published>>,
}

#[derive(Debug, Default)]
struct Published {
    epoch: u64,
    /// Revisions of that epoch, in order.
    ranges: VecDeque<RangeInclusive<Revision>>,
}

impl Writer {
    /// Creates a writer.
    pub fn new() -> Self {
        Self::default()
    }

    fn published(&self) -> MutexGuard<'_, Published> {
        self.published
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a revision as this writer's.
    pub(crate) fn add(&self, epoch: u64, revision: Revision) {
        let published = &mut *self.published();
        let ranges = &mut published.ranges;
        let went_back = ranges.back().is_some_and(|last| *last.end() > revision);
        if mem::replace(&mut published.epoch, epoch) != epoch || went_back {
            ranges.clear();
        }
        match ranges.back_mut() {
            Some(last) if *last.end() + 1 >= revision => *last = *last.start()..=revision,
            _ => ranges.push_back(revision..=revision),
        }
        if ranges.len() > MAX_RANGES {
            ranges.pop_front();
        }
    }

    /// The revisions of other writers from `first` to `last`, in order.
    pub(crate) fn others(
        &self,
        epoch: u64,
        first: Revision,
        last: Revision,
    ) -> Vec<RangeInclusive<Revision>> {
        let published = self.published();
        if published.epoch != epoch {
            return vec![first..=last];
        }
        let (mut others, mut next) = (Vec::new(), first);
        let start = published.ranges.partition_point(|own| *own.end() < first);
        let own = published.ranges.range(start..);
        for own in own.take_while(|own| *own.start() <= last) {
            others.push(next..=own.start() - 1);
            next = own.end() + 1;
        }
        others.push(next..=last);
        others.retain(|range| !range.is_empty());
        others
    }
}
