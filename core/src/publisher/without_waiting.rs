//! Publishing that fails, or drops the changes, instead of waiting for capacity.

use std::time::Duration;

use super::Publisher;
use super::permit::WaitPolicy;
use crate::change::{Change, Revision};
use crate::error::{Entries, PublishError, PublishErrorKind};
use crate::lagged::LagReason;

/// The outcome of a lossy publish.
///
/// ```
/// # use kvwatch_core::{Builder, Change, Lossy};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let outcome = publisher.publish_lossy(Change::put("a", "1"))?;
/// assert_eq!((outcome, outcome.revision()), (Lossy::Queued(1), 1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lossy {
    /// The changes were published under this revision.
    Queued(Revision),
    /// The publisher's queue was full, so the changes were dropped. Every watcher gets a lag at this revision, unless
    /// it can read the changes from the [`Replay`](crate::Replay) source.
    Dropped(Revision),
}

impl Lossy {
    /// The revision that the changes have, or would have had.
    #[must_use]
    pub fn revision(self) -> Revision {
        match self {
            Self::Queued(revision) | Self::Dropped(revision) => revision,
        }
    }
}

/// # Failing or dropping changes instead of waiting
impl Publisher {
    /// Like [`publish`](Self::publish) but never waits for capacity. For a transaction, call
    /// [`try_reserve`](Self::try_reserve).
    ///
    /// **Watchers are not told if this call fails.** If the store has committed the change, publish it again before any
    /// later change. To give watchers a lag instead, use [`publish_lossy`](Self::publish_lossy).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, PublishErrorKind};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// match publisher.try_publish(Change::put("a", "1")) {
    ///     Ok(revision) => println!("published at revision {revision}"),
    ///     Err(error) if matches!(error.kind(), PublishErrorKind::Full { .. }) => {
    ///         println!("try again later: {:?}", error.into_input());
    ///     }
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Full`](crate::PublishErrorKind::Full) if the publisher's queue is full, and the errors of
    /// [`publish`](Self::publish) except `OnDispatcher`. The error returns the change.
    pub fn try_publish(&mut self, change: Change) -> Result<Revision, PublishError<Change>> {
        self.publish_one(change, WaitPolicy::Try)
    }

    /// Like [`publish`](Self::publish) but waits at most `timeout` for capacity. For a transaction, call
    /// [`reserve_timeout`](Self::reserve_timeout).
    ///
    /// **Watchers are not told if this call fails:** see [`try_publish`](Self::try_publish).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let published = publisher.publish_timeout(Change::put("a", "1"), Duration::from_secs(1));
    /// if let Err(refused) = published {
    ///     println!("{refused}: {:?} is not published", refused.input());
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The errors of [`publish`](Self::publish), and [`Full`](crate::PublishErrorKind::Full) when the
    /// timeout expires. `OnDispatcher` is returned immediately.
    pub fn publish_timeout(
        &mut self,
        change: Change,
        timeout: Duration,
    ) -> Result<Revision, PublishError<Change>> {
        self.publish_one(change, WaitPolicy::timeout(timeout))
    }

    /// Publishes a change, or drops it if the publisher's queue is full.
    ///
    /// After a drop, every watcher gets a [`Lagged`](crate::Lagged) for that revision, even a watcher of other keys.
    /// If the [`Replay`](crate::Replay) source has the change, watchers read it from that source instead, and get no
    /// lag.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Lossy, RecvError};
    /// let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    /// let (mut publisher, hub, dispatcher) = builder.build()?;
    /// let mut watcher = hub.watch("a")?;
    /// assert_eq!(publisher.publish_lossy(Change::put("a", "1"))?, Lossy::Queued(1));
    /// // There is no room, because the dispatcher does not run yet.
    /// assert_eq!(publisher.publish_lossy(Change::put("a", "2"))?, Lossy::Dropped(2));
    /// std::thread::spawn(|| dispatcher.run());
    /// assert_eq!(watcher.recv()?.revision(), 1);
    /// let Err(RecvError::Lagged(missed)) = watcher.recv() else { panic!() };
    /// assert_eq!((missed.first, missed.last), (2, 2));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`publish`](Self::publish), except `OnDispatcher`.
    pub fn publish_lossy(&mut self, change: Change) -> Result<Lossy, PublishError<Change>> {
        let published = self.publish_one(change, WaitPolicy::Try);
        self.or_drop(published, |_, next| (next, next, 1, 1))
    }

    /// Like [`publish_transaction`](Self::publish_transaction) but never waits for capacity: see
    /// [`publish_lossy`](Self::publish_lossy).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Lossy};
    /// # let (mut publisher, _hub) = Builder::new().spawn()?;
    /// let outcome = publisher.publish_transaction_lossy([Change::put("a", "1")])?;
    /// assert_eq!(outcome, Lossy::Queued(1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`publish_transaction`](Self::publish_transaction), except `OnDispatcher`.
    pub fn publish_transaction_lossy(
        &mut self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Lossy, PublishError<Vec<Change>>> {
        let published = self.publish_changes(changes, WaitPolicy::Try);
        self.or_drop(published, |changes, next| (next, next, changes.len(), 1))
    }

    /// Like [`publish_transactions`](Self::publish_transactions) but never waits for capacity: see
    /// [`publish_lossy`](Self::publish_lossy).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Lossy};
    /// # let (mut publisher, _hub) = Builder::new().last_commit(6).spawn()?;
    /// let outcome = publisher.publish_transactions_lossy([(7, [Change::put("a", "1")])])?;
    /// assert_eq!(outcome, Lossy::Queued(7));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`publish_transactions`](Self::publish_transactions), except `OnDispatcher`.
    pub fn publish_transactions_lossy<C: IntoIterator<Item = Change>>(
        &mut self,
        entries: impl IntoIterator<Item = (Revision, C)>,
    ) -> Result<Lossy, PublishError<Entries>> {
        let published = self.publish_entries(entries, WaitPolicy::Try);
        self.or_drop(published, |entries, next| {
            let first = entries.first().map_or(next, |entry| entry.0);
            let last = entries.last().map_or(next, |entry| entry.0);
            let events = entries.iter().map(|entry| entry.1.len()).sum();
            (first, last, events, entries.len())
        })
    }

    /// Drops changes that the full ingress refused, and records a gap for them. `measure` takes the
    /// changes and the next revision, and returns
    /// `(first revision, last revision, events, transactions)`.
    fn or_drop<T>(
        &mut self,
        published: Result<Revision, PublishError<T>>,
        measure: impl FnOnce(&T, Revision) -> (Revision, Revision, usize, usize),
    ) -> Result<Lossy, PublishError<T>> {
        let refused = match published {
            Ok(revision) => return Ok(Lossy::Queued(revision)),
            Err(refused) if matches!(refused.kind(), PublishErrorKind::Full { .. }) => refused,
            Err(other) => return Err(other),
        };
        let (first, last, events, transactions) =
            measure(refused.input(), self.sequencer.next_assigned());
        let counters = &self.engine.pipeline().counters;
        counters.published_events.add_unshared(events);
        counters.published_transactions.add_unshared(transactions);
        counters.dropped_events.add_unshared(events);
        // Attribute only consecutive revisions, because a skipped revision may belong to another writer.
        if !self.writers.is_empty() && last - first < transactions as u64 {
            self.attribute(first..=last);
        }
        if self.sequencer.skips_commit(first) {
            self.send_gap(self.sequencer.last() + 1..=last, LagReason::Dropped);
        } else if events > 0 {
            self.send_gap(first..=last, LagReason::Dropped);
        } else {
            // Watchers miss nothing, so the revisions need no gap.
            self.engine.pipeline().revisions.claim(last);
            self.engine.pipeline().ingress.record_empty(last);
            self.mark_published(last, 0, 0);
            self.engine.scheduler.wake_dispatcher();
        }
        Ok(Lossy::Dropped(last))
    }
}
