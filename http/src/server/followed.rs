//! The source behind a feed: what a request may get from it, and when its status changes.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kvwatch::mirror::Health;
use kvwatch::source::{Freshness, Source, SourceMirror, Status};
use kvwatch::{Hub, Mirror, Selector};
use tokio::time::timeout;

use super::database::KnownTypes;
use super::terms::Translator;
use crate::protocol::Liveness;
use crate::protocol::digests::Have;

/// What serves one request.
pub(super) struct Current {
    pub(super) hub: Hub,
    /// A mirror of `hub`.
    pub(super) mirror: Option<Mirror>,
    /// The keys whose state the feed keeps, even while it reads them anew.
    pub(super) mirrored: Option<Selector>,
    pub(super) status: Option<StatusWatch>,
    /// The epoch that the client sees in place of the hub's.
    pub(super) own_epoch: Option<u64>,
    pub(super) translator: Option<Box<dyn Translator>>,
    /// The outcome of the request's barrier.
    pub(super) synced: Option<Result<(), &'static str>>,
    pub(super) have: Have,
    pub(super) types: Option<KnownTypes>,
}

impl Current {
    /// The mirror's own hub keeps state and changes together while a source replaces both.
    pub(super) fn new(hub: Hub, mirror: Option<Mirror>) -> Self {
        Self {
            hub: mirror.as_ref().map_or(hub, Mirror::hub),
            mirrored: mirror.as_ref().map(|it| it.selector().clone()),
            mirror,
            status: None,
            own_epoch: None,
            translator: None,
            synced: None,
            have: Have::Nothing,
            types: None,
        }
    }
}

pub(super) struct Followed {
    pub(super) source: Source,
    pub(super) mirror: Box<dyn Fn() -> Option<SourceMirror> + Send + Sync>,
}

impl Followed {
    /// The source's status, except that it is stale while the state is being read.
    pub(super) fn status(&self) -> Status {
        let status = self.source.status();
        let Some(mirror) = (self.mirror)() else {
            return status;
        };
        let own = mirror.status();
        // The mirror may belong to an origin of the source, and the source outlives its origins.
        let has_ended = |status: &Status| matches!(status, Status::Ended { .. });
        if has_ended(&mirror.source().status()) {
            status
        } else if status.is_live() || has_ended(&own) {
            own
        } else {
            status
        }
    }

    /// The age of the state, or else that of the source.
    pub(super) fn freshness(&self) -> Option<Freshness> {
        let own = (self.mirror)().and_then(|mirror| mirror.freshness());
        own.or_else(|| self.source.freshness())
    }

    /// Whether a new client would get data now, however old.
    pub(super) fn can_serve(&self) -> bool {
        let is_running = |hub: Hub| hub.end_reason().is_none();
        let has_state =
            |mirror: Mirror| is_running(mirror.hub()) && mirror.health() == Health::Following;
        matches!(self.status(), Status::Live | Status::Stale { .. })
            && is_running(self.source.hub())
            && (self.mirror)().is_none_or(|kept| kept.mirror().is_some_and(has_state))
    }

    /// The keys whose state the feed keeps.
    pub(super) fn mirrored(&self) -> Option<Selector> {
        let mirror = (self.mirror)()?.mirror();
        Some(mirror.map_or_else(|| self.source.keys(), |it| it.selector().clone()))
    }

    /// Waits out a refusal or a restore. The error is the protocol's reason for ending the stream.
    pub(super) async fn current(
        &self,
        wants_state: bool,
        patience: Duration,
    ) -> Result<Current, &'static str> {
        let current = timeout(patience, self.wait(wants_state)).await;
        current.unwrap_or_else(|_| match self.source.status() {
            Status::Refused { .. } => Err("refused"),
            _ => Err("source_reset"),
        })
    }

    /// Completes once the source has not been live for this long.
    pub(super) async fn stale_for(&self, patience: Duration) {
        loop {
            self.wait_for_status(|status| !status.is_live()).await;
            if timeout(patience, self.wait_for_status(Status::is_live))
                .await
                .is_err()
            {
                return;
            }
        }
    }

    async fn wait_for_status(&self, is_wanted: impl Fn(&Status) -> bool) {
        let mut status = self.source.status();
        while !is_wanted(&status) {
            status = self.source.status_after_async(&status).await;
        }
    }

    async fn wait(&self, wants_state: bool) -> Result<Current, &'static str> {
        loop {
            let (status, hub, kept) = (self.source.status(), self.source.hub(), (self.mirror)());
            let mirror = kept.as_ref().and_then(SourceMirror::mirror);
            // The old hub may still be ending while the next one runs.
            let follows = |it: &Hub| it.epoch() == hub.epoch() && it.end_reason().is_none();
            let is_current = mirror.as_ref().is_some_and(|it| follows(&it.hub()));
            if let Status::Ended { error, .. } = status {
                return Err(error.map_or("shutdown", |_| "refused"));
            } else if matches!(status, Status::Refused { .. }) {
                self.source.status_after_async(&status).await;
            } else if hub.end_reason().is_some() {
                self.source.hub_after_async(&hub).await;
            } else if let Some(kept) = kept.filter(|_| wants_state && !is_current) {
                let next = kept.mirror_after_async(mirror.as_ref()).await;
                drop(next.ok_or("failed")?);
            } else {
                return Ok(Current {
                    // A relay may have begun to mirror just now.
                    mirrored: self.mirrored().filter(|_| is_current || !wants_state),
                    status: Some(StatusWatch::new(self.source.clone(), status)),
                    ..Current::new(hub, mirror.filter(|_| is_current))
                });
            }
        }
    }
}

pub(super) fn liveness_of(status: &Status) -> Liveness {
    match status {
        Status::Live => Liveness::Live,
        _ if status.is_behind() => Liveness::Behind,
        _ => Liveness::Stale,
    }
}

/// The changes of a source's status.
pub(super) struct StatusWatch {
    pub(super) liveness: Liveness,
    next: BoxFuture<'static, (Source, Status)>,
}

impl StatusWatch {
    fn new(source: Source, known: Status) -> Self {
        Self {
            liveness: liveness_of(&known),
            next: Box::pin(async move {
                let status = source.status_after_async(&known).await;
                (source, status)
            }),
        }
    }

    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        let (source, status) = ready!(self.next.poll_unpin(cx));
        *self = Self::new(source, status.clone());
        Poll::Ready(status)
    }
}
