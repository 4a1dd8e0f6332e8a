//! One watch stream: requests in, responses out.
//!
//! ```text
//!   requests ──▶ WatchStream ──▶ responses      polled by tonic when the client can take more
//!                 │ watches    id ─▶ a watcher of the hub
//!                 │ ready      watches that may have something to send
//!                 │ outbox     responses beyond the one that a poll returns
//!                 └ progress   the current round of progress notifications
//! ```
//!
//! tonic does not poll a stream whose client does not read. Its requests wait in the connection,
//! and its events in the watchers' queues, which are bounded.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use kvwatch::{EndReason, Revision};
use tokio::task::coop;
use tonic::{Request, Status, Streaming};

use super::host::{BoxFuture, Host, Verdict};
use super::progress::{Progress, Trigger};
use super::ready::{ReadyQueue, WatchHandle};
use super::receive::{Events, WatchPoll};
use super::response::WatchStreamResponse;
use super::signal::Signal;
use super::single::Watch;
use crate::error::RequestError;
use crate::header;
use crate::services::context::History;
use crate::services::leader::REQUIRES_LEADER;
use crate::services::quota::StreamPermit;
use crate::services::users::Token;
use crate::wire::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

/// The id in responses about no watch or about all watches.
pub(super) const NO_WATCH: i64 = -1;

/// How many times one poll of the stream may find no response before it yields to other tasks.
const POLLS_BEFORE_YIELD: usize = 32;

/// The responses of one watch stream.
///
/// - *If the client is slow:* the stream is not polled, and events wait in the queues of its watches,
///   within [`Limits::waiting_bytes`](crate::Limits::waiting_bytes).
/// - *If the stream is dropped:* its watches are freed at once.
/// - *If the watch engine is closed:* the stream ends with UNAVAILABLE, after everything that was
///   published.
pub(crate) struct WatchStream<H> {
    pub(super) host: H,
    /// The history of the watches that were created last.
    pub(super) history: History,
    /// Checked by each create request, which is refused by itself if it is not valid.
    pub(super) token: Token,
    pub(super) permit: StreamPermit,
    pub(super) client: Option<SocketAddr>,
    /// `None` once the client has closed its side. The watches go on.
    pub(super) requests: Option<Streaming<WatchRequest>>,
    pub(super) watches: HashMap<i64, Watch>,
    /// The next id to try for a watch whose id the server chooses.
    pub(super) next_id: i64,
    pub(super) ready: ReadyQueue,
    /// The watch that was polled last, if it has more events at hand. It goes first.
    pub(super) unfinished: Option<Arc<WatchHandle>>,
    /// A request was handled, so it is a watch's turn. Otherwise a client that requests without pause
    /// would get no events.
    pub(super) is_watch_turn: bool,
    /// A create request that waits for another server's permission, or for its history. Later requests wait too.
    pub(super) asked: Option<(WatchCreateRequest, BoxFuture<Result<Verdict, Status>>)>,
    /// The watches whose history was replaced. Ready when they are to be told.
    pub(super) replaced: Option<(BoxFuture<Revision>, Vec<i64>)>,
    /// Ready once the stream must end, because there is no leader.
    without_leader: Signal<Status>,
    server_stop: Signal<()>,
    /// A request that came behind requests for progress, until these are answered.
    pub(super) postponed: Option<WatchRequest>,
    pub(super) outbox: VecDeque<WatchStreamResponse>,
    /// Whether the last events came from a watch with a backlog.
    pub(super) sends_backlog: bool,
    pub(super) progress: Progress,
    pub(super) phase: Phase,
}

#[derive(Debug)]
pub(super) enum Phase {
    Open,
    /// The engine or the server has stopped. The watches deliver their last events, and no request is taken.
    Draining,
    /// This status follows the outbox.
    Closing(Status),
    Ended,
}

impl<H: Host> Stream for WatchStream<H> {
    type Item = Result<WatchStreamResponse, Status>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if matches!(this.phase, Phase::Ended) {
            return Poll::Ready(None);
        }
        let budget = ready!(coop::poll_proceed(cx));
        let polled = this.poll_response(cx);
        if let Poll::Ready(response) = &polled {
            budget.made_progress();
            if response.is_err() {
                this.phase = Phase::Ended;
            }
        }
        polled.map(Some)
    }
}

impl<H: Host> WatchStream<H> {
    pub(crate) fn new(host: &H, request: Request<Streaming<WatchRequest>>) -> Result<Self, Status> {
        let token = Token::of(request.metadata());
        let requires_leader = request.metadata().contains_key(REQUIRES_LEADER);
        let bounds = host.bounds();
        let permit = bounds
            .quota
            .acquire(request.remote_addr(), &bounds.limits)?;
        Ok(Self {
            host: host.clone(),
            history: host.history(),
            token,
            permit,
            client: request.remote_addr(),
            requests: Some(request.into_inner()),
            watches: HashMap::new(),
            next_id: 0,
            ready: ReadyQueue::new(),
            unfinished: None,
            is_watch_turn: false,
            asked: None,
            replaced: None,
            without_leader: Signal::new(requires_leader.then(|| host.without_leader()).flatten()),
            server_stop: Signal::new(host.stopped()),
            postponed: None,
            outbox: VecDeque::new(),
            sends_backlog: false,
            progress: Progress::default(),
            phase: Phase::Open,
        })
    }

