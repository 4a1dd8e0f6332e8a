//! The state that a sink shares with its consumers, and the timer that tells them when its proof of freshness expires.
//!
//! The follower reports a status, and consumers see that status unless it is live with an expired proof. Each read
//! compares the age, so only waiters need the timer. The list of wakers is locked before `state`, and
//! `state` before `age`.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{mem, thread};

use bytes::Bytes;
use kvwatch_core::{WakerList, wake_tasks};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::freshness::{Freshness, Probes};
use super::reader::SourceReader;
use super::status::{SourceError, Status};
use crate::{Hub, Revision};

/// The timer notices a suspend, and that nobody waits any more, within this time.
const LONGEST_SLEEP: Duration = Duration::from_secs(1);

/// The target of the log events that a source repeats if it derives from another one, so that a program can omit them.
pub(super) const LAYER_TARGET: &str = "kvwatch::source::layer";

pub(super) struct Shared {
    pub(super) state: Observed<SourceState>,
    /// Kept apart from `state`, because it changes with each transaction and wakes nobody.
    pub(super) resume_token: Mutex<Option<Bytes>>,
    /// The freshness for which its waiters were last woken.
    pub(super) announced: Observed<Option<Freshness>>,
    age: Mutex<Age>,
    timer: Condvar,
}

pub(super) struct SourceState {
    pub(super) hub: Hub,
    /// What the follower has reported.
    pub(super) status: Status,
    pub(super) reader: SourceReader,
    /// The source whose hub this source shows, if it has no publisher.
    pub(super) origin: Option<Arc<Shared>>,
    pub(super) is_closed: bool,
    pub(super) close_reason: Option<SourceError>,
}

#[derive(Default)]
struct Age {
    newest: Option<Freshness>,
    /// The proofs of the current hub, for consumers that are behind it.
    by_revision: Probes<Revision>,
    /// Set by the first reader of an expired proof, and cleared by a valid proof. The status is equal in between.
    behind_since: Option<Instant>,
    /// Whether the log has said that the source is behind.
    is_logged: bool,
    waiters: usize,
    has_timer: bool,
}

impl Age {
    fn check(&mut self) -> Option<Instant> {
        if self.behind_since.is_none() {
            let expired = self.newest.filter(Freshness::is_stale);
            self.behind_since = expired.as_ref().map(Freshness::stale_since);
        }
        self.behind_since
    }
}

impl Shared {
    pub(super) fn new(hub: Hub, reader: SourceReader) -> Arc<Self> {
        let state = SourceState {
            hub,
            status: Status::Live.stale(SourceError::new("the source is starting")),
            reader,
            origin: None,
            is_closed: false,
            close_reason: None,
        };
        Arc::new(Self {
            state: Observed::new(state),
            resume_token: Mutex::default(),
            announced: Observed::new(None),
            age: Mutex::default(),
            timer: Condvar::new(),
        })
    }

    /// The status that consumers see.
    pub(super) fn status(&self, state: &SourceState) -> Status {
        match &state.status {
            Status::Live => self.age.lock().check().map_or(Status::Live, Status::behind),
            reported => reported.clone(),
        }
    }

    /// Ends a reported outage. If the proof has expired, the outage continues as "only behind".
    pub(super) fn set_live(&self) {
        let since = self.state.read(|state| state.status.since());
        let mut age = self.age.lock();
        age.behind_since = age.check().map(|expiry| expiry.min(since));
        drop(age);
        self.state.set(|state| &mut state.status, Status::Live);
        self.log_age();
    }

    pub(super) fn set_hub(&self, hub: Hub) {
        self.age.lock().by_revision = Probes::default();
        self.state.set(|state| &mut state.hub, hub);
    }

    pub(super) fn freshness(&self) -> Option<Freshness> {
        self.age.lock().newest
    }

    pub(super) fn freshness_at(&self, revision: Revision) -> Option<Freshness> {
        self.age.lock().by_revision.get(revision)
    }

    pub(super) fn set_freshness(self: &Arc<Self>, revision: Revision, new: Option<Freshness>) {
        let mut age = self.age.lock();
        let before = age.check();
        age.newest = new;
        match new {
            Some(new) => age.by_revision.push(revision, new),
            None => age.by_revision = Probes::default(),
        }
        if !new.is_some_and(|new| new.is_stale()) {
            age.behind_since = None;
        }
        let has_status_changed = age.check() != before;
        self.start_timer(age);
        if has_status_changed {
            self.wake_waiters();
        }
        if has_status_changed || self.announced.read(|old| has_moved(*old, new)) {
            self.announced.set(|announced| announced, new);
            self.timer.notify_one();
        }
    }

