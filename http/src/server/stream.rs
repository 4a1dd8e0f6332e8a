//! The body of a response: the state, if it is wanted, and then the changes.
//!
//! The stream has no queue and no task. It takes from its watcher only when the connection polls it, so a slow client
//! falls back to the hub's history like any slow watcher.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use http_body::{Body, Frame};
use kvwatch::mirror::{Applied, MirrorEnd, MirrorWaitError, View};
use kvwatch::source::Status;
use kvwatch::tokio::{Paced, Turn};
use kvwatch::{
    Bookmark, EndReason, Hub, LagReason, Lagged, Lineage, MAX_REVISION, Mirror, Reached, RecvError,
    Revision, Watcher,
};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::changes::Changes;
use super::database::KnownTypes;
use super::followed::{Current, StatusWatch, liveness_of};
use super::frames::Frames;
use super::pages::Pages;
use super::proofs::Proofs;
use super::quota::Charge;
use super::timers::Timers;
use crate::protocol::Liveness;
use crate::protocol::digests::Have;
use crate::protocol::encode::{Encoder, Hello};

/// A damaged log fails at once, and an unavailable one only after a minute. This time tells them apart.
const DAMAGE_SHOWS_WITHIN: Duration = Duration::from_secs(30);

/// How a watcher's start relates to the client's position.
#[derive(Clone, Copy, Debug)]
pub(super) enum Start {
    /// The client has no position.
    Fresh,
    Resumed,
    /// The changes between this revision and the watcher's start are gone.
    Compacted(Revision),
    /// The position is void, for this reason.
    Refused(&'static str),
}

/// A stream's share of the server's capacity and of its user's quota.
pub(super) struct Slot {
    pub(super) _permit: OwnedSemaphorePermit,
    pub(super) charges: Vec<Charge>,
}

enum Phase {
    Loading(Applied),
    /// The translator searches this state for the newest rows.
    Preparing(Box<View>),
    Paging(Box<Pages>),
    Following,
    Ended,
}

pub(super) struct Stream {
    hub: Hub,
    /// Replaces the epoch of the hub.
    own_epoch: Option<u64>,
    /// Set if the client wants states.
    mirror: Option<Mirror>,
    /// The highest revision whose commit the last state can contain.
    newest_in_state: Revision,
    /// Whether that state may be newer than the next events, so that another state must replace them.
    awaits_reload: bool,
    have: Have,
    types: Option<KnownTypes>,
    /// Set if the feed serves a source.
    status: Option<StatusWatch>,
    /// The revision that the client needs before it is live, after an outage of the source or of its own.
    catching_up: Option<(Revision, Reached)>,
    /// The client has caught up to this revision. If no change tells it so, `progress` does.
    caught_up: Revision,
    opened: Instant,
    changes: Changes,
    frames: Arc<Frames>,
    hello: Hello,
    timers: Timers,
    proofs: Proofs,
    phase: Phase,
    /// Events that go out before anything else.
    out: Encoder,
    paced: Paced,
    page_turn: Turn,
    _slot: Slot,
}

impl Stream {
    pub(super) fn new(
        current: Current,
        (watcher, start): (Watcher, Start),
        hello: Hello,
        timers: Timers,
        proofs: Proofs,
        frames: &Arc<Frames>,
        slot: Slot,
    ) -> Self {
        let mut stream = Self {
            hub: current.hub,
            own_epoch: current.own_epoch,
            mirror: current.mirror,
            newest_in_state: 0,
            awaits_reload: false,
            have: current.have,
            types: current.types,
            status: current.status,
            catching_up: None,
            caught_up: 0,
            opened: Instant::now(),
            changes: Changes::new(watcher, current.own_epoch.is_some(), current.translator),
            frames: Arc::clone(frames),
            hello,
            timers,
            proofs,
            phase: Phase::Following,
            out: Encoder::default(),
            paced: Paced::default(),
            page_turn: Turn::default(),
            _slot: slot,
        };
        stream.describe();
        stream.open(start);
        stream
    }

