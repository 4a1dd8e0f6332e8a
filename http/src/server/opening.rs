//! The steps from an authorized request to its stream: the source, the barrier and the watcher.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use futures_util::FutureExt as _;
use http::StatusCode;
use http::request::Parts;
use kvwatch::source::Source;
use kvwatch::{Bookmark, Hub, Lineage, WatchError};
use tokio::time::Instant;

use super::database::KnownTypes;
use super::delayed::Delayed;
use super::followed::Current;
use super::grant::Grant;
use super::leased::Leased;
use super::proofs::Proofs;
use super::quota::{Charge, Cost};
use super::refusal::Refusal;
use super::shared::Shared;
use super::stream::{Slot, Stream, name_of};
use super::terms::Selection;
use super::timers::Timers;
use crate::protocol::Liveness;
use crate::protocol::digests::Have;
use crate::protocol::encode::{Encoder, Hello};
use crate::protocol::query::{Barrier, Query};

/// A grant, with the time and the hub of its decision.
pub(super) struct Granted {
    pub(super) grant: Grant,
    at: Instant,
    hub: Option<Hub>,
}

impl Granted {
    pub(super) async fn decide(shared: &Shared, request: &Parts) -> Result<Self, Refusal> {
        let hub = shared.source().map(Source::hub);
        let grant = shared.grant(request.clone()).await?;
        let at = Instant::now();
        Ok(Self { grant, at, hub })
    }

    /// The next hub may grant other keys, and so may the commits behind a barrier.
    fn is_outdated(&self, current: &Hub) -> bool {
        let is_replaced = |old: &Hub| old.end_reason().is_some() || old.epoch() != current.epoch();
        self.hub.as_ref().is_some_and(is_replaced) || self.grant.is_revoked()
    }
}

/// Why a request gets no stream.
enum Failure {
    Refused(Refusal),
    /// The client should come back. This is the reason in its `end`.
    Ended(&'static str),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<WatchError> for Failure {
    fn from(error: WatchError) -> Self {
        Self::Refused(match error {
            WatchError::Closed(reason) => return Self::Ended(name_of(reason)),
            WatchError::TooManyWatchers { .. } => Refusal::busy(error),
            WatchError::NotFollowed => Refusal::new(StatusCode::BAD_REQUEST, "not_followed", error),
            _ => Refusal::bad_request(error),
        })
    }
}

impl Failure {
    /// The reason for a response whose status is already sent. The next request gets a refusal before its barrier.
    fn late_reason(&self) -> &'static str {
        match self {
            Self::Refused(refusal) if refusal.status == StatusCode::UNAUTHORIZED => "expired",
            Self::Refused(_) => "behind",
            Self::Ended(reason) => reason,
        }
    }
}

/// A request that its grant and its user's quota permit.
struct Admitted {
    selection: Selection,
    has_state: bool,
    charge: Option<Charge>,
}

pub(super) struct Opening {
    pub(super) shared: Arc<Shared>,
    pub(super) request: Parts,
    pub(super) query: Query,
    pub(super) granted: Granted,
    pub(super) proofs: Proofs,
    pub(super) slot: Slot,
}

impl Opening {
    /// Returns the body of the response. A barrier delays only its events.
    pub(super) async fn into_body(self) -> Result<Body, Refusal> {
        let position = self.query.after;
        self.run().await.or_else(|failure| match failure {
            Failure::Refused(refusal) => Err(refusal),
            Failure::Ended(reason) => Ok(only_end(reason, position)),
        })
    }

    async fn run(mut self) -> Result<Body, Failure> {
        let current = self.current().await?;
        let hub = &current.hub;
        let query = &self.query;
        let position = query.after;
        let after = position.and_then(|after| self.granted.grant.resume(after, query).ok());
        let has_epoch = after.is_some_and(|after| after.epoch == hub.epoch());
        let is_void = |after: Bookmark| {
            hub.lineage().kept(after.epoch).is_none() && hub.catch_up_target(after).is_some()
        };
        if query.state && query.have == Have::Ask && !has_epoch && after.is_none_or(is_void) {
            // The next request waits for the barrier.
            return Err(Failure::Ended("digests"));
        }
        let needs_barrier = match query.barrier {
            Barrier::Never => false,
            Barrier::IfMoved => !has_epoch && query.hub != Some(self.shared.name_of(hub)),
            Barrier::Always => true,
        };
        if !needs_barrier {
            return self.open(current).await;
        }
        let charge = self.admit(&current)?.charge;
        let mut opening = self.open_after_barrier(charge).boxed();
        // A source without a barrier can still refuse with a status.
        if let Some(opened) = (&mut opening).now_or_never() {
            return opened;
        }
        let end = move |failure: Failure| only_end(failure.late_reason(), position);
        let opening = opening.map(move |opened| opened.unwrap_or_else(end));
        Ok(Body::new(Delayed::new(opening)))
    }

