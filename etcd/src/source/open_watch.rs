//! A watch at a member of etcd, alone on its gRPC stream.
//!
//! The first request on the stream creates the watch. Each later request is a *progress request*, which asks etcd for an
//! empty response with the revision that the watch has reached.

use tokio::sync::mpsc;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use crate::wire::etcdserverpb::watch_request::RequestUnion;
use crate::wire::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};

/// A watch at a member.
pub(crate) struct OpenWatch {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl OpenWatch {
    /// Opens a stream with `call`, and sends `create` as its first request.
    pub(crate) async fn open<F>(
        create: WatchCreateRequest,
        call: impl FnOnce(Request<ReceiverStream<WatchRequest>>) -> F,
    ) -> Result<Self, Status>
    where
        F: Future<Output = Result<Response<Streaming<WatchResponse>>, Status>>,
    {
        let (requests, receiver) = mpsc::channel(2);
        // The channel is new, so it has capacity.
        let _ = requests.try_send(WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        });
        let stream = Request::new(ReceiverStream::new(receiver));
        let responses = call(stream).await?.into_inner();
        Ok(Self {
            requests,
            responses,
        })
    }

    /// The next response. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<WatchResponse, Status> {
        let received = self.responses.message().await?;
        received.ok_or_else(|| Status::unavailable("etcd has closed the stream"))
    }

    /// The next response, if it has arrived.
    pub(super) async fn try_receive(&mut self) -> Option<Result<WatchResponse, Status>> {
        tokio::select! {
            biased;
            response = self.receive() => Some(response),
            () = std::future::ready(()) => None,
        }
    }

    pub(crate) fn request_progress(&self) {
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        // If the queue is full, it already holds a progress request, and one is enough.
        let _ = self.requests.try_send(WatchRequest {
            request_union: Some(request),
        });
    }
}
