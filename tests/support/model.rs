//! A naive model of the whole engine, run side by side with the real one.
//!
//! Everything happens on one thread and the engine dispatches inline. So the model knows after each
//! step what each watcher must return, and computes it in the simplest way.

mod history;
mod watcher;

use std::collections::{BTreeMap, VecDeque};

use kvwatch::PublishErrorKind::MissingRevision;
use kvwatch::{
    Builder, Change, CommitError, Dispatcher, EndReason, Filter, Hub, LagReason, Lagged, Overflow,
    Permit, Publisher, Revision, TryRecvError, WatchError, WatchOptions,
};

use self::history::ModelHistory;
use self::watcher::ModelWatcher;
use crate::HANG;
use crate::checker::{Complete, check};
use crate::record::{Item, Log, Trace};
use crate::selector::NaiveSelector;
use crate::{lost, put, removed};

/// One step of a schedule.
#[derive(Clone, Debug)]
pub enum Op {
    /// Publish a transaction of these changes at the next revision.
    Publish(Vec<Change>),
    /// Commit and publish these changes in one call.
    Commit(Vec<Change>),
    /// Fail within a commit of these changes.
    FailCommit(Vec<Change>),
    /// Publish transactions. The number is the distance to the previous revision.
    PublishMany(Vec<(u64, Vec<Change>)>),
    /// Register a watcher.
    Watch(WatchSpec),
    /// Receive with one of the watchers: its index, the number of receives, and the way.
    Receive(usize, usize, ReceiveMode),
    /// Let one of the watchers fall out of a short history again and again: its index, the number of commits during
    /// its pause after each lag, and the number of pauses.
    Outrun(usize, usize, usize),
    /// Pass a read of the store to one of the watchers: its index, and the read's revision relative to the last one.
    SkipTo(usize, i64),
    /// Close one of the watchers.
    Close(usize),
    /// Drop one of the watchers.
    Drop(usize),
    /// Compact the history this many revisions before the next one.
    Compact(u64),
    /// Lose this many revisions.
    Lost(u64),
    /// Publish these changes as a jump of the store's state over this many revisions.
    Resync(u64, Vec<Change>),
    /// Reserve a permit and drop it, as a cancelled write does.
    DropPermit,
    /// Reserve a permit and abort it.
    AbortPermit,
    /// Cancel a publish that the engine would number.
    CancelPublish,
}

/// The publisher's method for a transaction.
#[derive(Clone, Copy)]
enum Call {
    Publish,
    Commit,
    WithRevisions,
    Resync,
}

/// A publish that is cancelled right before the shutdown.
#[derive(Clone, Copy, Debug)]
pub struct Cancelled {
    /// The number of its revisions.
    pub revisions: u64,
    /// How many of them the store publishes again.
    pub retried: u64,
}

/// The parameters of a watch.
#[derive(Clone, Debug)]
pub struct WatchSpec {
    /// The selector.
    pub selector: NaiveSelector,
    /// The filter.
    pub filter: Filter,
    /// Whether previous values are requested.
    pub prev: bool,
    /// The capacity of the queue, in events.
    pub capacity: usize,
    /// Whether the watcher ends at its first overflow.
    pub cancels: bool,
    /// The start revision relative to the last revision, if one is requested.
    pub start: Option<i64>,
}

/// A way to receive.
#[derive(Clone, Copy, Debug)]
pub enum ReceiveMode {
    /// `try_recv`
    Try,
    /// `poll_recv`
    Poll,
    /// `try_recv_batch`
    Batch,
}

/// The engine and its model.
pub struct Model {
    publisher: Publisher,
    hub: Hub,
    _dispatcher: Dispatcher,
    log: Log,
    history: ModelHistory,
    watching: Vec<ModelWatcher>,
    lags: usize,
    /// The revisions that the publisher has reported as lost.
    lost: Vec<Revision>,
    /// The changes of the failed commits, which are lost only for the watchers of their keys.
    failed: BTreeMap<Revision, Vec<Change>>,
    /// The last revision, which may be lost.
    last: Revision,
    is_sparse: bool,
    /// Whether a permit was dropped since the last revision.
    is_in_doubt: bool,
    /// Whether the store has passed a revision, so that the engine refuses to number.
    store_numbers: bool,
    has_engine_numbered: bool,
}

