//! A state followed by its changes, in one stream.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use kvwatch_core::Numbering;

use super::error::{MirrorEnd, MirrorWaitError, WatchStateError};
use super::handle::{Applied, Mirror};
use super::view::View;
use crate::receives::{AfterState, Next, ReceiveState};
use crate::{Bookmark, EndReason, Event, RecvError, Selector, Watcher};

/// An item of a [`StateWatcher`].
///
/// ```
/// # use kvwatch::{Builder, Change, Selector};
/// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest, StateEvent, View};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// # std::thread::spawn(move || driver.run());
/// let mut events = mirror.watch_state(Selector::all())?;
/// # publisher.publish(Change::put("a", "1"))?;
/// # drop(publisher);
/// let mut state = View::default();
/// for event in events.iter() {
///     match event? {
///         StateEvent::State(view) => state = view,
///         StateEvent::Change(event) => state.apply(event.as_ref()),
///     }
/// }
/// assert_eq!(state.get("a").unwrap(), "1");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub enum StateEvent {
    /// The whole state, which replaces everything received before.
    State(View),
    /// A change to the previous state.
    Change(Event),
}

/// Delivers the state of some keys, and then each change to them in order. Returned by
/// [`Mirror::watch_state`].
///
/// No change is lost between the state and the changes. None is repeated, unless the engine assigns the revisions and the
/// mirror has [read a commit before its publish](crate::mirror#what-readers-see). After missed events, the watcher
/// delivers the whole state again instead of an error. [`View::diff`] finds the changed keys.
///
/// - **Lagging:** a slow consumer delays nobody, and catches up from the history. If the history no
///   longer has the next event, it gets the whole state again.
/// - **Dropping** it unregisters its watcher. The mirror continues.
/// - **The mirror's driver:** changes arrive without the driver, but a whole state must wait until the driver has
///   reached it. If the driver was dropped before that, the watcher ends with [`EndReason::Closed`]. If the driver was
///   dropped after a failed read of the store, the watcher ends with [`EndReason::Failed`] instead.
/// - **Closing:** after the publisher is dropped, everything published is delivered, and then the end.
///
/// ```
/// use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest, StateEvent};
/// use kvwatch::{Builder, Change, Selector};
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("app/"), read)?;
/// std::thread::spawn(move || driver.run());
/// publisher.publish(Change::put("app/a", "1"))?;
///
/// let mut events = mirror.watch_state(Selector::prefix("app/"))?;
/// match events.recv()? {
///     StateEvent::State(view) => assert_eq!(view.get("app/a").unwrap(), "1"),
///     StateEvent::Change(event) => panic!("a change without a state: {event:?}"),
/// }
/// publisher.publish(Change::put("app/a", "2"))?;
/// drop(publisher);
/// for event in events.iter() {
///     if let StateEvent::Change(event) = event? {
///         assert_eq!(event.value().unwrap(), "2");
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "a watcher that is dropped is unregistered"]
pub struct StateWatcher {
    mirror: Mirror,
    changes: AfterState,
    /// The wait for a state that must be delivered before any further event.
    loading: Option<Applied>,
    receives: ReceiveState,
}

impl Mirror {
    /// Watches the state of some of this mirror's keys, and then their changes. All state watchers
    /// share the mirror's data, and none reads the store.
    ///
    /// # Errors
    /// [`NotMirrored`](WatchStateError::NotMirrored) if the selector matches keys that this mirror
    /// does not hold; [`Watch`](WatchStateError::Watch) if the watch is refused.
    pub fn watch_state(
        &self,
        selector: impl Into<Selector>,
    ) -> Result<StateWatcher, WatchStateError> {
        let selector = selector.into();
        let mirrored = self.selector();
        if !mirrored.covers(&selector) {
            return Err(WatchStateError::NotMirrored {
                wanted: selector,
                mirrored: mirrored.clone(),
            });
        }
        Ok(StateWatcher {
            changes: AfterState::new(self.hub().watch(selector)?),
            loading: None,
            mirror: self.clone(),
            receives: ReceiveState::default(),
        })
    }
}

