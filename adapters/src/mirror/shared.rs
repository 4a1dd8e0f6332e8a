//! The state that the handles of a mirror share with its driver.
//!
//! One mutex guards it. It is held to clone or swap a view, never while a view is built, dropped
//! or read. A reader checks the state under the lock of its list of wakers. The driver changes the state first, and
//! then takes the wakers, so a reader either sees a change or is woken for it.

use std::future::{Future, poll_fn};
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use kvwatch_core::{Listener, WakerList};
use parking_lot::Mutex;

use super::error::{Health, MirrorEnd, MirrorWaitError};
use super::past::{PastView, PastViews};
use super::signal::DriverSignal;
use super::view::View;
use crate::{EndReason, Hub, Revision, Selector};

pub(super) struct Shared<T> {
    pub(super) hub: Arc<Hub>,
    pub(super) selector: Selector,
    pub(super) driver: Arc<DriverSignal>,
    state: Mutex<State<T>>,
    /// The readers that wait for a revision.
    readers: WakerList,
    /// The readers that wait for a change. They have no order, because almost every change ends the wait of all.
    change_readers: WakerList,
}

struct State<T> {
    /// The state that readers see. `None` before the first read of the store, and once it is withdrawn.
    view: Option<View<T>>,
    /// The revision of the last view, even if that is withdrawn.
    applied: Option<Revision>,
    /// The view was withdrawn, or the first read will never succeed.
    is_withdrawn: bool,
    past: PastViews<T>,
    /// The store is read again, because the view lacks events.
    is_resyncing: bool,
    /// How many reads of the store have failed in a row, and the last error.
    failing: Option<(u32, Arc<str>)>,
    /// Set once, by the driver.
    end: Option<MirrorEnd>,
}

/// What a reader waits for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wanted {
    /// A state at this revision or a later one.
    Revision(Revision),
    /// A state that has changed after this revision.
    ChangeAfter(Revision),
}

impl Wanted {
    pub(super) fn is_met_by<T>(self, view: &View<T>) -> bool {
        match self {
            Self::Revision(wanted) => view.revision >= wanted,
            Self::ChangeAfter(revision) => view.changed > revision,
        }
    }

    /// The lowest revision at which the wait can end.
    pub(super) fn revision(self) -> Revision {
        match self {
            Self::Revision(wanted) => wanted,
            Self::ChangeAfter(revision) => revision.saturating_add(1),
        }
    }
}

impl<T> State<T> {
    /// The outcome of a wait. `None` if the reader has to wait.
    fn outcome(&self, wanted: Wanted) -> Option<Result<View<T>, MirrorWaitError>> {
        if let Some(view) = &self.view
            && wanted.is_met_by(view)
        {
            return Some(Ok(view.clone()));
        }
        self.end.map(|end| {
            Err(MirrorWaitError::Closed {
                wanted: wanted.revision(),
                applied: self.applied,
                end,
            })
        })
    }
}

impl<T> Shared<T> {
    pub(super) fn new(hub: Hub, selector: Selector, past_views: usize) -> Self {
        let hub = Arc::new(hub);
        Self {
            driver: Arc::new(DriverSignal::new(Arc::downgrade(&hub))),
            hub,
            selector,
            state: Mutex::new(State {
                view: None,
                applied: None,
                is_withdrawn: false,
                past: PastViews::new(past_views),
                is_resyncing: false,
                failing: None,
                end: None,
            }),
            readers: WakerList::default(),
            change_readers: WakerList::default(),
        }
    }
}

/// For handles.
impl<T> Shared<T> {
    pub(super) fn view(&self) -> Option<View<T>> {
        self.state.lock().view.clone()
    }

    pub(super) fn has_view(&self) -> bool {
        self.state.lock().view.is_some()
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.state.lock().is_withdrawn
    }

    /// The state at a revision, if it is the current one or one of the past views.
    pub(super) fn view_at(&self, revision: Revision) -> Option<View<T>> {
        let state = self.state.lock();
        let current = state.view.as_ref()?;
        if revision > current.revision {
            return None;
        }
        current.at(revision).or_else(|| state.past.at(revision))
    }

    pub(super) fn end_reason(&self) -> Option<MirrorEnd> {
        self.state.lock().end
    }

    pub(super) fn health(&self) -> Health {
        let state = self.state.lock();
        match (state.end, &state.failing) {
            (Some(end), _) => Health::Ended(end),
            (None, Some((reads, error))) => Health::Failing {
                reads: *reads,
                error: Arc::clone(error),
            },
            (None, None) if state.view.is_none() => Health::Loading,
            (None, None) if state.is_resyncing => Health::Resyncing,
            (None, None) => Health::Following,
        }
    }