    async fn open_after_barrier(mut self, charge: Option<Charge>) -> Result<Body, Failure> {
        let synced = self.shared.barrier().await.map_err(Failure::Ended)?;
        let mut current = self.current().await?;
        current.synced = Some(synced);
        // The stream is charged by the grant that it gets.
        drop(charge);
        self.open(current).await
    }

    /// Waits for the source, and renews an outdated grant.
    async fn current(&mut self) -> Result<Current, Failure> {
        let current = self.shared.current(self.query.state).await;
        let current = current.map_err(Failure::Ended)?;
        if self.granted.is_outdated(&current.hub) {
            self.granted = Granted::decide(&self.shared, &self.request).await?;
        }
        Ok(current)
    }

    fn admit(&self, current: &Current) -> Result<Admitted, Failure> {
        let hub = &current.hub;
        let grant = &self.granted.grant;
        if grant
            .terms
            .since
            .is_some_and(|since| since.epoch != hub.epoch())
        {
            return Err(Failure::Ended("source_reset"));
        }
        let selection = grant.select(&self.query, hub)?;
        let announced = grant.announced(&selection.watched);
        let mirrored = current.mirrored.as_ref();
        let has_state = mirrored.is_some_and(|mirrored| mirrored.covers(announced));
        if self.query.state && !has_state {
            let message = "the server does not keep the state of all these keys: ask for fewer, or only for changes";
            return Err(Refusal::new(StatusCode::BAD_REQUEST, "no_state", message).into());
        }
        let cost = cost(&selection, &self.query, grant, &self.proofs);
        let charge = self
            .shared
            .accounts
            .charge(grant.terms.quota.as_ref(), cost)?;
        Ok(Admitted {
            selection,
            has_state,
            charge,
        })
    }

    async fn open(self, mut current: Current) -> Result<Body, Failure> {
        let Admitted {
            selection,
            has_state,
            charge,
        } = self.admit(&current)?;
        let Self {
            shared,
            request,
            query,
            granted,
            proofs,
            mut slot,
        } = self;
        slot.charges.extend(charge);
        let hub = &current.hub;
        let grant = &granted.grant;
        let started = shared.start(hub, current.mirror.as_ref(), &selection, &query, grant);
        let started = started.await.ok_or(Failure::Ended("behind"))??;
        if let Some(on_watch) = &shared.on_watch {
            on_watch(&started.0, &selection, &request);
        }
        let chosen = || Query {
            keys: Some(grant.announced(&selection.watched).clone()),
            ..Query::default()
        };
        let lacks_selectors = query.keys.is_none() && grant.terms.windows.is_none();
        let names_keys = lacks_selectors || (query.wants_announced && grant.terms.lease.is_some());
        let hello = Hello {
            newest: hub.bookmark(),
            heartbeat: shared.heartbeat,
            has_state,
            liveness: (current.status.as_ref()).map_or(Liveness::Live, |status| status.liveness),
            lineage: query.lineage.then(Lineage::default),
            keys: names_keys.then(|| chosen().to_string()),
            is_visitor: grant.terms.is_visitor,
            hub: query.hub.is_some().then(|| shared.name_of(hub)),
            synced: current.synced,
            types: None,
        };
        let shutdown = shared.shutdown.clone();
        let lifetime = grant
            .lifetime
            .map(|lifetime| lifetime.saturating_sub(granted.at.elapsed()));
        let revoked = grant.terms.revoked.clone();
        let timers = Timers::new(proofs.interval, query.progress, lifetime, revoked, shutdown);
        current.mirror.take_if(|_| !query.state);
        current.own_epoch = grant.own_epoch();
        current.translator = selection.translator;
        current.have = query.have;
        let types = shared.database.clone().zip(query.types);
        current.types = types.map(|(database, tag)| KnownTypes::new(database, tag));
        let stream = Stream::new(
            current,
            started,
            hello,
            timers,
            proofs,
            &shared.frames,
            slot,
        );
        Ok(leased(stream, grant, query.after))
    }
}

fn cost(selection: &Selection, query: &Query, grant: &Grant, proofs: &Proofs) -> Cost {
    let interval = query.progress.unwrap_or(Duration::MAX).min(proofs.interval);
    let watched = Some(&selection.watched).filter(|keys| **keys != grant.keys);
    let requested = query
        .keys
        .as_ref()
        .unwrap_or(grant.announced(&selection.watched));
    // A translator keeps a copy of them.
    let requested = selection.translator.is_some().then_some(requested);
    Cost::for_parameters(watched.into_iter().chain(requested), interval)
}

fn leased(stream: Stream, grant: &Grant, position: Option<Bookmark>) -> Body {
    match &grant.terms.lease {
        Some(lease) => Body::new(Leased {
            stream: Some(stream),
            lease: Arc::clone(lease),
            position,
        }),
        None => Body::new(stream),
    }
}

/// Asks the client to come back. An error status would stop a browser's `EventSource` for good, and by the standard, a
/// first event without an id would clear the client's position.
fn only_end(reason: &str, position: Option<Bookmark>) -> Body {
    let mut end = Encoder::default();
    end.end(reason, position);
    end.finish().into()
}