    fn open(&mut self, start: Start) {
        let (epoch, revision) = (self.hello.newest.epoch, self.changes.sent);
        let position = match (start, &self.mirror) {
            (Start::Resumed, _) | (Start::Fresh, None) => Some(revision),
            (Start::Compacted(after), None) => Some(after),
            _ => None,
        };
        let position = position.map(|revision| Bookmark { epoch, revision });
        self.proofs.start_at(self.hello.newest.revision);
        self.hello.types = self.new_types();
        self.greet(position);
        self.hello.keys = None;
        self.hello.hub = None;
        self.hello.types = None;
        if self.hello.synced.take() == Some(Ok(())) {
            // The client waits for this revision even if the source is stale.
            self.caught_up = self.hello.newest.revision;
        }
        match (start, &self.mirror) {
            (Start::Resumed, _) if self.is_live() => {
                return self.catch_up_to(self.hello.newest.revision);
            }
            (Start::Resumed, _) => return,
            (Start::Fresh, _) => {}
            (Start::Compacted(_), Some(_)) => self.out.reset("lagged"),
            (Start::Compacted(after), None) => {
                let lagged = Lagged {
                    first: after + 1,
                    last: revision,
                    reason: LagReason::Removed,
                    heals: false,
                };
                self.out.lagged(epoch, lagged);
                if self.is_live() {
                    self.catch_up_to(self.hello.newest.revision);
                }
            }
            (Start::Refused(reason), Some(_)) => self.out.reset(reason),
            (Start::Refused(reason), None) => {
                self.out.reset(reason);
                let proof = self.proofs.at(&self.hub, revision);
                self.out.progress(Some(Bookmark { epoch, revision }), proof);
            }
        }
        self.load(revision);
    }

    /// Starts a state with at least this revision, if the client wants states.
    fn load(&mut self, revision: Revision) {
        match &self.mirror {
            Some(_) if self.have == Have::Ask => self.end("digests"),
            Some(mirror) => self.phase = Phase::Loading(mirror.wait_for_async(revision)),
            None => {}
        }
    }

    fn start_pages(&mut self, view: View) {
        if !self.changes.prepare_state(&view) {
            self.phase = Phase::Preparing(Box::new(view));
            return;
        }
        self.newest_in_state = view.newest_commit();
        self.awaits_reload = view.awaits_reload();
        let mut digests = None;
        if let Have::Runs(runs) = &self.have {
            digests = Some(Arc::clone(runs));
            // They describe only the rows from before this state.
            self.have = Have::Ask;
        }
        self.announce_types();
        let cursors = [self.changes.cursor(), self.changes.cursor()];
        self.phase = Phase::Paging(Box::new(Pages::new(view, digests, cursors)));
    }

    fn new_types(&mut self) -> Option<String> {
        let keys = || self.changes.client_keys();
        self.types.as_mut()?.update(keys)
    }

    /// Must be called between getting rows and encoding them.
    fn announce_types(&mut self) {
        if let Some(types) = self.new_types() {
            self.out.types(&types);
        }
    }

    fn greet(&mut self, position: Option<Bookmark>) {
        let proof = self.proofs.at(&self.hub, self.hello.newest.revision);
        self.out.hello(&self.hello, position, proof);
    }

    fn is_live(&self) -> bool {
        self.hello.liveness == Liveness::Live
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        while self.out.len() == 0 {
            if matches!(self.phase, Phase::Ended) {
                return Poll::Ready(None);
            }
            if let Poll::Ready(reason) = self.timers.poll_end(cx) {
                self.end(reason);
                break;
            }
            if let Some(Poll::Ready(status)) = self.status.as_mut().map(|it| it.poll_next(cx)) {
                self.report(&status);
                continue;
            }
            if self.poll_caught_up(cx) {
                continue;
            }
            match self.poll_phase(cx) {
                Poll::Ready(Some(chunk)) => return Poll::Ready(Some(chunk)),
                Poll::Ready(None) => {}
                Poll::Pending if self.poll_caught_up(cx) => {}
                Poll::Pending if self.changes.is_within_transaction() => return Poll::Pending,
                Poll::Pending => ready!(self.poll_progress(cx)),
            }
        }
        Poll::Ready(Some(std::mem::take(&mut self.out).finish().into()))
    }