    pub(super) fn listen(&self, wanted: Wanted) -> Listener {
        match wanted {
            Wanted::Revision(revision) => self.readers.listen(revision),
            Wanted::ChangeAfter(_) => self.change_readers.listen(0),
        }
    }

    pub(super) fn poll_wait(
        &self,
        wanted: Wanted,
        listener: &Listener,
        cx: &Context<'_>,
    ) -> Poll<Result<View<T>, MirrorWaitError>> {
        let mut is_lowest = false;
        let polled = listener.poll(cx.waker(), |lowest| {
            if let Wanted::Revision(revision) = wanted {
                is_lowest = lowest.is_none_or(|lowest| revision < lowest);
            }
            self.state.lock().outcome(wanted)
        });
        // The driver waits for the lowest revision only, and proceeds to the next by itself. It needs a wake only if
        // this revision is the new lowest.
        if polled.is_pending() && is_lowest {
            self.driver.wake();
        }
        polled
    }
}

/// For the driver.
impl<T> Shared<T> {
    /// Shows a new view to readers, with those that were the state before it, and wakes the readers
    /// that waited for it. There is a new view only when no read is failing, so the failures end in
    /// the same step: a reader that waited for the view finds the mirror healthy.
    pub(super) fn set_view(&self, view: View<T>, past: Vec<PastView<T>>) {
        let mut state = self.state.lock();
        let revision = view.revision;
        let has_changed = state
            .view
            .as_ref()
            .is_none_or(|old| old.changed < view.changed);
        state.applied = Some(revision);
        let old = state.view.replace(view);
        let removed = state.past.add(past);
        let failing = state.failing.take();
        state.is_resyncing = false;
        drop(state);
        let reached = self.readers.take_up_to(revision);
        let changed = has_changed.then(|| self.change_readers.take_all());
        self.hub.wake(reached.chain(changed.into_iter().flatten()));
        // Only now, so that no reader waits while a large map is freed.
        drop((old, removed, failing));
    }

    /// Records that the store is read again. The next view ends that.
    pub(super) fn start_resync(&self) {
        self.state.lock().is_resyncing = true;
    }

    /// Records that a read of the store failed.
    pub(super) fn read_failed(&self, error: String) {
        let mut state = self.state.lock();
        let reads = state.failing.as_ref().map_or(0, |(reads, _)| *reads);
        let old = state
            .failing
            .replace((reads.saturating_add(1), error.into()));
        drop(state);
        drop(old);
    }

    /// Records the end, unless one is recorded, and wakes every reader that waits. If `withdraws` is set, readers
    /// lose all views in the same step.
    pub(super) fn end(&self, end: MirrorEnd, withdraws: bool) {
        let mut state = self.state.lock();
        if state.end.is_some() {
            return;
        }
        state.end = Some(end);
        state.is_withdrawn = withdraws;
        let withdrawn = withdraws.then(|| {
            let past = mem::replace(&mut state.past, PastViews::new(0));
            (state.view.take(), past)
        });
        drop(state);
        let readers = self.readers.take_all();
        self.hub.wake(readers.chain(self.change_readers.take_all()));
        drop(withdrawn);
    }

    /// Completes with the reason once the mirror was asked to end, or the engine has ended.
    pub(super) async fn ended(&self) -> EndReason {
        self.ended_for(|_| true).await
    }

    /// Completes with the reason once the mirror must end whatever its driver does: it was asked to
    /// end, or the store is put back to another state. After any other end of the engine the store goes on,
    /// and can be read.
    pub(super) async fn interrupted(&self) -> EndReason {
        self.ended_for(|reason| reason == EndReason::SourceReset)
            .await
    }

    /// Completes once the mirror was asked to end, or the engine has ended for a reason that counts.
    async fn ended_for(&self, counts: impl Fn(EndReason) -> bool) -> EndReason {
        let mut engine_ended = pin!(self.hub.ended());
        let mut end = None;
        poll_fn(|cx| {
            if self.driver.register(cx.waker()) {
                return Poll::Ready(EndReason::Closed);
            }
            if end.is_none()
                && let Poll::Ready(reason) = engine_ended.as_mut().poll(cx)
            {
                end = Some(reason);
            }
            end.filter(|it| counts(*it))
                .map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// The lowest revision that a reader waits for.
    pub(super) fn lowest_wanted(&self) -> Option<Revision> {
        self.readers.lowest()
    }
}
