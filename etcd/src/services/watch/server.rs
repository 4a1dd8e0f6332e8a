//! The Watch service as tonic mounts it.
//!
//! It replaces the generated service, whose responses hold their events as messages: those would be
//! encoded again for every watch, and each stream would hold a copy.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kvwatch::{EventRef, source};
use tonic::codegen::http::{HeaderValue, header};
use tonic::codegen::{Body, BoxFuture, Service, StdError, http};
use tonic::server::NamedService;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstDecoder;

use super::body::WatchBody;
use super::converted::check_converted;
use super::host::{self, Admission, Host, Verdict};
use super::stream::WatchStream;
use crate::error::RequestError;
use crate::keys::KeyRange;
use crate::refusal::Refusal;
use crate::services::context::{Bounds, History};
use crate::services::etcd::Etcd;
use crate::services::followed::{Followed, until_leaderless};
use crate::services::leader::REQUIRES_LEADER;
use crate::services::users::{Access, Token};
use crate::store::Store;
use crate::wire::codec::buffer_settings;
use crate::wire::etcdserverpb::{WatchCreateRequest, watch_server};

/// `etcdserverpb.Watch`, to be mounted into a tonic server. Made by [`Etcd::watch`].
///
/// A server can have this service alone. Then clients can watch, and do nothing else:
///
/// ```
/// use kvwatch_etcd::Etcd;
/// use kvwatch_etcd::wire::etcdserverpb::{RangeRequest, kv_client::KvClient};
/// use tonic::{Code, service::Routes};
/// # use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError};
/// # struct NoStore;
/// # impl Store for NoStore {
/// #     fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event { kvwatch_etcd::record::event(event) }
/// #     async fn read(&self, _: Query) -> Result<Answer, StoreError> { unreachable!() }
/// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> { unreachable!() }
/// # }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (_publisher, hub) = kvwatch::Builder::new().start_revision(1).spawn()?;
/// # let store = std::sync::Arc::new(NoStore);
///
/// let etcd = Etcd::builder(hub, store).build();
/// let routes = Routes::new(etcd.watch()).prepare();
/// let refused = KvClient::new(routes).range(RangeRequest::default()).await.unwrap_err();
/// assert_eq!(refused.code(), Code::Unimplemented);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct WatchServer<S> {
    etcd: Etcd<S>,
}

impl<S> WatchServer<S> {
    pub(crate) fn new(etcd: Etcd<S>) -> Self {
        Self { etcd }
    }
}

impl<S> Clone for WatchServer<S> {
    fn clone(&self) -> Self {
        Self::new(self.etcd.clone())
    }
}

impl<S: Store> Host for Etcd<S> {
    fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    fn history(&self) -> History {
        self.current()
    }

    fn followed(&self) -> Option<&Arc<Followed>> {
        self.followed.as_ref()
    }

    fn without_leader(&self) -> Option<host::BoxFuture<Status>> {
        let leader = self.leader.clone();
        let Some(followed) = &self.followed else {
            let hub = self.history.hub.clone();
            return Some(Box::pin(async move { leader.lost(|| hub).await }));
        };
        let source = followed.source.clone();
        Some(Box::pin(async move {
            tokio::select! {
                status = leader.lost(|| source.hub()) => status,
                () = until_leaderless(source.clone()) => RequestError::NoLeader.into(),
            }
        }))
    }

    fn stopped(&self) -> Option<host::BoxFuture<()>> {
        self.stop
            .can_fire()
            .then(|| Box::pin(self.stop.fired()) as _)
    }

    fn encode_event(&self, event: EventRef<'_>, bytes: &mut Vec<u8>) -> Result<(), &'static str> {
        let start = bytes.len();
        self.store.encode_event(event, bytes);
        check_converted(event, &bytes[start..])
    }

    fn authorize(&self, token: &Token, request: &WatchCreateRequest) -> Admission {
        if let Some(source::Status::Refused { .. }) = self.followed().map(|it| it.source.status()) {
            return Admission::Decided(Err(Refusal::NotLive.into()));
        }
        if let Err(refusal) = self.check_revisions() {
            return Admission::Decided(Ok(Verdict::Refused(refusal.to_string())));
        }
        let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
        let caller = self.users.caller(token);
        let allowed = caller.and_then(|caller| caller.check(Access::Read, &keys));
        // etcd's client compares the text of the Go error, and logs in again if the token is invalid.
        Admission::Decided(Ok(match allowed {
            Ok(()) => Verdict::Admitted,
            Err(error) => Verdict::Refused(format!(
                "rpc error: code = {:?} desc = {error}",
                error.code()
            )),
        }))
    }
}

/// How long the answer to a new stream waits for the first request to arrive.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_millis(50);

impl<S> NamedService for WatchServer<S> {
    const NAME: &'static str = watch_server::SERVICE_NAME;
}

impl<S, B> Service<http::Request<B>> for WatchServer<S>
where
    S: Store,
    B: Body + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        if request.uri().path() != "/etcdserverpb.Watch/Watch" {
            let method = request.uri().path().rsplit('/').next().unwrap_or_default();
            let service = watch_server::SERVICE_NAME;
            let unknown = format!("unknown method {method} for service {service}");
            let unknown = Status::unimplemented(unknown);
            return Box::pin(async move { Ok(unknown.into_http()) });
        }
        if request.headers().contains_key(REQUIRES_LEADER) && !self.etcd.leader.exists() {
            let leader = self.etcd.leader.clone();
            let client = Request::from_http(request).remote_addr();
            return Box::pin(async move { Ok(leader.refuse_stream(client).await.into_http()) });
        }
        let stream = open_stream(&self.etcd, request);
        Box::pin(async { Ok(answer(stream).await.unwrap_or_else(Status::into_http)) })
    }
}

/// Opens the stream that a call of `Watch` asks for.
pub(crate) fn open_stream<H, B>(
    host: &H,
    request: http::Request<B>,
) -> Result<WatchStream<H>, Status>
where
    H: Host,
    B: Body + Send + 'static,
    B::Error: Into<StdError> + Send + 'static,
{
    check_encoding(request.headers())?;
    let max_bytes = host.bounds().limits.decoded_bytes();
    let request = request.map(|body| {
        let decoder = ProstDecoder::new(buffer_settings());
        Streaming::new_request(decoder, body, None, Some(max_bytes))
    });
    WatchStream::new(host, Request::from_http(request))
}

/// Refuses compressed requests as tonic does for the other services. The layer decompresses gzip before.
fn check_encoding(headers: &http::HeaderMap) -> Result<(), Status> {
    match headers.get("grpc-encoding") {
        Some(encoding) if encoding != "identity" => Err(Status::unimplemented(format!(
            "the requests are compressed with {encoding:?}, which is not supported: send them as they are"
        ))),
        _ => Ok(()),
    }
}

/// Answers once the first request is answered, as etcd does: there are clients that write as soon as
/// they have the answer, and expect the watch to see it. Others send no request before the answer.
pub(crate) async fn answer<H: Host>(
    stream: Result<WatchStream<H>, Status>,
) -> Result<http::Response<tonic::body::Body>, Status> {
    let mut stream = stream?;
    let mut without_request = pin!(tokio::time::sleep(FIRST_REQUEST_TIMEOUT));
    poll_fn(|cx| match stream.poll_first_request(cx) {
        Poll::Pending if !stream.waits_for_authorization() => {
            without_request.as_mut().poll(cx).map(Ok)
        }
        handled => handled,
    })
    .await?;
    let mut response = http::Response::new(tonic::body::Body::new(WatchBody::new(stream)));
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, grpc);
    Ok(response)
}
