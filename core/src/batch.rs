//! Batches of borrowed events.

use std::ops::Range;
use std::{fmt, iter, mem};

use crate::bookmark::Bookmark;
use crate::change::Revision;
use crate::event::EventRef;
use crate::log::runs::{Runs, RunsIter};
use crate::log::segment::{Run, RunIter};

/// All available events of a watcher, returned by [`Watcher::recv_batch`](crate::Watcher::recv_batch).
/// A batch holds whole transactions in order, and is never empty. However, if you have already received part of a
/// transaction event by event, the batch starts with the rest of that transaction.
///
/// The events borrow from the batch. [`EventRef::to_event`] and [`EventRef::to_change`] return owned
/// ones.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change, Selector};
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch(Selector::all())?;
/// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "2")])?;
/// let batch = watcher.recv_batch()?;
/// assert_eq!((batch.len(), batch.first_revision(), batch.last_revision()), (2, 1, 1));
/// let kept: Vec<_> = batch.iter().map(|event| event.to_change()).collect();
/// # assert_eq!(kept.len(), 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Batch<'a> {
    runs: Runs,
    /// The number of events of the first run that were delivered before.
    skip: usize,
    with_prev: bool,
    /// The watcher's ready runs, to which `put_back_from` returns events.
    home: &'a mut Runs,
    /// The watcher's count of the delivered events in its first run.
    delivered: &'a mut u32,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(home: &'a mut Runs, delivered: &'a mut u32, with_prev: bool) -> Self {
        Self {
            runs: mem::take(home),
            skip: mem::take(delivered) as usize,
            with_prev,
            home,
            delivered,
        }
    }

    /// The number of events.
    #[must_use]
    pub fn len(&self) -> usize {
        self.runs.events() - self.skip
    }

    /// Always returns `false`, because a batch is never empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The revision of the first event.
    #[must_use]
    pub fn first_revision(&self) -> Revision {
        let first = self.runs.front().expect("a batch is never empty");
        first.revision(self.skip)
    }

    /// The revision of the last event.
    #[must_use]
    pub fn last_revision(&self) -> Revision {
        let last = self.runs.back().expect("a batch is never empty");
        last.last()
    }

    /// Iterates over the events in order.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish_transaction([Change::put("a", "1"), Change::put("a", "2")])?;
    /// let batch = watcher.recv_batch()?;
    /// let values: Vec<_> = batch.iter().filter_map(|event| event.value()).collect();
    /// assert_eq!(values, ["1", "2"]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn iter(&self) -> BatchIter<'_> {
        let mut runs = self.runs.iter();
        let current = runs.next().map(|run| run.iter(self.skip));
        BatchIter {
            current,
            runs,
            with_prev: self.with_prev,
        }
    }

    /// Iterates over the transactions. Use this if the consumer stores its position and must not stop
    /// in the middle of a transaction:
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Selector};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch(Selector::all())?;
    /// publisher.publish_transactions([
    ///     (1, vec![Change::put("a", "1"), Change::put("b", "1")]),
    ///     (2, vec![Change::delete("a")]),
    /// ])?;
    /// for transaction in watcher.recv_batch()?.transactions() {
    ///     println!("id: {}", transaction.bookmark());
    ///     transaction.iter().for_each(|event| println!("data: {event:?}"));
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn transactions(&self) -> impl Iterator<Item = Transaction<'_>> {
        let with_prev = self.with_prev;
        let mut runs = self.runs.iter();
        let mut run = runs.next().expect("a batch is never empty");
        let mut start = self.skip;
        iter::from_fn(move || {
            if start == run.len() {
                run = runs.next()?;
                start = 0;
            }
            // A transaction is never split between runs.
            let end = run.revision_end(start);
            let events = mem::replace(&mut start, end)..end;
            Some(Transaction {
                run,
                events,
                with_prev,
            })
        })
    }
}

impl Batch<'_> {
    /// Returns the events from this revision onward to the watcher, so that the next receive delivers
    /// them again. Use this to take a bounded number of bytes at a time.
    ///
    /// ```
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::{Builder, Change, Selector};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch(Selector::all())?;
    /// publisher.publish_transactions((1..=3).map(|revision| (revision, [Change::put("a", "1")])))?;
    /// watcher.recv_batch()?.put_back_from(2);
    /// assert_eq!(watcher.progress(), 1);
    /// assert_eq!(watcher.recv_batch()?.first_revision(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn put_back_from(mut self, revision: Revision) {
        let mut skip = self.skip;
        while let Some(run) = self.runs.front() {
            skip = skip.max(run.count_before(revision));
            if skip < run.len() {
                *self.delivered = skip as u32;
                *self.home = mem::take(&mut self.runs);
                return;
            }
            skip = 0;
            self.runs.pop_front();
        }
    }
}

/// The matching events of one transaction, borrowed from a batch. Returned by [`Batch::transactions`].
///
/// ```
/// # use kvwatch_core::{Builder, Change, Selector};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let mut watcher = hub.watch(Selector::all())?;
/// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "2")])?;
/// let batch = watcher.recv_batch()?;
/// let transaction = batch.transactions().next().unwrap();
/// assert_eq!((transaction.revision(), transaction.iter().count()), (1, 2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Transaction<'a> {
    run: &'a Run,
    events: Range<usize>,
    with_prev: bool,
}

