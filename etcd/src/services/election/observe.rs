//! What a client learns of an election that it observes.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use kvwatch::{Event, Filter, RecvError, Watcher};
use tonic::Status;
use tonic::codegen::{BoxFuture, BoxStream};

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

type Next<S> = BoxFuture<(Observer<S>, LeaderResponse), Status>;

impl<S: Store> Observer<S> {
    pub(super) fn new(client: Client<S>, name: Bytes) -> Self {
        Self {
            client,
            name,
            leader: None,
        }
    }

    pub(super) fn into_stream(self) -> BoxStream<LeaderResponse> {
        let next = Some(self.next());
        Box::pin(Observed { next })
    }

    fn next(mut self) -> Next<S> {
        let stop = self.client.etcd.stop.fired();
        Box::pin(async move {
            tokio::select! {
                response = self.next_response() => Ok((self, response?)),
                () = stop => Err(RequestError::Stopped.into()),
            }
        })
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

/// The responses of one call.
struct Observed<S> {
    /// `None` once the stream has ended.
    next: Option<Next<S>>,
}

impl<S: Store> Stream for Observed<S> {
    type Item = Result<LeaderResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(next) = &mut self.next else {
            return Poll::Ready(None);
        };
        let (next, item) = match ready!(next.as_mut().poll(cx)) {
            Ok((observer, response)) => (Some(observer.next()), Ok(response)),
            Err(status) => (None, Err(status)),
        };
        self.next = next;
        Poll::Ready(Some(item))
    }
}
