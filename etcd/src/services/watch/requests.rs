//! What the client of a watch stream requests: watches, their end, progress.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_core::Stream;
use futures_util::FutureExt as _;
use kvwatch::{EndReason, Revision, WatchError, WatchOptions};
use tonic::Status;

use super::host::{Admission, Host, Verdict};
use super::options::{CreateOptions, WatchSettings};
use super::progress::Trigger;
use super::single::{Feed, Watch};
use super::stream::{NO_WATCH, Phase, WatchStream, compacted};
use crate::error::RequestError;
use crate::header;
use crate::keys::KeyRange;
use crate::wire::etcdserverpb::watch_request::RequestUnion;
use crate::wire::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

impl<H: Host> WatchStream<H> {
    /// Takes one request, if there is one. Requests wait for the end of a round of progress.
    pub(super) fn poll_request(&mut self, cx: &mut Context<'_>) -> Result<bool, Status> {
        if self.progress.in_round() || !matches!(self.phase, Phase::Open) {
            return Ok(false);
        }
        if self.asked.is_none() {
            let Some(request) = self.next_request(cx)? else {
                return Ok(false);
            };
            self.handle(request, cx)?;
        }
        self.poll_authorization(cx)
    }

    /// Goes on with the create request that waits for an authorization. Returns whether none does.
    fn poll_authorization(&mut self, cx: &mut Context<'_>) -> Result<bool, Status> {
        while let Some((_, answer)) = &mut self.asked {
            let Poll::Ready(answer) = answer.as_mut().poll(cx) else {
                return Ok(false);
            };
            if let Some((request, _)) = self.asked.take() {
                self.create(request, answer?);
            }
        }
        Ok(true)
    }

    /// The next request that is at hand.
    fn next_request(&mut self, cx: &mut Context<'_>) -> Result<Option<WatchRequest>, Status> {
        if let Some(request) = self.postponed.take() {
            return Ok(Some(request));
        }
        let Some(requests) = &mut self.requests else {
            return Ok(None);
        };
        match Pin::new(requests).poll_next(cx) {
            Poll::Pending => Ok(None),
            Poll::Ready(None) => {
                self.requests = None;
                Ok(None)
            }
            Poll::Ready(Some(request)) => request.map(Some),
        }
    }

