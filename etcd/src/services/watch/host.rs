//! What a watch stream needs of the server behind it.

#![cfg_attr(
    not(feature = "proxy"),
    expect(dead_code, reason = "only a proxy asks another server")
)]

use std::pin::Pin;
use std::sync::Arc;

use futures_core::Stream;
use kvwatch::{EventRef, Revision};
use tonic::Status;

use crate::services::context::{Bounds, History};
use crate::services::followed::Followed;
use crate::services::users::Token;
use crate::wire::etcdserverpb::WatchCreateRequest;
use crate::wire::mvccpb::Event;

/// The server behind a watch stream: one with a store of its own, or a proxy.
pub(crate) trait Host: Clone + Send + Sync + Unpin + 'static {
    fn bounds(&self) -> &Bounds;

    /// The history that new watches are about.
    fn history(&self) -> History;

    /// Appends an event as etcd's [`Event`]. An error is the reason with which the watch fails.
    fn encode_event(&self, event: EventRef<'_>, bytes: &mut Vec<u8>) -> Result<(), &'static str>;

    /// Whether the watch may be created: whether the caller may watch the keys, as the request names them.
    fn authorize(&self, token: &Token, request: &WatchCreateRequest) -> Admission;

    /// The source that provides the next history, if there is one.
    fn followed(&self) -> Option<&Arc<Followed>> {
        None
    }

    /// Reads events that the hub no longer has, for one watch. `None` if nobody has them.
    fn read_earlier(&self, _: &Token, _: &WatchCreateRequest) -> Option<Earlier> {
        None
    }

    /// Called when the hub with this epoch has ended because its history was replaced. Ready when watches
    /// are to be told, with the oldest revision at which a new one can start. `None` if the server ends
    /// with its hub.
    fn history_replaced(&self, epoch: u64) -> Option<BoxFuture<Revision>> {
        Some(Box::pin(self.followed()?.replaced(epoch)?))
    }

    /// Ready once the streams that ask for a leader must end, with their status. `None` if they never must.
    fn without_leader(&self) -> Option<BoxFuture<Status>> {
        None
    }

    /// Ready once the server stops. `None` if only its hub ends the streams.
    fn stopped(&self) -> Option<BoxFuture<()>> {
        None
    }
}

pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Whether a watch may be created. An error ends the stream.
pub(crate) enum Admission {
    Decided(Result<Verdict, Status>),
    /// Another server decides. Later requests of the stream wait.
    Asked(BoxFuture<Result<Verdict, Status>>),
}

#[derive(Clone, Debug)]
pub(crate) enum Verdict {
    Admitted,
    /// But the first events are compacted where they come from, whatever the hub still has.
    Compacted,
    /// For this reason, which the client is given.
    Refused(String),
}

/// The events of one watch from before the hub's history, in steps.
pub(crate) type Earlier = Pin<Box<dyn Stream<Item = EarlierStep> + Send>>;

/// What a step of [`Earlier`] brings.
#[derive(Debug)]
pub(crate) enum EarlierStep {
    /// Whole revisions, and that this is everything up to `upto`.
    Events { events: Vec<Event>, upto: Revision },
    /// The events are compacted. A watch can start at this revision.
    Compacted(Revision),
}