    /// Announces that the age has changed the status.
    fn wake_waiters(&self) {
        self.state.notify();
        self.log_age();
    }

    fn log_age(&self) {
        // An origin logs for itself.
        if self
            .state
            .read(|state| !state.status.is_live() || state.origin.is_some())
        {
            return;
        }
        let mut age = self.age.lock();
        let behind_since = age.check();
        let was_logged = mem::replace(&mut age.is_logged, behind_since.is_some());
        drop(age);
        match behind_since {
            Some(since) if !was_logged => {
                tracing::warn!(target: LAYER_TARGET, "the source is {}", Status::behind(since));
            }
            None if was_logged => tracing::info!("the source has caught up"),
            _ => {}
        }
    }

    /// Keeps the timer running until the result is dropped.
    pub(super) fn add_waiter(self: &Arc<Self>) -> TimerGuard<'_> {
        let mut age = self.age.lock();
        age.waiters += 1;
        self.start_timer(age);
        TimerGuard(self)
    }

    fn start_timer(self: &Arc<Self>, mut age: MutexGuard<'_, Age>) {
        if age.has_timer || age.waiters == 0 || age.newest.is_none() {
            return;
        }
        age.has_timer = true;
        drop(age);
        let shared = Arc::clone(self);
        let thread = thread::Builder::new().name("kvwatch-age".to_owned());
        if let Err(error) = thread.spawn(move || shared.run_timer()) {
            // The next proof or waiter tries again.
            self.age.lock().has_timer = false;
            tracing::warn!(%error, "cannot start a thread: waiters may hear late of a stale source");
        }
    }

    fn run_timer(&self) {
        let mut woken_for = None;
        let mut age = self.age.lock();
        while let Some(newest) = age.newest.filter(|_| age.waiters > 0) {
            let behind_since = age.check();
            if behind_since.is_none() {
                woken_for = None;
                let left = newest.stale_after().saturating_sub(newest.age());
                self.timer.wait_for(&mut age, left.min(LONGEST_SLEEP));
            } else if behind_since == woken_for {
                self.timer.wait_for(&mut age, LONGEST_SLEEP);
            } else {
                woken_for = behind_since;
                MutexGuard::unlocked(&mut age, || self.wake_waiters());
            }
        }
        age.has_timer = false;
    }
}

/// Whether the difference is worth a wake-up. A follower may give thousands of proofs per second.
fn has_moved(old: Option<Freshness>, new: Option<Freshness>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => !old.is_close_to(&new),
        _ => old != new,
    }
}

pub(super) struct TimerGuard<'a>(&'a Shared);

impl Drop for TimerGuard<'_> {
    fn drop(&mut self) {
        self.0.age.lock().waiters -= 1;
    }
}

/// A value whose changes threads and tasks can wait for.
///
/// The closures run under a lock, so they must neither run nor drop anything of the user's.
pub(super) struct Observed<T> {
    value: Mutex<T>,
    waiters: WakerList,
}

impl<T> Observed<T> {
    pub(super) fn new(value: T) -> Self {
        Self {
            value: Mutex::new(value),
            waiters: WakerList::default(),
        }
    }

    pub(super) fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.value.lock())
    }

    /// Replaces one field, and wakes every waiter.
    pub(super) fn set<F>(&self, field: impl FnOnce(&mut T) -> &mut F, value: F) {
        let old = mem::replace(field(&mut self.value.lock()), value);
        self.notify();
        drop(old);
    }

    /// Wakes every waiter, so that it repeats its check.
    fn notify(&self) {
        wake_tasks(self.waiters.take_all());
    }

    /// Waits until `check` returns something.
    pub(super) async fn wait<R>(&self, check: impl Fn(&T) -> Option<R>) -> R {
        let listener = self.waiters.listen(0);
        poll_fn(|cx| listener.poll(cx.waker(), |_| self.read(&check))).await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn cancelled_wait_leaves_no_waker() {
        let observed = Observed::new(None::<u8>);
        assert_eq!(observed.wait(|it| *it).now_or_never(), None);
        assert_eq!(observed.waiters.take_all().count(), 0);
    }
}