impl Model {
    /// A model of an engine with a history of this many events.
    ///
    /// # Panics
    /// If the builder refuses the options.
    #[must_use]
    pub fn new(history: usize, is_sparse: bool) -> Self {
        let builder = Builder::new().history_events(history);
        let (publisher, hub, dispatcher) = builder.sparse_revisions(is_sparse).build().unwrap();
        Self {
            publisher,
            hub,
            _dispatcher: dispatcher,
            log: Log::default(),
            history: ModelHistory::new(history),
            watching: Vec::new(),
            lags: 0,
            lost: Vec::new(),
            failed: BTreeMap::new(),
            last: 0,
            is_sparse,
            is_in_doubt: false,
            store_numbers: false,
            has_engine_numbered: false,
        }
    }

    /// Runs one step on the engine and on the model, and compares them.
    ///
    /// # Errors
    /// The difference.
    pub fn step(&mut self, op: Op) -> Result<(), String> {
        match op {
            Op::Publish(changes) | Op::Commit(changes) | Op::FailCommit(changes)
                if self.store_numbers =>
            {
                self.refuse_to_number(&changes)?;
                self.publish(vec![(self.last + 1, changes)], Call::WithRevisions)
            }
            Op::Publish(changes) => {
                self.publish(vec![(self.next_assigned(), changes)], Call::Publish)
            }
            Op::Commit(changes) => {
                self.publish(vec![(self.next_assigned(), changes)], Call::Commit)
            }
            Op::FailCommit(changes) => self.fail_commit(changes),
            Op::Outrun(which, commits, pauses) => self.outrun(which, commits, pauses),
            Op::PublishMany(entries) => {
                let mut revision = self.last;
                let numbered = entries.into_iter().map(|(gap, changes)| {
                    revision += gap;
                    (revision, changes)
                });
                let numbered = numbered.collect();
                self.publish(numbered, Call::WithRevisions)
            }
            Op::Watch(spec) => self.watch(spec),
            Op::Receive(which, times, mode) => {
                let Some(which) = which.checked_rem(self.watching.len()) else {
                    return Ok(());
                };
                (0..times).try_for_each(|_| self.receive(which, mode).map(drop))
            }
            Op::SkipTo(which, offset) => self.skip_to(which, offset),
            Op::Close(which) => self.close(which),
            Op::Drop(which) => match which.checked_rem(self.watching.len()) {
                Some(which) => self.leave(which, Complete::No),
                None => Ok(()),
            },
            Op::Compact(back) => {
                let revision = (self.last + 1).saturating_sub(back);
                self.publisher
                    .compact(revision)
                    .map_err(|e| e.to_string())?;
                self.history.compact(revision);
                self.compare_history()
            }
            Op::Lost(count) => self.lose(count),
            Op::Resync(count, changes) => self.resync(count, changes),
            Op::DropPermit => {
                self.is_in_doubt = true;
                self.publisher
                    .reserve()
                    .map(drop)
                    .map_err(|e| e.to_string())
            }
            Op::AbortPermit => {
                let permit = self.publisher.reserve();
                permit.map(Permit::abort).map_err(|e| e.to_string())
            }
            Op::CancelPublish => {
                drop(self.publisher.publish_async(put("a")));
                if self.store_numbers {
                    self.is_in_doubt = true;
                } else {
                    self.has_engine_numbered = true;
                    self.expect_loss(self.next_assigned());
                }
                self.compare()
            }
        }
    }

    fn refuse_to_number(&mut self, changes: &[Change]) -> Result<(), String> {
        let published = self.publisher.publish_transaction(changes.to_vec());
        let committed = self.publisher.commit(changes.to_vec(), || Err("it ran"));
        match (published, committed) {
            (Err(refused), Err(CommitError::Publish(MissingRevision)))
                if refused.kind() == MissingRevision && refused.input() == changes =>
            {
                self.compare()
            }
            other => Err(format!("the engine has numbered: {other:?}")),
        }
    }

