//! The thread that keeps a copy of the original rows, and publishes how the derived ones change.
//!
//! Events only update the copy. Each published change compares two copies, so it never depends on the store's previous
//! values, and a lag is handled like a transaction.

use std::collections::HashSet;
use std::future::poll_fn;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use kvwatch::mirror::{Health, SnapshotRequest, View};
use kvwatch::receives::block_until;
use kvwatch::source::{Behind, Sink, Source, SourceMirror, Status, Update};
use kvwatch::{
    Batch, Builder, EndReason, Hub, Lagged, Mirror, Publisher, RecvError, Revision, WatchError,
    Watcher,
};
use parking_lot::Mutex;

use super::copy::RowCopy;
use super::derivation::Derivation;
use crate::error::{Cause, RekeyError};

/// The time between two checks of a mirror's health, whose changes wake nobody.
const HEALTH_CHECK: Duration = Duration::from_millis(20);

/// One history of the original source: a copy of its rows, and a watcher of all later changes.
pub(super) struct Attached {
    mirror: Mirror,
    watcher: Watcher,
    rows: RowCopy,
}

impl Attached {
    /// Waits for the mirror after `known`. Returns `None` if the source ends first.
    pub(super) async fn after(
        mirrors: &SourceMirror,
        mut known: Option<Mirror>,
    ) -> Result<Option<Self>, RekeyError> {
        while let Some(mirror) = mirrors.mirror_after_async(known.as_ref()).await {
            known = Some(mirror.clone());
            let watcher = match mirror.hub().watch(mirror.selector()) {
                Err(WatchError::Closed(_)) => continue,
                watcher => watcher.map_err(Cause::engine)?,
            };
            if let Ok(rows) = mirror.wait_for_async(watcher.start_revision() - 1).await {
                return Ok(Some(Self {
                    mirror,
                    watcher,
                    rows: RowCopy::new(rows),
                }));
            }
        }
        Ok(None)
    }

    fn publisher(&self, derivation: &mut impl Derivation) -> Result<Publisher, RekeyError> {
        let followed = derivation.start(self.mirror.selector(), &self.rows.view)?;
        let builder = Builder::new()
            .derived_from(&self.mirror.hub(), self.rows.view.revision())
            .followed_keys(followed);
        Ok(builder.spawn().map_err(Cause::engine)?.0)
    }
}

/// Why the follower stops.
enum Stop {
    /// One of the two sources has ended.
    Ended,
    Failed(RekeyError),
    Outdated(&'static str),
}

impl<E: Into<RekeyError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

pub(super) struct Follower<D> {
    derivation: D,
    mirrors: SourceMirror,
    sink: Sink,
    /// Whether the derived hub lacks changes from the original's last outage.
    is_catching_up: bool,
    /// The copy for readers, which is never behind the derived hub. `None` between two hubs.
    readable: Arc<Mutex<Option<View>>>,
}

impl<D: Derivation> Follower<D> {
    pub(super) fn new(
        mut derivation: D,
        mirrors: SourceMirror,
        attached: &Attached,
    ) -> Result<(Self, Source), RekeyError> {
        let readable = Arc::new(Mutex::new(Some(attached.rows.view.clone())));
        let publisher = attached.publisher(&mut derivation)?;
        let own_rows = Arc::clone(&readable);
        let derive = derivation.reader();
        let read = move |request: SnapshotRequest| {
            let rows = own_rows.lock().clone().ok_or(Cause::Restored)?;
            derive(&rows, request.selector())
        };
        let sink = Sink::new(publisher).reader(read);
        let source = sink.source();
        let mut follower = Self {
            derivation,
            mirrors,
            sink,
            is_catching_up: false,
            readable,
        };
        follower.pass_age_on(&attached.mirror.hub(), attached.rows.view.revision());
        follower.pass_on(&follower.mirrors.source().status(), true);
        Ok((follower, source))
    }

