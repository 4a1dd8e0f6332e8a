//! The state machine that keeps a mirror up to date.
//!
//! | phase | what a step does | next phase |
//! | --- | --- | --- |
//! | reading | reads the store | following, if the read fits; reading, if it failed; ended, if closed or if the store is put back to another state |
//! | following | waits for the watcher or for a request of a reader, and applies the available events | reading, on a lag of events not applied yet, or if decoding panicked; ended, on the end of the watcher or a close |
//! | ended | returns the end again | ended |
//!
//! No event is missed: the watcher is registered before the store is read, and delivers from
//! `at_least + 1` on, or from an earlier revision. A read at `at_least` or later connects to it.
//! For an older read the watcher is replaced by one that starts right after the read, or the read
//! is refused.
//!
//! No event is applied twice: events up to the revision of the view are skipped.
//!
//! Both rules need the read's place among the events. If the engine assigns the revisions, that place is
//! unknown, and the read must first [catch up](super::catch_up). It does so at the start of the following phase.
//!
//! A lag that heals needs no read, if the view stands right before it: the next transaction brings
//! the difference. Until that is applied the view keeps its revision, because no state within the
//! lag is known. A view that was read within the lag is read again.
//!
//! Each view is a state of the engine's history. [`Publisher::reset`](crate::Publisher::reset) ends
//! the engine before the store is put back to another state, so a read is discarded if the engine
//! has ended for that reason. After a shutdown the store goes on, and so does the read.

mod reading;

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::thread;

use super::catch_up::CatchUp;
use super::decode::Decode;
use super::error::{Health, MirrorEnd, MirrorError};
use super::options::MirrorOptions;
use super::past::PastView;
use super::shared::Shared;
use super::snapshot::SnapshotReader;
use super::step::Step;
use super::view::View;
use super::within::WithinCheck;
use crate::poll_budget::reads_a_step;
use crate::{EndReason, Hub, Lagged, Reached, RecvError, Revision, Selector, WatchError, Watcher};

/// The result of a step, or `None` if the work has no news for the caller yet.
pub(super) type Outcome<R> = Result<Option<Step>, MirrorError<<R as SnapshotReader>::Error>>;

/// Reads the store, follows the watcher and shows the result to readers.
pub(super) struct Updater<R, T> {
    pub(super) watcher: Watcher,
    options: MirrorOptions,
    reader: R,
    decode: Box<dyn Decode<T>>,
    shared: Arc<Shared<T>>,
    /// The state that readers see, and that the next step changes.
    pub(super) view: View<T>,
    /// Whether readers have got a first state.
    has_state: bool,
    pub(super) phase: Phase,
    /// A read that readers do not see yet.
    catch_up: Option<CatchUp<T>>,
    reads: Reads,
    within: WithinCheck,
    /// The revision of the transaction that heals the last lag, until it is applied.
    healing: Option<Revision>,
    /// The dispatch of the lowest revision that a reader waits for. The watcher does not report
    /// revisions that its selector does not match.
    dispatched: Option<(Revision, Reached)>,
}

/// What earlier reads have shown about the store's revisions.
#[derive(Default)]
struct Reads {
    /// The number of the last read, if it was trusted although the hub had not reached it.
    trusted_ahead: Option<Revision>,
    /// The highest `at_least` for which an older read has replaced the watcher.
    rewound_for: Revision,
    /// The last read was refused because the store seems to be behind.
    is_behind: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Phase {
    Reading { at_least: Revision },
    Following,
    Ended(EndReason),
}

impl<R: SnapshotReader, T> Updater<R, T> {
    /// Registers the watcher.
    pub(super) fn new(
        hub: &Hub,
        selector: Selector,
        options: MirrorOptions,
        reader: R,
        decode: Box<dyn Decode<T>>,
    ) -> Result<Self, WatchError> {
        let watcher = hub.watch_with(&selector, options.watch_options())?;
        let at_least = watcher.start_revision() - 1;
        let shared = Shared::new(hub.clone(), selector, options.past_views);
        Ok(Self {
            watcher,
            options,
            reader,
            decode,
            shared: Arc::new(shared),
            view: View::empty(0),
            has_state: false,
            phase: Phase::Reading { at_least },
            catch_up: None,
            reads: Reads::default(),
            within: WithinCheck::default(),
            healing: None,
            dispatched: None,
        })
    }

