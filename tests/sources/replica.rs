//! Consumers that keep a copy of the database: mirrors and typed receivers.

use std::fmt::Debug;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::{self, LocalBoxStream, Stream, StreamExt};
use kvwatch::mirror::{MirrorDriver, MirrorError, SnapshotReader, StateEvent, Step, View};
use kvwatch::{Bookmark, Change, Revision, Selector};
use kvwatch_tests::CountingWaker;

use crate::ledger::Ledger;
use crate::runner::PATIENCE;
use crate::store::{State, apply, assert_same};

/// The errors that a typed receiver may yield between the end of its process and its own.
const LAST_ERRORS: usize = 3;

/// An item of a [`Receiver`].
pub(crate) enum Update {
    /// The state of a mirror after a step.
    View(Option<View>),
    Content(State),
    Change(Change),
    Error(String),
}

impl Update {
    pub(crate) fn error(error: impl Debug) -> Self {
        Self::Error(format!("{error:?}"))
    }
}

impl From<StateEvent> for Update {
    fn from(event: StateEvent) -> Self {
        match event {
            StateEvent::State(view) => Self::Content(state_of(&view, Bytes::clone)),
            StateEvent::Change(event) => Self::Change(match event.value_bytes() {
                Some(value) => Change::put(event.key_bytes(), value),
                None => Change::delete(event.key_bytes()),
            }),
        }
    }
}

/// A mirror or a typed receiver, as a stream.
pub(crate) trait Receiver {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Update>>;

    fn bookmark(&self) -> Option<Bookmark> {
        None
    }
}

impl Receiver for LocalBoxStream<'static, Update> {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Update>> {
        self.poll_next_unpin(cx)
    }
}

/// A receiver without bookmarks.
pub(crate) fn from_stream(updates: impl Stream<Item = Update> + 'static) -> Box<dyn Receiver> {
    Box::new(updates.boxed_local())
}

/// A receiver that steps the driver of a mirror.
pub(crate) fn from_mirror<R>(driver: MirrorDriver<R>) -> Box<dyn Receiver>
where
    R: SnapshotReader<Error: Debug> + 'static,
{
    from_stream(stream::unfold(driver, async |mut driver| {
        let update = match driver.step_async().await {
            Ok(Step::Ended(_)) | Err(MirrorError::Ended(_)) => return None,
            Ok(_) => Update::View(driver.mirror().view()),
            Err(error) => Update::error(error),
        };
        Some((update, driver))
    }))
}

pub(crate) fn state_of(view: &View, decode: fn(&Bytes) -> Bytes) -> State {
    let entries = view.iter().map(|(key, value)| (key.clone(), decode(value)));
    entries.collect()
}

/// A bookmark, and the state of its consumer when it was handed out.
#[derive(Clone)]
pub(crate) struct Saved {
    pub(crate) bookmark: Bookmark,
    pub(crate) state: Rc<State>,
    /// Whether a typed receiver has handed it out, and so a typed receiver resumes from it.
    pub(crate) is_typed: bool,
}

/// A receiver, and the state that it has built.
pub(crate) struct Replica {
    name: String,
    receiver: Box<dyn Receiver>,
    decode: fn(&Bytes) -> Bytes,
    /// The keys of a mirror that does not have all.
    pub(crate) part: Option<Selector>,
    /// `None` until the first content arrives.
    state: Option<Rc<State>>,
    /// The bookmark of a mirror's last view.
    viewed: Option<Bookmark>,
    errors: Vec<String>,
    has_ended: bool,
    wakes: (Arc<CountingWaker>, Waker),
    last_saved: Option<Bookmark>,
    pub(crate) saved: Vec<Saved>,
}

impl Replica {
    pub(crate) fn new(
        name: String,
        receiver: Box<dyn Receiver>,
        state: Option<Rc<State>>,
        decode: fn(&Bytes) -> Bytes,
    ) -> Self {
        let resumed = receiver.bookmark().filter(|_| state.is_some());
        Self {
            name,
            receiver,
            decode,
            part: None,
            state,
            viewed: None,
            errors: Vec::new(),
            has_ended: false,
            wakes: CountingWaker::pair(),
            last_saved: resumed,
            saved: Vec::new(),
        }
    }