    fn skip_to(&mut self, which: usize, offset: i64) -> Result<(), String> {
        let which = which.checked_rem(self.watching.len());
        // The model cannot tell how full the queue of a watcher is that skips events.
        let Some(which) = which.filter(|which| !self.watching[*which].spec.cancels) else {
            return Ok(());
        };
        // Only a store that numbers can be ahead of its hub.
        let may_be_ahead = self.store_numbers && !self.has_engine_numbered;
        let offset = if may_be_ahead { offset } else { -offset.abs() };
        let revision = self.last.saturating_add_signed(offset);
        let watching = &mut self.watching[which];
        let highest = self.last.max(watching.read).max(watching.trace.start - 1);
        let highest = highest.max(watching.stale_up_to.unwrap_or(0));
        watching.stale_up_to = Some(highest).filter(|highest| revision < *highest);
        watching.read = revision;
        watching.watcher.skip_to(revision);
        watching.trace.items.push(Item::Read(revision));
        let bookmark = watching.watcher.bookmark().revision;
        watching.trace.items.push(Item::Progress(bookmark));
        Ok(())
    }

    fn close(&mut self, which: usize) -> Result<(), String> {
        let Some(which) = which.checked_rem(self.watching.len()) else {
            return Ok(());
        };
        let watching = &mut self.watching[which];
        watching.watcher.close();
        watching.ended.get_or_insert(EndReason::Closed);
        // A close discards the queue, so no further event is expected.
        let progress = watching.watcher.progress();
        watching.trace.items.push(Item::Progress(progress));
        let end = watching.watcher.try_recv();
        let expected = Err(TryRecvError::Closed(watching.ended.unwrap()));
        if end != expected {
            return Err(format!("{end:?} after a close, and {expected:?} was due"));
        }
        self.leave(which, Complete::No)
    }

    /// Cancels a publish, and shuts the engine down before the watchers have received their events.
    ///
    /// # Errors
    /// The difference.
    pub fn stop(&mut self, cancelled: Cancelled) -> Result<(), String> {
        let committed = self.last + cancelled.revisions;
        let entries = (self.last + 1..=committed).map(|revision| (revision, vec![put("a")]));
        let mut entries = Vec::from_iter(entries);
        drop(self.publisher.publish_transactions_async(entries.clone()));
        entries.truncate(cancelled.retried as usize);
        if !entries.is_empty() {
            self.publish(entries, Call::WithRevisions)?;
        }
        self.publisher.close(HANG).map_err(|e| e.to_string())?;
        let reason = if self.last < committed {
            EndReason::Unpublished
        } else {
            EndReason::ShutDown
        };
        for which in 0..self.watching.len() {
            self.watching[which].ended.get_or_insert(reason);
            while self.receive(which, ReceiveMode::Try)? {}
            let watching = &self.watching[which];
            let progress = watching.watcher.progress();
            // An abnormal end takes the place of the lag for a stale read.
            let is_at_read = reason != EndReason::ShutDown && progress == watching.read;
            let is_exact = is_at_read || progress == watching.final_progress(self.last);
            if watching.ended != Some(EndReason::Overflow) && !is_exact {
                return Err(format!("it ends at {} with progress {progress}", self.last));
            }
        }
        if self.hub.end_reason() != Some(reason) {
            return Err(format!("the engine has not ended with {reason:?}"));
        }
        Ok(())
    }