    /// Waits until there is something to do, and does it. Cancel safe.
    pub(super) async fn step(&mut self) -> Result<Step, MirrorError<R::Error>> {
        loop {
            let step = match self.phase {
                Phase::Reading { at_least } => self.read_store(at_least).await?,
                _ => poll_fn(|cx| self.poll_following(cx)).await?,
            };
            if let Some(step) = step {
                return Ok(step);
            }
        }
    }

    /// Shows the view to readers, with the states before it that were not shown.
    fn show(&mut self, mut past: Vec<PastView<T>>) {
        // A hub that follows a remote store changes its epoch when that store restarts.
        self.view.epoch = self.shared.hub.epoch();
        for past in &mut past {
            past.view.epoch = self.view.epoch;
        }
        self.shared.set_view(self.view.clone(), past);
    }

    /// One step of the phases following and ended. Returns `None` if the store must be read first.
    pub(super) fn poll_following(&mut self, cx: &mut Context<'_>) -> Poll<Outcome<R>> {
        loop {
            match self.phase {
                Phase::Ended(reason) => return Poll::Ready(Step::ended(reason).map(Some)),
                Phase::Reading { .. } => return Poll::Ready(Ok(None)),
                Phase::Following => {}
            }
            if self.shared.driver.register(cx.waker()) {
                return Poll::Ready(self.end(EndReason::Closed).map(Some));
            }
            let polled = self.watcher.poll_ready(cx);
            let step = match self.catch_up.take() {
                Some(catch_up) => ready!(self.poll_catch_up(catch_up, polled, cx))?,
                None => ready!(self.receive(polled, cx))?,
            };
            if step.is_some() {
                return Poll::Ready(Ok(step));
            }
            if reads_a_step(&self.watcher) {
                // The store was read for long, and the watcher may stand far behind it.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    /// Handles what the watcher reports. `None` if all of it was applied before.
    fn receive(
        &mut self,
        polled: Poll<Result<(), RecvError>>,
        cx: &mut Context<'_>,
    ) -> Poll<Outcome<R>> {
        let Poll::Ready(polled) = polled else {
            self.advance_to_progress();
            self.poll_dispatched(cx);
            return Poll::Pending;
        };
        self.check_numbering();
        Poll::Ready(match polled {
            // The events stay in the watcher until the store is read.
            Ok(()) if matches!(self.phase, Phase::Reading { .. }) => Ok(None),
            Ok(()) => Ok(self.apply_batch()),
            Err(RecvError::Lagged(lagged)) => Ok(self.handle_lag(lagged)),
            Err(RecvError::Closed(reason)) => {
                self.advance_to_progress();
                self.end(reason).map(Some)
            }
        })
    }

    fn handle_lag(&mut self, lagged: Lagged) -> Option<Step> {
        // The lowest revision of a state that needs no event of the lag.
        let known = lagged.last + u64::from(lagged.heals);
        if known <= self.view.revision {
            return None;
        }
        if lagged.heals && self.view.newest_commit() < lagged.first {
            self.healing = Some(known);
        } else {
            self.phase = Phase::Reading { at_least: known };
        }
        Some(Step::Lagged(lagged))
    }

    /// Applies the available events, which are whole revisions, and shows them together.
    fn apply_batch(&mut self) -> Option<Step> {
        let keeps_past = self.options.past_views > 0;
        let batch = self.watcher.try_recv_batch().ok()?;
        let known = self.view.revision;
        if !keeps_past
            && batch.last_revision() > known
            && let Some(shown) = self.decode.undecoded(&self.view)
            && let Some(view) =
                stores_own_state(&self.reader, &self.shared.hub, batch.last_revision())
            && self.within.is_within(&view, shown, &self.shared.selector)
        {
            let events = batch.iter().filter(|it| it.revision() > known).count();
            let revision = view.revision;
            drop(batch);
            self.healing = None;
            self.view = self.decode.read(view);
            self.show(Vec::new());
            return Some(Step::Applied { events, revision });
        }
        // If decoding panics, the batch is lost, and the next step reads the store again.
        self.phase = Phase::Reading {
            at_least: batch.last_revision(),
        };
        let mut view = self.view.clone();
        let mut events = 0;
        let mut past = Vec::new();
        for transaction in batch.transactions() {
            let revision = transaction.revision();
            if revision <= view.revision {
                // The snapshot contains it.
                continue;
            }
            let old = keeps_past.then(|| view.clone());
            let known = view.revision;
            let mut has_changed = false;
            for event in transaction.iter() {
                let is_held = self.decode.insert(event, &mut view.map);
                has_changed |= is_held || view.map.remove(event.key());
                events += 1;
            }
            // No state within a lag is known.
            let upto = match self.healing.take() {
                Some(_) => known,
                None => revision - 1,
            };
            view.revision = revision;
            if has_changed || upto < revision - 1 {
                view.changed = revision;
                past.extend(old.map(|view| PastView { view, upto }));
            }
        }
        drop(batch);
        self.phase = Phase::Following;
        if events == 0 {
            return None;
        }
        self.view = view;
        self.show(past);
        let revision = self.view.revision;
        Some(Step::Applied { events, revision })
    }

    /// Moves the revision of the view to the watcher's progress. The watcher holds no event, so no
    /// revision up to its progress changes the view.
    fn advance_to_progress(&mut self) {
        let progress = self.watcher.progress();
        if self.healing.is_some_and(|healed| progress < healed) || progress <= self.view.revision {
            return;
        }
        let mut past = Vec::new();
        if self.healing.take().is_some() {
            let upto = self.view.revision;
            if self.options.past_views > 0 {
                let view = self.view.clone();
                past.push(PastView { view, upto });
            }
            self.view.changed = progress;
        }
        self.view.revision = progress;
        self.show(past);
    }

    /// Polls the dispatch of the revisions that readers wait for, so that this task is woken for a
    /// revision that the selector does not match too. The watcher holds no event at this point.
    fn poll_dispatched(&mut self, cx: &mut Context<'_>) {
        while let Some(wanted) = self.shared.lowest_wanted() {
            if self.poll_reached(wanted, cx).is_pending() {
                return;
            }
            self.advance_to_progress();
            if self.view.revision < wanted {
                // The watcher has received an event or its end since, and has woken this task.
                break;
            }
        }
        self.dispatched = None;
    }

    /// Polls until a revision is dispatched, or the engine has ended.
    fn poll_reached(&mut self, wanted: Revision, cx: &mut Context<'_>) -> Poll<()> {
        let (_, dispatched) = match self.dispatched.take() {
            Some(waiting) if waiting.0 == wanted => self.dispatched.insert(waiting),
            _ => self
                .dispatched
                .insert((wanted, self.shared.hub.wait_for_async(wanted))),
        };
        let _ended = ready!(Pin::new(dispatched).poll(cx));
        self.dispatched = None;
        Poll::Ready(())
    }

    fn end(&mut self, reason: EndReason) -> Result<Step, MirrorError<R::Error>> {
        self.phase = Phase::Ended(reason);
        self.dispatched = None;
        self.watcher.close();
        // After a reset, the view may hold rows that the store has lost.
        let withdraws = reason == EndReason::SourceReset && !self.options.keeps_view;
        self.shared.end(MirrorEnd::Watch(reason), withdraws);
        Step::ended(reason)
    }
}

impl<R, T> Updater<R, T> {
    pub(super) fn shared(&self) -> &Arc<Shared<T>> {
        &self.shared
    }

    /// Whether the last read was refused because the store seems to be behind the engine.
    pub(super) fn is_store_behind(&self) -> bool {
        self.reads.is_behind
    }
}

impl<R, T> Drop for Updater<R, T> {
    fn drop(&mut self) {
        // A panic of the reader or the decoder leaves this phase behind.
        let has_panicked = thread::panicking() && matches!(self.phase, Phase::Reading { .. });
        let has_failed = has_panicked || matches!(self.shared.health(), Health::Failing { .. });
        let is_reset = self.shared.hub.end_reason() == Some(EndReason::SourceReset);
        let withdraws = (has_failed || is_reset) && !self.options.keeps_view;
        if withdraws && has_failed {
            tracing::error!(
                "a mirror has no state, because its driver was dropped after a failed read"
            );
        }
        self.shared.end(MirrorEnd::Dropped, withdraws);
    }
}

/// The state that the store keeps in memory, if it is at a published revision of `at_least` or later.
fn stores_own_state(reader: &impl SnapshotReader, hub: &Hub, at_least: Revision) -> Option<View> {
    // Read first: a store that counts ahead could otherwise give a state the number of a later publish.
    let published = hub.revision();
    let view = reader.in_memory()?.into_view();
    // The hub must accept the view's bookmark. Once it has ended, the state may belong to another history.
    let is_published = (at_least..=published).contains(&view.revision);
    (is_published && hub.end_reason().is_none()).then_some(view)
}