impl<'a> Transaction<'a> {
    /// The revision that these events share.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.run.revision(self.events.start)
    }

    /// The position right after this transaction, to resume from later.
    #[must_use]
    pub fn bookmark(&self) -> Bookmark {
        let first = self.iter().next().expect("a transaction is never empty");
        first.transaction_bookmark()
    }

    /// Iterates over the events in order. There is at least one.
    pub fn iter(&self) -> impl Iterator<Item = EventRef<'a>> + use<'a> {
        let with_prev = self.with_prev;
        let records = self.run.iter(self.events.start).take(self.events.len());
        records.map(move |(records, record)| EventRef::new(records, record, with_prev))
    }
}

impl fmt::Debug for Transaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<'a> IntoIterator for &'a Batch<'_> {
    type Item = EventRef<'a>;
    type IntoIter = BatchIter<'a>;

    fn into_iter(self) -> BatchIter<'a> {
        self.iter()
    }
}

impl fmt::Debug for Batch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}

/// An iterator over the events of a [`Batch`].
///
/// ```
/// # use kvwatch_core::{Builder, Change, Selector};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let mut watcher = hub.watch(Selector::all())?;
/// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "2")])?;
/// for event in &watcher.recv_batch()? {
///     println!("{:?} = {:?}", event.key(), event.value());
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct BatchIter<'a> {
    current: Option<RunIter<'a>>,
    runs: RunsIter<'a>,
    with_prev: bool,
}

impl<'a> Iterator for BatchIter<'a> {
    type Item = EventRef<'a>;

    fn next(&mut self) -> Option<EventRef<'a>> {
        loop {
            if let Some((records, record)) = self.current.as_mut()?.next() {
                return Some(EventRef::new(records, record, self.with_prev));
            }
            self.current = self.runs.next().map(|run| run.iter(0));
        }
    }

    fn fold<B, F>(self, init: B, mut f: F) -> B
    where
        F: FnMut(B, EventRef<'a>) -> B,
    {
        // One tight loop for each run costs a third of calling `next` for each event.
        let with_prev = self.with_prev;
        let later = self.runs.map(|run| run.iter(0));
        self.current
            .into_iter()
            .chain(later)
            .fold(init, |all, run| {
                run.fold(all, |all, (records, record)| {
                    f(all, EventRef::new(records, record, with_prev))
                })
            })
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::{Builder, Change, Revision, Selector, Watcher};

    /// A watcher of events with these revisions.
    fn watcher_of(revisions: &[Revision]) -> Watcher {
        let (mut publisher, hub) = Builder::new().sparse_revisions(true).spawn().unwrap();
        let watcher = hub.watch(Selector::all()).unwrap();
        for transaction in revisions.chunk_by(|one, next| one == next) {
            let changes = transaction.iter().map(|_| Change::put("k", "v"));
            publisher
                .publish_transactions([(transaction[0], changes)])
                .unwrap();
            // Each revision is a run of its own.
            publisher.flush(Duration::from_secs(60)).unwrap();
        }
        watcher
    }

    fn rest(watcher: &mut Watcher) -> Vec<Revision> {
        let mut revisions = Vec::new();
        while let Ok(batch) = watcher.try_recv_batch() {
            revisions.extend(batch.iter().map(|event| event.revision()));
        }
        revisions
    }

    /// This is about lifetimes: `match` must not borrow the watcher for the other arms.
    #[test]
    fn the_watcher_can_be_used_where_no_batch_is_received() {
        let (mut publisher, hub) = Builder::new().spawn().unwrap();
        let mut watcher = hub.watch(Selector::all()).unwrap();
        publisher.publish(Change::put("a", "1")).unwrap();
        for (events, progress) in [(1, 1), (0, 1)] {
            let received = match watcher.try_recv_batch() {
                Ok(batch) => (batch.len(), batch.last_revision()),
                Err(_) => (watcher.len(), watcher.progress()),
            };
            assert_eq!(received, (events, progress));
        }
    }

    #[test]
    fn transactions_are_complete_also_where_a_part_was_received_before() {
        let revisions = [1, 1, 1, 2, 4, 4, 300];
        for received in 0..revisions.len() {
            let mut watcher = watcher_of(&revisions);
            for _ in 0..received {
                watcher.recv().unwrap();
            }
            let mut left = revisions[received..].to_vec();
            while let Ok(batch) = watcher.try_recv_batch() {
                for transaction in batch.transactions() {
                    let revision = transaction.revision();
                    assert_eq!(transaction.bookmark().revision, revision);
                    let events = transaction.iter().map(|event| event.revision());
                    let events: Vec<_> = events.collect();
                    assert_eq!(events, left.drain(..events.len()).as_slice());
                    assert!(events.iter().all(|own| *own == revision));
                    assert_ne!(left.first(), Some(&revision));
                }
            }
            assert!(left.is_empty());
        }
    }

    #[test]
    fn events_put_back_are_received_again_in_order() {
        let revisions = [1, 1, 2, 4, 4, 4, 7];
        for taken in 0..3 {
            for from in 0..9 {
                let mut watcher = watcher_of(&revisions);
                for _ in 0..taken {
                    watcher.try_recv().unwrap();
                }
                let batch = watcher.try_recv_batch().unwrap();
                assert_eq!(batch.len(), revisions.len() - taken);
                batch.put_back_from(from);
                let expected: Vec<Revision> = revisions[taken..]
                    .iter()
                    .copied()
                    .filter(|revision| *revision >= from)
                    .collect();
                assert_eq!(watcher.len(), expected.len(), "{taken} taken, from {from}");
                assert_eq!(rest(&mut watcher), expected);
            }
        }
    }
}