    fn handle(&mut self, request: WatchRequest, cx: &mut Context<'_>) -> Result<(), Status> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => {
                match self.host.authorize(&self.token, &request) {
                    Admission::Decided(answer) => self.create(request, answer?),
                    Admission::Asked(answer) => self.asked = Some((request, answer)),
                }
            }
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                self.skip_progress_requests(cx)?;
                self.begin_round(Trigger::Requested);
            }
            // A request of a newer API. etcd ignores these too.
            None => {}
        }
        Ok(())
    }

    /// Takes the requests for progress that follow another one: one answer is enough for all. A
    /// client that sends thousands and does not read would otherwise get thousands of small answers.
    fn skip_progress_requests(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        while let Some(request) = self.next_request(cx)? {
            if !matches!(
                request.request_union,
                Some(RequestUnion::ProgressRequest(_))
            ) {
                self.postponed = Some(request);
                break;
            }
        }
        Ok(())
    }

    fn create(&mut self, request: WatchCreateRequest, verdict: Verdict) {
        self.history = self.host.history();
        let is_at_zero = request.start_revision == 0 && self.history.hub.revision() == 0;
        let created = match verdict {
            Verdict::Admitted if is_at_zero => return self.create_at_first_revision(request),
            Verdict::Admitted => self.try_create(request, false),
            Verdict::Compacted => self.try_create(request, true),
            Verdict::Refused(reason) => {
                self.refuse(reason);
                return;
            }
        };
        match created {
            Err(RequestError::Stopped) => self.drain(),
            Err(error) => {
                error.log();
                self.refuse(error.to_string());
            }
            Ok(()) => {}
        }
    }

    /// Postpones a watch "from now on" until the hub has left revision 0. It then starts at revision 1, and ends as
    /// compacted if the hub's history lacks that revision.
    ///
    /// A client resumes at the revision of its confirmation. If that were 0, it would ask for "from now on" again, and
    /// miss the events in between.
    fn create_at_first_revision(&mut self, mut request: WatchCreateRequest) {
        tracing::warn!("a watch waits for the hub's first revision: commit once before you serve");
        request.start_revision = 1;
        // If the hub ends first, the creation of the watch reports that.
        let reached = self.history.hub.wait_for_async(1);
        self.asked = Some((request, Box::pin(reached.map(|_| Ok(Verdict::Admitted)))));
    }

    fn refuse(&mut self, cancel_reason: String) {
        self.send(WatchResponse {
            header: header::at_revision(self.history.hub.revision()),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason,
            ..WatchResponse::default()
        });
    }

    fn try_create(
        &mut self,
        request: WatchCreateRequest,
        is_compacted: bool,
    ) -> Result<(), RequestError> {
        let options = CreateOptions::of(&request)?;
        let start = match &request.key[..] {
            [] => b"\0",
            key => key,
        };
        // Copies, because slices would keep the whole request in memory.
        let [start, end] = [start, &request.range_end].map(Bytes::copy_from_slice);
        let key_bytes = start.len() + end.len();
        let keys = KeyRange::from_wire(start, end);
        if keys.is_empty() {
            return Err(RequestError::EmptyWatch);
        }
        let id = self.choose_id(request.watch_id)?;
        let limits = &self.host.bounds().limits;
        let waiting_bytes = self.permit.add_watch(limits, key_bytes)?;
        let watch_options = options.watch_options(waiting_bytes);
        let feed = self.feed(&request, &keys, watch_options, is_compacted);
        if feed.is_err() {
            self.permit.remove_watch();
        }
        match feed {
            Ok((feed, revision)) => {
                self.send(created(id, revision));
                let hub = self.history.hub.clone();
                let settings = WatchSettings {
                    id,
                    options,
                    waiting_bytes,
                    cache: self.history.event_cache.join(options.class(keys)),
                };
                let watch = Watch::new(hub, feed, settings, self.ready.add(id));
                self.watches.insert(id, watch);
                if options.progress {
                    let interval = self.host.bounds().progress_interval;
                    self.progress.add_watch(interval);
                }
                Ok(())
            }
            Err(WatchError::Compacted { oldest, .. }) => {
                self.send(created(id, self.history.hub.revision()));
                self.send(compacted(id, oldest));
                Ok(())
            }
            Err(WatchError::Closed(EndReason::SourceReset)) => self.create_later(request),
            Err(WatchError::TooManyWatchers { .. }) => Err(RequestError::ServerFull),
            Err(WatchError::EmptyRange { .. }) => Err(RequestError::EmptyWatch),
            Err(error @ WatchError::NotFollowed) => {
                self.refuse(format!("kvwatch: {error}"));
                Ok(())
            }
            Err(_) => Err(RequestError::Stopped),
        }
    }

    /// Postpones a watch whose history is being replaced until the next one is there. The next history has
    /// permissions of its own.
    fn create_later(&mut self, request: WatchCreateRequest) -> Result<(), RequestError> {
        let replaced = self.host.history_replaced(self.history.hub.epoch());
        let replaced = replaced.ok_or(RequestError::Stopped)?;
        let (host, token, again) = (self.host.clone(), self.token.clone(), request.clone());
        let answer = async move {
            replaced.await;
            match host.authorize(&token, &again) {
                Admission::Decided(answer) => answer,
                Admission::Asked(answer) => answer.await,
            }
        };
        self.asked = Some((request, Box::pin(answer)));
        Ok(())
    }

    /// Where the events of a new watch come from, and the revision from which on it has them.
    fn feed(
        &self,
        request: &WatchCreateRequest,
        keys: &KeyRange,
        mut options: WatchOptions,
        is_compacted: bool,
    ) -> Result<(Feed, Revision), WatchError> {
        let hub = &self.history.hub;
        let (requested, now) = (request.start_revision.cast_unsigned(), hub.revision());
        let refused = WatchError::Compacted {
            requested,
            oldest: now + 1,
        };
        if (self.host.followed()).is_some_and(|it| it.is_of_replaced_history(requested)) {
            return Err(refused);
        }
        if self.history.clock_start.is_some() && requested > now + 1 {
            // The client has its revision from another run, and would miss every change up to that revision. The
            // refusal names the current revision, or a client that resumes after the named one would be refused again.
            return Err(WatchError::Compacted {
                requested,
                oldest: now,
            });
        }
        if self.history.clock_start == Some(requested) {
            // A watch that began before the first publish resumes here. No commit has this revision.
            options = options.start_revision(requested + 1);
        }
        let watched = if is_compacted {
            Err(refused)
        } else {
            hub.watch_with(keys.selector(), options)
        };
        match watched {
            Ok(watcher) => {
                if let Some(observe) = self.host.bounds().observer.0.get() {
                    observe(&watcher, self.client);
                }
                // A client that loses its connection before the first event resumes after this revision.
                let revision = match requested {
                    0 => watcher.start_revision() - 1,
                    _ => now,
                };
                Ok((Feed::Hub(watcher), revision))
            }
            Err(WatchError::Compacted { requested, oldest }) => {
                // Clients resume at the compacted revision or at the next one. A start at the clock serves both.
                let start = (self.history.clock_start).filter(|start| start + 1 == oldest);
                let oldest = start.unwrap_or(oldest);
                let refused = WatchError::Compacted { requested, oldest };
                let earlier = self.host.read_earlier(&self.token, request);
                Ok((Feed::Earlier(earlier.ok_or(refused)?), now))
            }
            Err(refused) => Err(refused),
        }
    }

    /// The id of a new watch: the requested one, or for 0 the next unused one.
    fn choose_id(&mut self, requested: i64) -> Result<i64, RequestError> {
        if requested != 0 {
            if self.watches.contains_key(&requested) {
                return Err(RequestError::DuplicateWatch);
            }
            return Ok(requested);
        }
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        Ok(id)
    }

    fn cancel(&mut self, id: i64) {
        if self.remove(id) {
            self.send(WatchResponse {
                header: header::at_revision(self.history.hub.revision()),
                watch_id: id,
                canceled: true,
                ..WatchResponse::default()
            });
        }
    }
}

/// Confirms a watch.
fn created(watch_id: i64, revision: Revision) -> WatchResponse {
    WatchResponse {
        header: header::at_revision(revision),
        watch_id,
        created: true,
        ..WatchResponse::default()
    }
}