    fn report(&mut self, status: &Status) {
        match status {
            Status::Refused { .. } | Status::Ended { error: Some(_), .. } => self.end("refused"),
            // The watcher ends after its last event.
            Status::Ended { .. } => {}
            Status::Live if !self.is_live() => self.catch_up_to(self.hub.revision()),
            Status::Live => {}
            _ => {
                self.catching_up = None;
                self.set_liveness(liveness_of(status));
            }
        }
    }

    fn catch_up_to(&mut self, revision: Revision) {
        self.catching_up = Some((revision, self.hub.wait_for_async(revision)));
    }

    /// Tells the client once it has the changes of the outage. Returns whether it has caught up just now.
    fn poll_caught_up(&mut self, cx: &mut Context<'_>) -> bool {
        let (watcher, is_following) = (
            &self.changes.watcher,
            matches!(self.phase, Phase::Following),
        );
        let has_all = |(revision, dispatched): &mut (Revision, Reached)| {
            is_following
                && dispatched.poll_unpin(cx).is_ready()
                && watcher.bookmark().revision >= *revision
        };
        let Some((revision, _)) = self.catching_up.take_if(has_all) else {
            return false;
        };
        if self.is_live() {
            self.caught_up = revision;
        }
        self.set_liveness(Liveness::Live);
        true
    }

    fn set_liveness(&mut self, liveness: Liveness) {
        if self.hello.liveness == liveness {
            return;
        }
        // A client that hears "live" must know the epoch.
        self.epoch();
        self.hello.liveness = liveness;
        // Only "live" waits until the client has the changes before it.
        let proof = if self.is_live() {
            self.proofs
                .at(&self.hub, self.changes.watcher.bookmark().revision)
        } else {
            None
        };
        self.out.status(liveness, proof);
    }

    /// Takes one step, which returns shared frames or writes to `out`.
    fn poll_phase(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        match &mut self.phase {
            Phase::Following => return self.poll_changes(cx),
            Phase::Loading(applied) => match ready!(applied.poll_unpin(cx)) {
                Ok(view) => self.start_pages(view),
                Err(MirrorWaitError::Closed {
                    end: MirrorEnd::Watch(reason),
                    ..
                }) => {
                    self.end(name_of(reason));
                }
                Err(_) => self.end("failed"),
            },
            Phase::Preparing(view) => {
                ready!(self.page_turn.poll(cx));
                let view = View::clone(view);
                self.start_pages(view);
            }
            Phase::Paging(pages) => {
                if pages.has_started {
                    ready!(self.page_turn.poll(cx));
                }
                let keys = self.changes.watcher.selector();
                if let Some(revision) = pages.write(keys, &mut self.out) {
                    let at = self.advance(revision);
                    self.out.ready(at, self.changes.finish_state().as_deref());
                    self.phase = Phase::Following;
                    if self.awaits_reload {
                        self.out.reset("lagged");
                        self.load(revision + 1);
                    }
                }
            }
            Phase::Ended => {}
        }
        Poll::Ready(None)
    }