    /// Receives all remaining events, and shuts the engine down.
    ///
    /// # Errors
    /// The difference.
    ///
    /// # Panics
    /// If the engine does not shut down.
    pub fn finish(mut self) -> Result<(), String> {
        while !self.watching.is_empty() {
            while self.receive(0, ReceiveMode::Try)? {}
            let last = match self.watching[0].ended {
                Some(_) => self.watching[0].watcher.progress(),
                None => self.last,
            };
            self.leave(0, Complete::UpTo(last))?;
        }
        let stats = self.hub.stats();
        if (stats.watchers, stats.keys_watched) != Default::default() {
            return Err(format!("gauges are not back to zero: {stats:?}"));
        }
        if stats.lagged != self.lags as u64 {
            return Err(format!("{} lags, counted {}", self.lags, stats.lagged));
        }
        self.publisher.close(HANG).expect("it ends");
        Ok(())
    }

    fn publish(&mut self, entries: Vec<(Revision, Vec<Change>)>, call: Call) -> Result<(), String> {
        let first = entries[0].0;
        if first > self.last + 1 && (self.is_in_doubt || !self.is_sparse) {
            self.expect_loss(first - 1);
        }
        self.is_in_doubt = false;
        for (revision, changes) in &entries {
            self.last = *revision;
            self.log.transactions.push((*revision, changes.clone()));
            for watching in &mut self.watching {
                watching.expect(*revision, changes);
            }
        }
        let counts = entries.iter().map(|entry| (entry.0, entry.1.len()));
        self.history.publish(&counts.collect::<Vec<_>>());
        let first = entries[0].1.clone();
        let publisher = &mut self.publisher;
        let published = match call {
            Call::Publish => publisher.publish_transaction(first).ok(),
            Call::Commit => publisher.commit(first, || Ok::<_, String>(())).ok(),
            Call::WithRevisions => publisher.publish_transactions(entries).ok(),
            Call::Resync => publisher.resync(self.last, first).ok(),
        };
        self.store_numbers |= matches!(call, Call::WithRevisions);
        self.has_engine_numbered |= matches!(call, Call::Publish | Call::Commit);
        if published != Some(self.last) {
            return Err(format!("published {published:?}"));
        }
        self.compare()
    }

    fn fail_commit(&mut self, changes: Vec<Change>) -> Result<(), String> {
        drop(self.publisher.commit(changes.clone(), || Err("on purpose")));
        self.has_engine_numbered = true;
        if self.is_in_doubt {
            self.expect_loss(self.next_assigned());
            return self.compare();
        }
        self.last += 1;
        // The history counts a failed commit as one event.
        self.history.publish(&[(self.last, 1)]);
        for watching in &mut self.watching {
            let is_concerned = watching.spec.watches_any(&changes);
            watching.catching_up |= is_concerned && watching.trace.start <= self.last;
        }
        // The store may have committed, so the checker requires a lag in place of these changes.
        self.log.transactions.push((self.last, changes.clone()));
        self.log.dropped.insert(self.last);
        self.failed.insert(self.last, changes);
        self.compare()
    }

    fn outrun(&mut self, which: usize, commits: usize, pauses: usize) -> Result<(), String> {
        let Some(which) = which.checked_rem(self.watching.len()) else {
            return Ok(());
        };
        let write = |model: &mut Self, commits| {
            (0..commits).try_for_each(|_| model.step(Op::Publish(vec![put("a")])))
        };
        // More than any queue and short history hold together.
        write(self, 26)?;
        for _ in 0..pauses {
            let lags = self.lags;
            while self.lags == lags && self.receive(which, ReceiveMode::Try)? {}
            write(self, commits)?;
        }
        Ok(())
    }

    fn next_assigned(&self) -> Revision {
        self.last + 1 + Revision::from(self.is_in_doubt)
    }

    fn lose(&mut self, count: u64) -> Result<(), String> {
        self.expect_loss(self.last + count);
        self.publisher.lost(self.last).map_err(|e| e.to_string())?;
        self.compare()
    }

    fn expect_loss(&mut self, upto: Revision) {
        let first = self.last + 1;
        self.last = upto;
        self.is_in_doubt = false;
        self.history.lose(first, upto);
        self.lost.extend(first..=upto);
        self.fall_behind(upto);
    }

