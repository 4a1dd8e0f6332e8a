//! What a client learns of an election that it observes.

use bytes::Bytes;
use futures_util::stream;
use kvwatch::{Event, Filter, RecvError, Watcher};
use tonic::Status;
use tonic::codegen::BoxStream;

use crate::error::RequestError;
use crate::services::lock::{Client, keys, oldest};
use crate::store::Store;
use crate::wire::v3electionpb::LeaderResponse;

/// Reports the leader, each value that it proclaims, and the next leader. A slow client may miss values, but
/// not the last one.
pub(super) struct Observer<S> {
    client: Client<S>,
    name: Bytes,
    /// The changes of the leader's key. `None` if the leader is not known.
    leader: Option<Watcher>,
}

impl<S: Store> Observer<S> {
    pub(super) fn new(client: Client<S>, name: Bytes) -> Self {
        Self {
            client,
            name,
            leader: None,
        }
    }

    pub(super) fn into_stream(self) -> BoxStream<LeaderResponse> {
        Box::pin(stream::try_unfold(self, Self::step))
    }

    async fn step(mut self) -> Result<Option<(LeaderResponse, Self)>, Status> {
        let stop = self.client.etcd.stop.fired();
        tokio::select! {
            response = self.next_response() => Ok(Some((response?, self))),
            () = stop => Err(RequestError::Stopped.into()),
        }
    }

    async fn next_response(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            let found = match &mut self.leader {
                Some(leader) => match receive(leader).await? {
                    Some(event) if event.value_bytes().is_some() => Some(self.response(&event)),
                    _ => None,
                },
                None => self.find().await?,
            };
            if let Some(response) = found {
                return Ok(response);
            }
            self.leader = None;
        }
    }

    /// Waits for a leader, and watches its key.
    async fn find(&mut self) -> Result<Option<LeaderResponse>, Status> {
        let found = self.client.range(oldest(&self.name)).await?;
        let revision = found.header.as_ref().map_or(0, |header| header.revision);
        let response = if let Some(kv) = found.kvs.into_iter().next() {
            LeaderResponse {
                header: found.header,
                kv: Some(kv),
            }
        } else {
            let candidates = keys(&self.name).selector();
            let Some(mut candidates) = self.client.watch(candidates, revision, Filter::Puts)?
            else {
                return Ok(None);
            };
            let Some(first) = receive(&mut candidates).await? else {
                return Ok(None);
            };
            self.response(&first)
        };
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let key = response.kv.as_ref().map_or(&[][..], |kv| &kv.key);
        self.leader = self.client.watch(key, revision, Filter::All)?;
        // Without a watch nothing would tell when the leader changes, so the search starts over.
        Ok(self.leader.is_some().then_some(response))
    }

    fn response(&self, event: &Event) -> LeaderResponse {
        let etcd = &self.client.etcd;
        LeaderResponse {
            header: etcd.header_at(event.revision()),
            kv: etcd.store.event(event.as_ref()).kv,
        }
    }
}

/// The next event. `None` if some were missed.
async fn receive(watcher: &mut Watcher) -> Result<Option<Event>, Status> {
    match watcher.recv_async().await {
        Ok(event) => Ok(Some(event)),
        Err(RecvError::Lagged(_)) => Ok(None),
        Err(RecvError::Closed(_)) => Err(RequestError::Stopped.into()),
    }
}