    fn poll_changes(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        match ready!(self.paced.poll_ready(&mut self.changes.watcher, cx)) {
            Ok(()) => {
                let epoch = self.epoch();
                self.announce_types();
                if self.out.len() > 0 {
                    return Poll::Ready(None);
                }
                let chunk = self.changes.take(&self.frames, epoch, &mut self.out);
                if let Some(revision) = self.changes.replaced.take() {
                    self.out.reset("new_window");
                    self.load(revision);
                    return Poll::Ready((!chunk.is_empty()).then_some(chunk));
                }
                if !chunk.is_empty() {
                    // A stream that never pauses needs its proofs too. This one follows the chunk.
                    if !self.changes.is_within_transaction()
                        && self.timers.poll_heartbeat(cx).is_ready()
                    {
                        self.heartbeat();
                    }
                    return Poll::Ready(Some(chunk));
                }
                // The state had these events, or they change nothing for the client. Other tasks run before more are skipped.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Err(RecvError::Lagged(lagged)) if self.may_be_outage(lagged) => self.end("behind"),
            Err(RecvError::Lagged(lagged)) => self.lagged(lagged),
            Err(RecvError::Closed(reason)) => {
                self.progress();
                self.end(name_of(reason));
            }
        }
        Poll::Ready(None)
    }

    /// Whether the source's log may have these changes when the client comes back.
    fn may_be_outage(&self, lagged: Lagged) -> bool {
        let is_late = self.opened.elapsed() >= DAMAGE_SHOWS_WITHIN;
        let is_unsure = |status: &StatusWatch| status.liveness != Liveness::Live || is_late;
        lagged.reason == LagReason::ReplayFailed && self.status.as_ref().is_some_and(is_unsure)
    }

    fn lagged(&mut self, lagged: Lagged) {
        let epoch = self.epoch();
        // The lowest revision of a state that needs no event of the lag.
        let known = lagged.last + u64::from(lagged.heals);
        let heals = lagged.heals && self.changes.sent.max(self.newest_in_state) < lagged.first;
        match &self.mirror {
            Some(_) if known <= self.changes.sent => {}
            Some(_) if !heals => {
                self.out.reset("lagged");
                self.load(known);
            }
            _ => self.out.lagged(epoch, lagged),
        }
    }

    /// Polls the timers of a stream that has nothing else to send.
    fn poll_progress(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let sent = self.changes.sent;
        while matches!(self.phase, Phase::Following)
            && self.timers.poll_advanced(cx, &self.hub, sent).is_ready()
        {
            if self.changes.watcher.bookmark().revision > sent {
                self.progress();
                return Poll::Ready(());
            }
        }
        if std::mem::take(&mut self.caught_up) <= sent {
            ready!(self.timers.poll_heartbeat(cx));
        }
        self.heartbeat();
        Poll::Ready(())
    }

    fn heartbeat(&mut self) {
        match self.phase {
            Phase::Following if self.proofs.has_clock_jumped() => self.end("behind"),
            Phase::Following => self.progress(),
            _ => self.out.progress(None, None),
        }
    }

    fn progress(&mut self) {
        let at = self.advance(self.changes.watcher.bookmark().revision);
        let proof = self.proofs.at(&self.hub, at.revision);
        self.out.progress(Some(at), proof);
    }

    /// Notes that the client has everything up to `revision`, and returns its position.
    fn advance(&mut self, revision: Revision) -> Bookmark {
        self.changes.sent = self.changes.sent.max(revision);
        let (revision, epoch) = (self.changes.sent, self.epoch());
        Bookmark { epoch, revision }
    }

    /// The epoch of every revision that was read before this call. Announces it first if it is new.
    fn epoch(&mut self) -> u64 {
        if self.own_epoch.is_none() && self.hub.epoch() != self.hello.newest.epoch {
            self.describe();
            self.greet(None);
        }
        self.hello.newest.epoch
    }

    /// Puts the hub's position into `hello`, and its lineage if the client wants it. Both have the same epoch.
    fn describe(&mut self) {
        let hub = &self.hub;
        let hello = &mut self.hello;
        loop {
            let newest = hub.bookmark();
            let epoch = self.own_epoch.unwrap_or(newest.epoch);
            hello.newest = Bookmark { epoch, ..newest };
            if let Some(lineage) = &mut hello.lineage {
                *lineage = match self.own_epoch {
                    Some(epoch) => Lineage::from(Bookmark {
                        epoch,
                        revision: MAX_REVISION,
                    }),
                    None => hub.lineage(),
                };
            }
            if hub.epoch() == newest.epoch {
                return;
            }
        }
    }

    fn end(&mut self, reason: &str) {
        self.out.end(reason, None);
        self.phase = Phase::Ended;
    }
}

/// The protocol's name for the end of a hub.
pub(super) fn name_of(reason: EndReason) -> &'static str {
    match reason {
        // After `Unpublished`, a client resumes as after any shutdown, and so gets the missing commit.
        EndReason::ShutDown | EndReason::Closed | EndReason::Unpublished => "shutdown",
        EndReason::SourceReset => "source_reset",
        _ => "failed",
    }
}

impl Body for Stream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = ready!(self.get_mut().poll_chunk(cx));
        Poll::Ready(chunk.map(|chunk| Ok(Frame::data(chunk))))
    }
}