    pub(super) fn run(mut self, attached: Attached) {
        match (self.follow_all(attached), self.mirrors.source().status()) {
            (Err(Stop::Failed(error)), _) => self.sink.end(error),
            (Err(Stop::Outdated(reason)), _) => self.sink.end(reason),
            (_, Status::Ended { error: Some(e), .. }) => self.sink.end(e),
            _ => {}
        }
    }

    fn follow_all(&mut self, mut attached: Attached) -> Result<(), Stop> {
        while self.follow(&mut attached)? == Some(EndReason::SourceReset) {
            self.share(None);
            self.apply(Update::Reset)?;
            let mirrors = self.mirrors.clone();
            let next = self.wait(false, Attached::after(&mirrors, Some(attached.mirror)))?;
            attached = next?.ok_or(Stop::Ended)?;
            let publisher = attached.publisher(&mut self.derivation)?;
            self.share(Some(&attached.rows.view));
            self.apply(Update::Start(Box::new(publisher)))?;
        }
        Ok(())
    }

    /// Follows one hub, and returns why it has ended. Returns `None` if only its mirror has.
    fn follow(&mut self, attached: &mut Attached) -> Result<Option<EndReason>, Stop> {
        let Attached {
            mirror,
            watcher,
            rows,
        } = attached;
        let original = self.mirrors.source().clone();
        let hub = mirror.hub();
        // The revision with which the original has become live. `None` while it is not.
        let mut live_at = self.sink.source().status().is_live().then_some(0);
        loop {
            let status = original.status();
            let mut changed = pin!(original.status_after_async(&status));
            let mut proven = pin!(original.freshness_after_async(original.freshness()));
            self.check()?;
            let newest = hub.revision();
            let published = watcher.progress().max(rows.view.revision());
            if published > self.sink.source().hub().revision() {
                // Only other keys have changed, but a consumer may wait for this revision.
                self.apply(Update::Transactions(vec![(published, Vec::new())]))?;
            }
            self.pass_age_on(&hub, published);
            live_at = status.is_live().then_some(live_at.unwrap_or(newest));
            self.is_catching_up = live_at.is_none_or(|revision| published < revision);
            // Changes of other keys advance the watcher without waking it.
            let mut reached = pin!(hub.wait_for_async(published + 1));
            let news = poll_fn(|cx| {
                if let Poll::Ready(ready) = watcher.poll_ready(cx) {
                    return Poll::Ready(Some(ready));
                }
                if matches!(reached.as_mut().poll(cx), Poll::Ready(Ok(_)))
                    && watcher.progress() > published
                {
                    return Poll::Ready(None);
                }
                if changed.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(None);
                }
                proven.as_mut().poll(cx).map(|_| None)
            });
            let Some(ready) = self.wait(true, news)? else {
                continue;
            };
            match ready.and_then(|()| watcher.recv_batch()) {
                Ok(batch) => self.publish(rows, mirror, &batch)?,
                Err(RecvError::Lagged(Lagged { last, heals, .. })) => {
                    let needed = last + u64::from(heals);
                    if needed > rows.view.revision() {
                        match self.wait(heals, mirror.wait_for_async(needed))? {
                            Ok(newer) => self.jump(rows, newer)?,
                            Err(_) => return Ok(mirror.hub().end_reason()),
                        }
                    }
                }
                Err(RecvError::Closed(reason)) => return Ok(Some(reason)),
            }
        }
    }

    fn publish(
        &mut self,
        rows: &mut RowCopy,
        mirror: &Mirror,
        batch: &Batch<'_>,
    ) -> Result<(), Stop> {
        self.check()?;
        let known = rows.view.revision();
        let mut transactions = Vec::new();
        for transaction in batch.transactions().filter(|it| it.revision() > known) {
            let revision = transaction.revision();
            if rows.prepare(&transaction) {
                rows.offer(self.mirrored(mirror, revision));
            }
            let old = rows.view.clone();
            let mut keys = HashSet::<&[u8]>::with_capacity(transaction.iter().count());
            keys.extend(transaction.iter().map(|event| &**event.key()));
            rows.apply(&transaction, &keys);
            let distinct = transaction
                .iter()
                .filter(|event| keys.remove(&**event.key()));
            let changed = distinct.map(|event| event.key_bytes());
            let changes = self.derivation.change(changed, [&old, &rows.view])?;
            transactions.push((revision, changes));
        }
        if transactions.is_empty() {
            return Ok(());
        }
        self.share(Some(&rows.view));
        self.apply(Update::Transactions(transactions))
    }

