//! Reads of the server's state, for mirrors.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use kvwatch::mirror::{Snapshot, SnapshotReader, SnapshotRequest};
use kvwatch::{Bookmark, Lineage, Selector};
use tokio::task::JoinSet;

use super::error::ClientError;
use super::session::{Session, contains};
use super::shared::Shared;
use crate::protocol::decode::{Hello, ITEM_BYTES, Message};
use crate::protocol::query::Query;

/// How often a read tries to reach the hub's own instance behind a load balancer.
const ATTEMPTS: usize = 32;
/// This many connections to other instances stay open meanwhile, so that a balancer by load moves on.
const HELD: usize = 4;

/// Reads the server's state for a [`Mirror`](kvwatch::Mirror) of a client's hub: from
/// [`Client::reader`](crate::Client::reader).
///
/// Each read opens a connection of its own, and closes it afterwards. Its future works on any executor.
#[derive(Clone)]
pub struct StateReader(pub(super) Arc<Shared>);

impl SnapshotReader for StateReader {
    type Error = ClientError;

    async fn read(&mut self, request: SnapshotRequest) -> Result<Snapshot, ClientError> {
        let (shared, keys) = (Arc::clone(&self.0), request.selector().clone());
        // The set aborts the read if this future is dropped.
        let mut tasks = JoinSet::new();
        tasks.spawn_on(async move { read(&shared, keys).await }, &self.0.runtime);
        let joined = tasks.join_next().await.and_then(Result::ok);
        joined.unwrap_or(Err(ClientError::Closed))
    }
}

fn unusable(cause: impl ToString) -> ClientError {
    let message = cause.to_string();
    ClientError::State { message }
}

/// Returns a state only once the hub has confirmed that it belongs to the same history.
async fn read(shared: &Shared, keys: Selector) -> Result<Snapshot, ClientError> {
    if !shared.keys.covers(&keys) {
        return Err(unusable("the client does not follow all of its keys"));
    }
    let (snapshot, epoch, lineage) = download(shared, keys).await?;
    let (hub, revision) = (shared.source.hub(), snapshot.revision());
    hub.wait_for_async(revision).await.map_err(unusable)?;
    // Either side may have seen a restart that the other has not.
    let at = |epoch| Bookmark { epoch, revision };
    if !contains(&lineage, at(hub.epoch())) && !contains(&hub.lineage(), at(epoch)) {
        return Err(unusable(
            "the server's history was replaced: mirror the next hub",
        ));
    }
    Ok(snapshot)
}

/// Opens a stream at a server whose history is related to the hub's. Other instances count their own revisions.
async fn open_related(shared: &Shared, query: &Query) -> Result<(Hello, Session), ClientError> {
    let mut others = VecDeque::new();
    for _ in 0..ATTEMPTS {
        let (hello, session) = shared.server.open(query).await?;
        let hub = shared.source.hub();
        if hello.lineage.kept(hub.epoch()).is_some() || hub.lineage().kept(hello.epoch).is_some() {
            return Ok((hello, session));
        }
        others.push_front(session);
        others.truncate(HELD);
    }
    shared.reconnect.notify_waiters();
    Err(unusable(
        "the server's history was replaced, or its address leads to other instances now: mirror the next hub",
    ))
}

async fn download(
    shared: &Shared,
    keys: Selector,
) -> Result<(Snapshot, u64, Lineage), ClientError> {
    let query = Query {
        keys: Some(keys),
        state: true,
        lineage: true,
        ..Query::default()
    };
    let (mut hello, mut session) = open_related(shared, &query).await?;
    let (mut snapshot, mut bytes) = (Snapshot::at(0), 0_usize);
    loop {
        match session.next().await? {
            Message::State(entries) => {
                for (key, value, revision) in entries {
                    bytes = bytes.saturating_add(ITEM_BYTES + key.len() + value.len());
                    snapshot.insert_at(key, value, revision);
                }
                if bytes > shared.state_bytes {
                    return Err(unusable(
                        "it is too large: mirror fewer keys, or raise HttpSource::state_bytes",
                    ));
                }
            }
            Message::Status { .. } => {}
            Message::Hello(newer) => hello = newer,
            Message::Ready(revision) => {
                snapshot.apply(revision, []);
                return Ok((snapshot, hello.epoch, hello.lineage));
            }
            _ => return Err(ClientError::not_kvwatch("its state is unfinished")),
        }
    }
}

impl fmt::Debug for StateReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateReader").finish_non_exhaustive()
    }
}