impl StateWatcher {
    /// Polls for the next state or change. Its error is never a lag.
    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<StateEvent, RecvError>> {
        let revision = match ready!(self.changes.poll(cx)).map_err(RecvError::Closed)? {
            Next::Change(event) if self.state_contains(&event) => {
                self.changes.delivered(self.changes.may_contain_up_to);
                return self.poll_item(cx);
            }
            Next::Change(event) => return Poll::Ready(Ok(StateEvent::Change(event))),
            Next::State(revision) => revision,
        };
        let wait = || self.mirror.wait_for_async(revision);
        let loaded = ready!(Pin::new(self.loading.get_or_insert_with(wait)).poll(cx));
        Poll::Ready(self.load(loaded).map(StateEvent::State))
    }

    /// Whether the state was read before the first publish, which has now shown that its number was right.
    fn state_contains(&self, event: &Event) -> bool {
        event.revision() <= self.changes.may_contain_up_to
            && self.mirror.hub().numbering() == Numbering::Store
    }

    pub(crate) fn watcher(&mut self) -> Option<&mut Watcher> {
        Some(self.changes.get_mut())
    }

    fn position(&self) -> Bookmark {
        self.changes.bookmark()
    }

    fn load(&mut self, loaded: Result<View, MirrorWaitError>) -> Result<View, RecvError> {
        match loaded {
            Ok(view) => {
                self.loading = None;
                self.changes.delivered(view.revision());
                self.changes.may_contain_up_to = view.may_contain_up_to;
                if view.awaits_reload {
                    // The next events could take values back, so the next state replaces them.
                    self.changes.needs_state(view.revision, view.revision + 1);
                }
                Ok(if self.selector() == self.mirror.selector() {
                    view
                } else {
                    view.into_matching(self.selector())
                })
            }
            Err(MirrorWaitError::Closed {
                end: MirrorEnd::Watch(reason),
                ..
            }) => Err(RecvError::Closed(reason)),
            Err(_) if self.mirror.is_withdrawn() => Err(RecvError::Closed(EndReason::Failed)),
            Err(_) => Err(RecvError::Closed(EndReason::Closed)),
        }
    }

    /// The keys that this watcher covers.
    #[must_use]
    pub fn selector(&self) -> &Selector {
        self.changes.get_ref().selector()
    }
}

crate::impl_receives!(StateWatcher, StateEvent);

impl fmt::Debug for StateWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateWatcher")
            .field("changes", &self.changes)
            .field("loading", &self.loading)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::ptr;

    use crate::mirror::{Mirror, Snapshot, SnapshotRequest, StateEvent};
    use crate::{Builder, Selector};

    #[test]
    fn partial_state_shares_the_mirrors_nodes() {
        let (_publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let read = |_: SnapshotRequest| {
            let mut snapshot = Snapshot::at(0);
            snapshot.extend((0..30_000).map(|nth| (format!("{nth:05}"), "v")));
            Ok::<_, String>(snapshot)
        };
        let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
        driver.step().unwrap();
        let whole = mirror.view().unwrap();
        let union = Selector::any(["03", "1", "27"].map(Selector::prefix));
        for (keys, rows) in [(Selector::prefix("1"), 10_000), (union, 12_000)] {
            let Ok(StateEvent::State(part)) = mirror.watch_state(keys).unwrap().recv() else {
                panic!("the state comes first");
            };
            assert_eq!(part.len(), rows);
            let copied = part
                .entries()
                .filter(|(key, entry)| !ptr::eq(*entry, whole.entry(key).unwrap()))
                .count();
            assert!(copied < 200, "{copied} rows were copied");
        }
    }

    #[test]
    fn partial_state_has_exactly_the_matching_keys() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut key =
            || Vec::from_iter((0..random.u8(1..5)).map(|_| [0, 1, 7, 255][random.usize(..4)]));
        let mut snapshot = Snapshot::at(0);
        snapshot.extend((0..500).map(|_| (key(), "v")));
        let view = snapshot.into_view();
        for _ in 0..300 {
            let start = key();
            let end = [start.clone(), key()].concat();
            let keys = Selector::any([
                Selector::exact(key()),
                Selector::exact(key()),
                Selector::prefix(key()),
                Selector::prefix(key()),
                Selector::range(start..end),
                Selector::from_key(key()),
            ]);
            let part = view.clone().into_matching(&keys);
            assert!(
                part.iter()
                    .eq(view.iter().filter(|(key, _)| keys.matches(key)))
            );
        }
    }
}