    /// Waits for a view with this revision, but only while the mirror follows: it then has the same events, and less to
    /// do with them. A reload may take any time.
    fn mirrored(&mut self, mirror: &Mirror, revision: Revision) -> Option<View> {
        while matches!(mirror.health(), Health::Following) {
            if let Ok(view) = mirror.wait_for(revision, HEALTH_CHECK) {
                return Some(view);
            }
            // Passes the status on, and notices a close.
            self.wait(true, async {}).ok()?;
        }
        None
    }

    fn jump(&mut self, copy: &mut RowCopy, newer: View) -> Result<(), Stop> {
        self.check()?;
        let old = mem::replace(copy, RowCopy::new(newer)).view;
        let rows = &copy.view;
        let changed = rows.diff(&old).map(|row| row.key.clone());
        let changes = self.derivation.change(changed, [&old, rows])?;
        self.share(Some(rows));
        if rows.missing() != old.missing() {
            drop((old, changes));
            // Only a read tells which tables are missing, and a lag that heals causes none.
            return self.apply(Update::Lost(rows.revision()));
        }
        // Publishing copies the changes, and can reuse this memory.
        drop(old);
        self.apply(Update::Resync(rows.revision(), changes))
    }

    fn check(&mut self) -> Result<(), Stop> {
        self.derivation.check().map_err(Stop::Outdated)
    }

    fn share(&self, rows: Option<&View>) {
        let old = mem::replace(&mut *self.readable.lock(), rows.cloned());
        drop(old);
    }

    fn apply(&mut self, update: Update) -> Result<(), Stop> {
        Ok(self.sink.apply(update).map_err(Cause::engine)?)
    }

    /// Blocks on `work`, and meanwhile passes the status on. `is_current` tells whether the derived rows are.
    fn wait<T>(&mut self, is_current: bool, work: impl Future<Output = T>) -> Result<T, Stop> {
        let original = self.mirrors.source().clone();
        let (mut work, mut closed) = (pin!(work), pin!(self.sink.closed()));
        loop {
            let status = original.status();
            self.pass_on(&status, is_current);
            let mut changed = pin!(original.status_after_async(&status));
            let outcome = block_until(None, |cx| {
                if closed.as_mut().poll(cx).is_ready() {
                    Poll::Ready(Some(Err(Stop::Ended)))
                } else if let Poll::Ready(done) = work.as_mut().poll(cx) {
                    Poll::Ready(Some(Ok(done)))
                } else {
                    changed.as_mut().poll(cx).map(|_| None)
                }
            });
            if let Some(outcome) = outcome.flatten() {
                return outcome;
            }
        }
    }

    /// Takes over the newest proof of the original that needs no revision after `published`.
    fn pass_age_on(&mut self, hub: &Hub, published: Revision) {
        let original = self.mirrors.source();
        let proof = original.freshness_at(hub, published);
        // Otherwise the last proof stays, and ages.
        if proof.is_some() || original.freshness().is_none() {
            self.sink.fresh(proof);
        }
    }

    /// Whether the original has an age, and the derived source has not caught up with any of its proofs.
    fn lacks_proof(&self) -> bool {
        self.sink.source().freshness().is_none() && self.mirrors.source().freshness().is_some()
    }

    fn pass_on(&mut self, status: &Status, is_current: bool) {
        match status {
            Status::Stale { error, .. } => self.sink.behind(error.clone()),
            Status::Refused { error, .. } => _ = self.sink.refused(error.clone()),
            Status::Live if !is_current => self.sink.behind("the state is being read"),
            Status::Live if self.is_catching_up => {}
            Status::Live if self.lacks_proof() => self.sink.behind(Behind),
            Status::Live => self.sink.live(),
            // The end follows the last event.
            _ => {}
        }
    }
}
