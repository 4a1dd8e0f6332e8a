//! One watch of a stream: a watcher of the hub, and the options of its create request.

use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use kvwatch::tokio::Paced;
use kvwatch::{EndReason, Hub, Revision, WatchError, Watcher};
use prost::Message;

use super::host::{Earlier, EarlierStep, Host};
use super::options::WatchSettings;
use super::ready::WatchHandle;
use super::receive::{Events, WatchPoll, receive};
use super::response::{Fragments, frame_event};
use crate::services::event_cache::EncodedEvent;
use crate::wire::etcdserverpb::WatchCreateRequest;

/// Where a watch gets its events.
pub(crate) enum Feed {
    Hub(Watcher),
    /// Elsewhere, until the hub has what follows.
    Earlier(Earlier),
}

/// One watch.
pub(crate) struct Watch {
    hub: Hub,
    feed: Feed,
    paced: Paced,
    settings: WatchSettings,
    handle: Arc<WatchHandle>,
    /// The handle as a waker.
    waker: Waker,
    /// The revision of the last event that was sent.
    sent_revision: Revision,
    /// No event was sent since [`take_quiet`](Self::take_quiet) was called last.
    is_quiet: bool,
    /// Whether the watcher has reported its end.
    has_ended: bool,
}

impl Watch {
    pub(crate) fn new(
        hub: Hub,
        feed: Feed,
        settings: WatchSettings,
        handle: Arc<WatchHandle>,
    ) -> Self {
        let waker = Waker::from(Arc::clone(&handle));
        Self {
            hub,
            feed,
            paced: Paced::default(),
            settings,
            handle,
            waker,
            sent_revision: 0,
            is_quiet: true,
            has_ended: false,
        }
    }

    /// Whether the handle is this watch's, and not that of an earlier watch with the same id.
    pub(crate) fn owns(&self, handle: &Arc<WatchHandle>) -> bool {
        Arc::ptr_eq(&self.handle, handle)
    }

    /// Takes the events of one response.
    pub(crate) fn poll<H: Host>(&mut self, host: &H) -> WatchPoll {
        let mut cx = Context::from_waker(&self.waker);
        let polled = match &mut self.feed {
            Feed::Hub(watcher) => receive(watcher, &mut self.paced, &self.settings, host, &mut cx),
            Feed::Earlier(steps) => {
                let step = steps.as_mut().poll_next(&mut cx);
                step.map(|step| self.take_earlier(step, host))
            }
        };
        let Poll::Ready(polled) = polled else {
            return WatchPoll::Empty;
        };
        match &polled {
            WatchPoll::Events(events) => {
                self.sent_revision = events.last;
                self.is_quiet = false;
            }
            WatchPoll::Empty => {}
            WatchPoll::Ended | WatchPoll::Replaced => {
                self.has_ended = true;
                return polled;
            }
            _ => return polled,
        }
        // There may be more, and the waker is registered only where there is nothing.
        self.handle.mark_ready();
        polled
    }

    /// Sends events from before the hub's history, and goes on at the hub if it has what follows.
    fn take_earlier<H: Host>(&mut self, step: Option<EarlierStep>, host: &H) -> WatchPoll {
        let (events, upto) = match step {
            Some(EarlierStep::Events { events, upto }) => (events, upto),
            Some(EarlierStep::Compacted(oldest)) => return WatchPoll::Compacted(oldest),
            None => return WatchPoll::Interrupted,
        };
        let WatchSettings {
            options,
            waiting_bytes,
            cache,
            ..
        } = &self.settings;
        let watched = options
            .watch_options(*waiting_bytes)
            .start_revision(upto + 1);
        match self.hub.watch_with(cache.keys().selector(), watched) {
            Ok(watcher) => self.feed = Feed::Hub(watcher),
            Err(WatchError::Closed(EndReason::SourceReset)) => return WatchPoll::Replaced,
            // The hub does not have the next revision yet.
            Err(_) => {}
        }
        if events.is_empty() {
            return WatchPoll::Empty;
        }
        let (id, accepted) = (self.settings.id, options.fragment);
        let max_bytes = host.bounds().limits.message_bytes;
        let mut fragments = Fragments::new(id, accepted, max_bytes, events.len());
        let mut bytes = Vec::new();
        for event in &events {
            bytes.clear();
            frame_event(&mut bytes, |bytes| event.encode_raw(bytes));
            let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            fragments.add(revision.cast_unsigned(), EncodedEvent::Small(&bytes));
        }
        WatchPoll::Events(Events::of(fragments, true))
    }

    /// The request for a watch with the same events, from this revision on.
    pub(crate) fn request_from(&self, start: Revision) -> WatchCreateRequest {
        self.settings.request_from(start)
    }

    /// Goes on elsewhere until the hub has what follows.
    pub(crate) fn read_earlier(&mut self, steps: Earlier) {
        self.feed = Feed::Earlier(steps);
        self.handle.mark_ready();
    }

    /// The revision up to which the client has every event, if that is at least `target`. A watch that
    /// starts further in the future than the next revision has none.
    pub(crate) fn synced_revision(&self, target: Revision) -> Option<Revision> {
        let Feed::Hub(watcher) = &self.feed else {
            return None;
        };
        let synced = watcher.progress();
        (target..=self.hub.revision())
            .contains(&synced)
            .then_some(synced)
    }

    /// Whether the watch requests progress, and no event was sent since the last call.
    pub(crate) fn take_quiet(&mut self) -> bool {
        let was_quiet = mem::replace(&mut self.is_quiet, true);
        self.settings.options.progress && was_quiet
    }

    /// The epoch of the watch's hub.
    pub(crate) fn epoch(&self) -> u64 {
        self.hub.epoch()
    }

    pub(crate) fn drain(&self) {
        if let Feed::Hub(watcher) = &self.feed {
            watcher.drain();
        }
    }

    /// Whether the hub has no more events for a watch that is [draining](Self::drain).
    pub(crate) fn is_drained(&self) -> bool {
        self.has_ended || matches!(self.feed, Feed::Earlier(_))
    }

    /// The progress to send before the stream ends, if the watch requests progress.
    pub(crate) fn last_progress(&self) -> Option<Revision> {
        let Feed::Hub(watcher) = &self.feed else {
            return None;
        };
        // Older Go clients resume at this revision, and not after it. It must be no revision whose events they have.
        let unknown = watcher.start_revision().max(self.sent_revision + 1);
        self.synced_revision(unknown)
            .filter(|_| self.wants_progress())
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.paced.has_backlog()
    }

    pub(crate) fn wants_progress(&self) -> bool {
        self.settings.options.progress
    }

    pub(crate) fn sent_revision(&self) -> Revision {
        self.sent_revision
    }
}