    /// Polls once, and returns whether another poll may bring more. Each view of a mirror must be a state
    /// of the ledger, if there is one.
    pub(crate) fn receive(&mut self, ledger: Option<&Ledger>) -> bool {
        if self.has_ended {
            return false;
        }
        let wakes = self.wakes.0.calls();
        let polled = self.receiver.poll(&mut Context::from_waker(&self.wakes.1));
        let has_more = match polled {
            Poll::Ready(Some(update)) => self.update(update, ledger),
            Poll::Ready(None) => {
                self.has_ended = true;
                false
            }
            Poll::Pending => self.wakes.0.calls() > wakes,
        };
        self.save();
        has_more
    }

    /// Returns `false` for an error.
    fn update(&mut self, update: Update, ledger: Option<&Ledger>) -> bool {
        let name = &self.name;
        match update {
            Update::View(None) => {}
            Update::View(Some(view)) => {
                let (state, revision) = (state_of(&view, self.decode), view.revision());
                if let Some(ledger) = ledger {
                    let what = format_args!("{name} is not the database at {revision}");
                    assert_same(&state, &self.expected(ledger, revision), what);
                }
                (self.state, self.viewed) = (Some(state.into()), Some(view.bookmark()));
            }
            Update::Content(state) => self.state = Some(state.into()),
            Update::Change(change) => {
                let state = self.state.as_mut();
                let state =
                    state.unwrap_or_else(|| panic!("{name} has a change before its content"));
                apply(Rc::make_mut(state), &change);
            }
            Update::Error(error) => {
                self.errors.push(error);
                return false;
            }
        }
        true
    }

    fn expected(&self, ledger: &Ledger, revision: Revision) -> Rc<State> {
        let mut state = ledger.state_at(revision);
        if let Some(part) = &self.part {
            Rc::make_mut(&mut state).retain(|key, _| part.matches(key));
        }
        state
    }

    fn bookmark(&self) -> Option<Bookmark> {
        self.viewed.or_else(|| self.receiver.bookmark())
    }

    /// Saves each bookmark with the earliest whole state that it was handed out with. Later ones have a
    /// part of the next transaction, which the bookmark does not cover and a restore may take.
    fn save(&mut self) {
        let (Some(bookmark), Some(state), None) = (self.bookmark(), &self.state, &self.part) else {
            return;
        };
        if self.last_saved.replace(bookmark) != Some(bookmark) {
            self.saved.push(Saved {
                bookmark,
                state: Rc::clone(state),
                is_typed: self.viewed.is_none(),
            });
        }
    }

    /// Receives until the state equals the database. The hub has dispatched every commit.
    pub(crate) fn assert_catches_up(&mut self, ledger: &Ledger) {
        let deadline = Instant::now() + *PATIENCE;
        let expected = self.expected(ledger, Revision::MAX);
        loop {
            while self.receive(Some(ledger)) {}
            if self.state.as_ref() == Some(&expected) && !self.has_ended {
                return;
            }
            let (name, error) = (&self.name, self.errors.last());
            assert!(!self.has_ended, "{name} has ended early: {error:?}");
            let is_at_head = |bookmark: Bookmark| bookmark.revision >= ledger.head();
            let is_late = Instant::now() > deadline;
            match &self.state {
                Some(state) if is_late || self.bookmark().is_some_and(is_at_head) => {
                    let what = format_args!("{name} is not the database at rest ({error:?})");
                    assert_same(state, &expected, what);
                }
                _ => assert!(!is_late, "{name} never gets its content: {error:?}"),
            }
            thread::park_timeout(Duration::from_millis(5));
        }
    }

    /// Receives to the end, after the process has stopped. A mirror that cannot read the database may fail
    /// for ever, because its caller decides when to give up.
    pub(crate) fn assert_ends(&mut self, ledger: Option<&Ledger>, is_mirror: bool) {
        let deadline = Instant::now() + *PATIENCE;
        self.errors.clear();
        loop {
            while self.receive(ledger) {}
            if self.has_ended || is_mirror {
                return;
            }
            let (name, error) = (&self.name, self.errors.last());
            let is_in_time = self.errors.len() <= LAST_ERRORS && Instant::now() < deadline;
            assert!(
                is_in_time,
                "{name} does not end with its process: {error:?}"
            );
            thread::park_timeout(Duration::from_millis(1));
        }
    }
}