    fn resync(&mut self, count: u64, changes: Vec<Change>) -> Result<(), String> {
        if self.is_in_doubt && count > 0 {
            // The difference may lack the write in doubt, so it is lost too.
            self.expect_loss(self.last + count + 1);
            self.publisher
                .resync(self.last, changes)
                .map_err(|e| e.to_string())?;
            return self.compare();
        }
        let (first, revision) = (self.last + 1, self.last + count + 1);
        if count == 0 {
            return self.publish(vec![(revision, changes)], Call::Resync);
        }
        self.last = revision;
        self.log.transactions.push((revision, changes.clone()));
        self.log.resyncs.insert(revision, first);
        self.history.resync(first, revision, changes.len());
        let published = self.publisher.resync(revision, changes);
        if published.as_ref().ok() != Some(&revision) {
            return Err(format!("a resync to {revision} gave {published:?}"));
        }
        self.fall_behind(revision);
        self.compare()
    }

    /// A gap up to this revision may make every watcher that it concerns read the history.
    fn fall_behind(&mut self, last: Revision) {
        for watching in &mut self.watching {
            watching.catching_up |= watching.trace.start <= last;
        }
    }

    /// Waits until everything is dispatched, and compares the history and every watcher.
    fn compare(&mut self) -> Result<(), String> {
        self.publisher.flush(HANG).map_err(|e| e.to_string())?;
        self.compare_history()?;
        self.watching.iter_mut().try_for_each(ModelWatcher::compare)
    }

    fn compare_history(&self) -> Result<(), String> {
        let held = self.hub.stats().history;
        let expected = (self.history.floor, self.last, self.history.events());
        if (held.oldest, held.newest, held.events) == expected {
            Ok(())
        } else {
            Err(format!("the history is {held:?}, and {expected:?} was due"))
        }
    }

    fn watch(&mut self, spec: WatchSpec) -> Result<(), String> {
        let last = self.last;
        let mut options = WatchOptions::new()
            .capacity(spec.capacity)
            .filter(spec.filter)
            .prev_value(spec.prev);
        if spec.cancels {
            options = options.overflow(Overflow::Cancel);
        }
        let start = spec.start.map(|start| last.saturating_add_signed(start));
        if let Some(start) = start {
            options = options.start_revision(start);
        }
        let watched = self.hub.watch_with(spec.selector.to_selector(), options);
        let due = start.unwrap_or(last + 1).max(1);
        let possible = self.history.oldest_start(due);
        let watcher = match watched {
            Ok(watcher) if watcher.start_revision() == due && due == possible => watcher,
            Err(WatchError::Compacted { requested, oldest })
                if requested == due && oldest == possible && due < possible =>
            {
                return Ok(());
            }
            Err(WatchError::EmptyRange { .. } | WatchError::EmptyUnion)
                if spec.selector.is_void() =>
            {
                return Ok(());
            }
            other => return Err(format!("{spec:?} from {start:?} at {last} gave {other:?}")),
        };
        let mut trace = Trace::new(format!("{spec:?}"), spec.selector.clone(), &watcher);
        trace.filter = spec.filter;
        trace.prev = spec.prev;
        let mut watching = ModelWatcher {
            watcher,
            trace,
            spec,
            queued: VecDeque::new(),
            catching_up: due <= last,
            head_at_lag: 0,
            end_of_lag: 0,
            read: 0,
            stale_up_to: None,
            ended: None,
        };
        watching.compare()?;
        self.watching.push(watching);
        Ok(())
    }

    /// Whether the commit of this revision has failed, and has one of the watcher's keys.
    fn has_failed(&self, revision: Revision, spec: &WatchSpec) -> bool {
        let changes = self.failed.get(&revision);
        changes.is_some_and(|changes| spec.watches_any(changes))
    }