    fn poll_response(&mut self, cx: &mut Context<'_>) -> Poll<Result<WatchStreamResponse, Status>> {
        let mut polls = POLLS_BEFORE_YIELD;
        loop {
            if let Some(mut response) = self.outbox.pop_front() {
                self.history.fill_header(&mut response.head.header);
                return Poll::Ready(Ok(response));
            }
            if let Phase::Closing(status) = &self.phase {
                return Poll::Ready(Err(status.clone()));
            }
            if polls == 0 {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            polls -= 1;
            if mem::take(&mut self.is_watch_turn)
                && let Poll::Ready(handle) = self.next_watch(cx)
            {
                self.poll_watch(&handle)?;
                continue;
            }
            if self.poll_ends(cx) {
                continue;
            }
            if self.poll_request(cx)? {
                self.is_watch_turn = true;
                continue;
            }
            if self.poll_progress(cx)? {
                continue;
            }
            match self.next_watch(cx) {
                Poll::Ready(handle) => self.poll_watch(&handle)?,
                Poll::Pending if self.is_drained() => {
                    self.close(RequestError::Stopped.into());
                }
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Lets each watch end after the events that are published by now.
    pub(super) fn drain(&mut self) {
        if matches!(self.phase, Phase::Open) {
            self.phase = Phase::Draining;
            self.watches.values().for_each(Watch::drain);
        }
    }

    fn is_drained(&self) -> bool {
        matches!(self.phase, Phase::Draining)
            && self.ready.len() == 0
            && self.watches.values().all(Watch::is_drained)
    }

    /// Ends the stream. Quiet watches first learn their progress, or the next server might have compacted their position.
    fn close(&mut self, status: Status) {
        let epoch = self.history.hub.epoch();
        let watches = self
            .watches
            .iter()
            .filter(|(_, watch)| watch.epoch() == epoch);
        let synced = watches.filter_map(|(id, watch)| Some((*id, watch.last_progress()?)));
        self.send_progress(synced.collect());
        self.phase = Phase::Closing(status);
    }

    /// The next watch that may have something to send.
    fn next_watch(&mut self, cx: &mut Context<'_>) -> Poll<Arc<WatchHandle>> {
        match self.unfinished.take() {
            Some(unfinished) => Poll::Ready(unfinished),
            None => self.ready.poll_next(cx),
        }
    }

    /// Ends watches whose history was replaced, or the whole stream. Returns whether it has done either.
    fn poll_ends(&mut self, cx: &mut Context<'_>) -> bool {
        if self.server_stop.take(cx).is_some() {
            self.drain();
            return true;
        }
        // A node that stops often loses its leader too, and its clients still get their last events.
        if matches!(self.phase, Phase::Open)
            && let Some(status) = self.without_leader.take(cx)
        {
            if self
                .history
                .hub
                .end_reason()
                .is_some_and(|end| end.is_normal() || end == EndReason::Unpublished)
            {
                self.drain();
            } else {
                self.close(status);
            }
            return true;
        }
        let Some((told, _)) = &mut self.replaced else {
            return false;
        };
        let Poll::Ready(oldest) = told.as_mut().poll(cx) else {
            return false;
        };
        for id in self.replaced.take().map_or_else(Vec::new, |told| told.1) {
            if self.remove(id) {
                self.send(compacted(id, oldest));
            }
        }
        self.history = self.host.history();
        true
    }

    /// Ready once a request is handled, or the client has said that none will come.
    pub(super) fn poll_first_request(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        if !self.poll_ends(cx) && !self.poll_request(cx)? && self.requests.is_some() {
            return Poll::Pending;
        }
        Poll::Ready(match &self.phase {
            Phase::Open => Ok(()),
            Phase::Closing(status) => Err(status.clone()),
            Phase::Draining | Phase::Ended => Err(RequestError::Stopped.into()),
        })
    }

    /// Whether a create request has arrived, and waits for its verdict.
    pub(super) fn waits_for_authorization(&self) -> bool {
        self.asked.is_some()
    }

    pub(super) fn send(&mut self, response: WatchResponse) {
        self.outbox.push_back(response.into());
    }

    pub(super) fn remove(&mut self, id: i64) -> bool {
        let Some(watch) = self.watches.remove(&id) else {
            return false;
        };
        self.permit.remove_watch();
        if watch.wants_progress() {
            self.progress.remove_watch();
        }
        true
    }

    /// Polls one watch and queues its responses.
    fn poll_watch(&mut self, handle: &Arc<WatchHandle>) -> Result<(), Status> {
        let watch = self.watches.get_mut(&handle.id);
        let Some(watch) = watch.filter(|watch| watch.owns(handle)) else {
            self.progress.watch_polled();
            return Ok(());
        };
        let polled = watch.poll(&self.host);
        if let WatchPoll::Events(Events {
            complete: false, ..
        }) = polled
        {
            self.unfinished = Some(Arc::clone(handle));
        } else {
            self.progress.watch_polled();
        }
        match polled {
            WatchPoll::Empty => {}
            WatchPoll::Events(events) => {
                self.sends_backlog = watch.has_backlog();
                self.outbox.extend(events.responses);
            }
            WatchPoll::Behind { first, oldest } => {
                let request = watch.request_from(first);
                if let Some(steps) = self.host.read_earlier(&self.token, &request) {
                    watch.read_earlier(steps);
                } else {
                    self.remove(handle.id);
                    self.send(compacted(handle.id, oldest));
                }
            }
            WatchPoll::Compacted(oldest) => {
                self.remove(handle.id);
                self.send(compacted(handle.id, oldest));
            }
            WatchPoll::Failed(cancel_reason) => {
                self.remove(handle.id);
                self.send(WatchResponse {
                    watch_id: handle.id,
                    canceled: true,
                    cancel_reason,
                    ..WatchResponse::default()
                });
            }
            WatchPoll::Replaced => {
                if self.replaced.is_none() {
                    let told = self.host.history_replaced(watch.epoch());
                    self.replaced = Some((told.ok_or(RequestError::Stopped)?, Vec::new()));
                }
                if let Some((_, watches)) = &mut self.replaced {
                    watches.push(handle.id);
                }
            }
            WatchPoll::Ended => self.drain(),
            WatchPoll::Interrupted => return Err(RequestError::Stopped.into()),
        }
        Ok(())
    }

    /// Begins or ends a round of progress, if it is time.
    fn poll_progress(&mut self, cx: &mut Context<'_>) -> Result<bool, Status> {
        if !self.progress.in_round() {
            let interval = self.host.bounds().progress_interval;
            if !self.progress.poll_timer(cx, interval) {
                return Ok(false);
            }
            self.begin_round(Trigger::Interval);
        }
        let queued = self.ready.len() + usize::from(self.unfinished.is_some());
        match self.progress.poll_round(cx, queued) {
            Poll::Pending => Ok(false),
            // The engine has stopped. The watches end by themselves, after their last events.
            Poll::Ready(Err(_)) if !self.watches.is_empty() => Ok(true),
            Poll::Ready(Err(_)) => Err(RequestError::Stopped.into()),
            Poll::Ready(Ok((trigger, target))) => {
                self.report(trigger, target);
                Ok(true)
            }
        }
    }

    /// Begins a round. Its target is not below any revision that was sent.
    pub(super) fn begin_round(&mut self, trigger: Trigger) {
        let target = self.history.hub.revision().max(self.sent_revision());
        self.progress.begin(trigger, &self.history.hub, target);
    }

    /// The highest revision of an event that was sent, over all watches of this history. Those of a
    /// replaced one have revisions that mean nothing here.
    fn sent_revision(&self) -> Revision {
        let epoch = self.history.hub.epoch();
        let watches = self.watches.values().filter(|watch| watch.epoch() == epoch);
        watches.map(Watch::sent_revision).max().unwrap_or(0)
    }

    /// Reports progress: once for the whole stream if the client requested it and all watches are
    /// synced up to `target`, otherwise for each watch that is.
    fn report(&mut self, trigger: Trigger, target: Revision) {
        let epoch = self.history.hub.epoch();
        let mut synced = Vec::with_capacity(self.watches.len());
        for (id, watch) in &mut self.watches {
            if watch.epoch() == epoch && (trigger == Trigger::Requested || watch.take_quiet()) {
                // A client that took 0 as its position would resume "from now on".
                let revision =
                    watch.synced_revision(target.max(Revision::from(trigger == Trigger::Interval)));
                synced.extend(revision.map(|revision| (*id, revision)));
            }
        }
        if trigger == Trigger::Requested && synced.len() == self.watches.len() {
            let least = synced.iter().map(|entry| entry.1).min().unwrap_or(target);
            // During the round one watch may have sent newer events than another has synced. The
            // stream's progress must not be below a revision that was sent.
            if least >= self.sent_revision() {
                synced = vec![(NO_WATCH, least)];
            }
        }
        self.send_progress(synced);
    }

    fn send_progress(&mut self, mut synced: Vec<(i64, Revision)>) {
        synced.sort_unstable();
        for (watch_id, revision) in synced {
            self.send(WatchResponse {
                header: header::at_revision(revision),
                watch_id,
                ..WatchResponse::default()
            });
        }
    }
}

/// Ends a watch that needs compacted revisions. The header has no revision, as etcd's.
pub(super) fn compacted(watch_id: i64, oldest: Revision) -> WatchResponse {
    WatchResponse {
        watch_id,
        canceled: true,
        compact_revision: oldest.cast_signed(),
        ..WatchResponse::default()
    }
}
