//! A naive model of the whole engine, run side by side with the real one.
//!
//! Everything happens on one thread and the engine dispatches inline. So the model knows after each
//! step what each watcher must return, and computes it in the simplest way.

mod history;

use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll, Waker};

use kvwatch::{
    Builder, Change, Dispatcher, EndReason, Filter, Hub, LagReason, Lagged, Overflow, Permit,
    Publisher, Revision, TryRecvError, WatchError, WatchOptions, Watcher,
};

use self::history::ModelHistory;
use crate::HANG;
use crate::checker::{Complete, check};
use crate::record::{Item, Log, Trace};
use crate::selector::{NaiveSelector, passes};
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

/// A watcher, with what the model knows about it.
struct ModelWatcher {
    watcher: Watcher,
    trace: Trace,
    spec: WatchSpec,
    /// The number of queued events of each transaction. Kept for watchers that cancel only.
    queued: VecDeque<usize>,
    /// Whether the watcher started in the past and may not have caught up yet.
    catching_up: bool,
    /// The last revision at the watcher's last lag for evicted events.
    head_at_lag: Revision,
    /// The last revision of that lag.
    end_of_lag: Revision,
    ended: Option<EndReason>,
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
        }
    }

    /// Runs one step on the engine and on the model, and compares them.
    ///
    /// # Errors
    /// The difference.
    pub fn step(&mut self, op: Op) -> Result<(), String> {
        match op {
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
            Op::Close(which) => {
                if let Some(which) = which.checked_rem(self.watching.len()) {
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
                    self.leave(which, Complete::No)?;
                }
                Ok(())
            }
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
                self.expect_loss(self.next_assigned());
                self.compare()
            }
        }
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
            let is_exact = progress == self.last.max(watching.trace.start - 1);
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
        };
        if published != Some(self.last) {
            return Err(format!("published {published:?}"));
        }
        self.compare()
    }

    fn fail_commit(&mut self, changes: Vec<Change>) -> Result<(), String> {
        drop(self.publisher.commit(changes.clone(), || Err("on purpose")));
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
            return self.publish(vec![(revision, changes)], Call::WithRevisions);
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
        let received = watching.receive(mode);
        let item = match received {
            Ok(item) => item,
            Err(TryRecvError::Empty) => {
                watching.catching_up = false;
                watching.queued.clear();
                return watching.check_empty(self.last).map(|()| false);
            }
            Err(TryRecvError::Lagged(lagged)) => {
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

impl ModelWatcher {
    /// Notes a lag for evicted events, and returns the revision up to which the engine may extend it.
    fn extended_end(&mut self, lagged: Lagged, history: &ModelHistory, head: Revision) -> Revision {
        let floor = history.floor;
        let written = head - self.head_at_lag;
        let passed = lagged.first - 1 - self.end_of_lag;
        let evicted = floor.saturating_sub(lagged.first);
        let cost = written.saturating_sub(passed).max(evicted);
        let end = (history.oldest_start(floor + 2 * cost) - 1).min(self.head_at_lag);
        self.head_at_lag = head;
        self.end_of_lag = lagged.last;
        end
    }

    fn receive(&mut self, mode: ReceiveMode) -> Result<Item, TryRecvError> {
        // A receive takes the whole queue, so that a watcher that cancels has room again.
        if self.watcher_is_dry() {
            self.queued.clear();
        }
        match mode {
            ReceiveMode::Try => self
                .watcher
                .try_recv()
                .map(|event| Item::Event((&event).into())),
            ReceiveMode::Batch => {
                let batch = self.watcher.try_recv_batch();
                batch.map(|batch| Item::Batch(batch.iter().map(Into::into).collect()))
            }
            ReceiveMode::Poll => match self
                .watcher
                .poll_recv(&mut Context::from_waker(Waker::noop()))
            {
                Poll::Ready(received) => Ok(Item::Event((&received?).into())),
                // A step of catching up may return nothing although more follows.
                Poll::Pending => Ok(Item::Event((&self.watcher.try_recv()?).into())),
            },
        }
    }

    /// Whether every event taken out of the queue has been received.
    fn watcher_is_dry(&self) -> bool {
        self.watcher.len() == self.queued.iter().sum::<usize>()
    }

    /// Updates the expectations of a watcher that cancels.
    fn expect(&mut self, revision: Revision, changes: &[Change]) {
        let wanted = |change: &&Change| {
            self.spec.selector.matches(change.key()) && passes(self.spec.filter, change)
        };
        let matching = changes.iter().filter(wanted).count();
        let concerned = self.spec.cancels && !self.catching_up && revision >= self.trace.start;
        if matching == 0 || !concerned || self.ended.is_some() {
            return;
        }
        let queued: usize = self.queued.iter().sum();
        if queued == 0 || queued + matching <= self.spec.capacity {
            self.queued.push_back(matching);
        } else {
            self.ended = Some(EndReason::Overflow);
        }
    }

    /// Compares the end of the watcher, which is defined at any time.
    fn compare(&mut self) -> Result<(), String> {
        // The model does not see when a catch-up ends. From then on the watcher can overflow.
        if self.catching_up && self.spec.cancels {
            self.ended = self.watcher.end_reason();
        }
        if self.watcher.end_reason() != self.ended {
            return Err(format!(
                "{:?} ended with {:?}, and {:?} was due",
                self.spec,
                self.watcher.end_reason(),
                self.ended
            ));
        }
        Ok(())
    }

    /// Checks a watcher without a queued event: it has received everything.
    fn check_empty(&mut self, last: Revision) -> Result<(), String> {
        let progress = self.watcher.progress();
        self.trace.items.push(Item::Progress(progress));
        if progress == last.max(self.trace.start - 1) {
            Ok(())
        } else {
            Err(format!("it is empty at {last} with progress {progress}"))
        }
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