    /// Whether a watcher with this progress may find this lag in its queue, whatever has happened to the history since.
    fn is_exact(&self, lagged: Lagged, progress: Revision, spec: &WatchSpec) -> bool {
        // Other keys' revisions may lie between the watcher's progress and a failed commit.
        let first = if self.has_failed(lagged.first, spec) {
            lagged.first.max(progress + 1)
        } else {
            progress + 1
        };
        if lagged != lost(first, lagged.last, lagged.heals) {
            return false;
        }
        let resyncs = &self.log.resyncs;
        let is_missing =
            |revision| self.lost.contains(&revision) || self.has_failed(revision, spec);
        if spec.filter != Filter::All {
            // A watcher with a filter loses every resync whole.
            let is_lost = |revision| {
                let resync = resyncs.range(revision..).next();
                is_missing(revision) || resync.is_some_and(|(_, first)| *first <= revision)
            };
            let spares_difference = resyncs.contains_key(&(lagged.last + 1));
            return !spares_difference && (lagged.first..=lagged.last).all(is_lost);
        }
        if lagged.heals {
            return resyncs.get(&(lagged.last + 1)) == Some(&lagged.first);
        }
        // A watcher that starts within a resync also loses its difference.
        let within = resyncs.range(lagged.first..=lagged.last).next();
        let within = within.filter(|(_, first)| **first < lagged.first);
        let rest = within.map_or(lagged.first, |(revision, _)| revision + 1);
        (rest..=lagged.last).all(is_missing)
    }

    /// Receives once. Returns whether there was an event or a lag.
    fn receive(&mut self, which: usize, mode: ReceiveMode) -> Result<bool, String> {
        let watching = &mut self.watching[which];
        let before = watching.watcher.progress();
        let stale_up_to = watching.stale_up_to.take();
        let received = watching.receive(mode);
        let item = match received {
            Ok(item) => item,
            Err(TryRecvError::Lagged(lagged)) if lagged.reason == LagReason::StaleRead => {
                if lagged.first != watching.read + 1 || Some(lagged.last) > stale_up_to {
                    return Err(format!("{lagged:?} after a read at {}", watching.read));
                }
                watching.read = lagged.last;
                self.lags += 1;
                Item::Lagged(lagged)
            }
            Err(TryRecvError::Empty) => {
                watching.catching_up = false;
                watching.queued.clear();
                return watching.check_empty(self.last).map(|()| false);
            }
            Err(TryRecvError::Lagged(lagged)) => {
                // The progress stays at a read until the watcher has dropped what that read covers.
                let is_at_read = before > 0 && before == watching.read;
                let before = if is_at_read {
                    before.max(lagged.first - 1)
                } else {
                    before
                };
                let start = watching.trace.start;
                let can_heal = watching.spec.filter == Filter::All;
                let mut reaches = 0;
                if lagged.reason == LagReason::Removed {
                    reaches = watching.extended_end(lagged, &self.history, self.last);
                }
                let is_queued = self.is_exact(lagged, before, &self.watching[which].spec);
                let is_due = if reaches >= self.history.floor {
                    lagged == removed(lagged.first, reaches) && lagged.first < self.history.floor
                } else {
                    self.history.is_due(lagged, before, can_heal)
                };
                if !(is_queued || is_due) || lagged.first < start {
                    return Err(format!(
                        "{lagged:?} with {} the oldest, at {before}",
                        self.history.floor
                    ));
                }
                self.lags += 1;
                Item::Lagged(lagged)
            }
            Err(TryRecvError::Closed(reason)) => {
                if watching.ended != Some(reason) {
                    return Err(format!("ended: {reason}"));
                }
                return Ok(false);
            }
        };
        let watching = &mut self.watching[which];
        watching.trace.items.push(item);
        watching.compare()?;
        Ok(true)
    }

    /// Removes a watcher and checks its trace.
    fn leave(&mut self, which: usize, complete: Complete) -> Result<(), String> {
        let gone = self.watching.swap_remove(which);
        check(&self.log, &gone.trace, complete).map_err(|violation| violation.to_string())
    }
}

impl WatchSpec {
    fn watches_any(&self, changes: &[Change]) -> bool {
        (changes.iter()).any(|change| self.selector.matches(change.key()))
    }
}

impl std::fmt::Debug for Model {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = f.debug_struct("Model");
        out.field("last", &self.log.last());
        out.field("floor", &self.history.floor)
            .finish_non_exhaustive()
    }
}
