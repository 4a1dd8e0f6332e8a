//! Counts calls, whether they come as gRPC or as JSON.

use std::collections::HashMap;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kvwatch_etcd::gateway;
use prometheus::{IntCounter, IntCounterVec, Opts};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::{Code, Status};

use super::scrape::Scrape;
use crate::net::session::Served;

/// The status codes of gRPC, in the order of their numbers, as Prometheus's libraries write them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The calls since the start, by their paths. Paths that etcd does not have are not counted: clients choose
/// them.
#[derive(Debug)]
pub(super) struct Calls {
    of_paths: HashMap<&'static str, Counts>,
    started: IntCounterVec,
    handled: IntCounterVec,
    /// Bytes of the messages from clients.
    received: AtomicU64,
    /// Bytes of the messages to clients.
    sent: AtomicU64,
}

#[derive(Debug)]
struct Counts {
    call: gateway::Call,
    started: IntCounter,
    /// By the number of their status.
    handled: [IntCounter; CODES.len()],
}

impl Default for Calls {
    fn default() -> Self {
        let family = |name: &str, help: &str, labels: &[&str]| {
            IntCounterVec::new(Opts::new(name, help), labels).expect("the names are valid")
        };
        let names = ["grpc_code", "grpc_method", "grpc_service", "grpc_type"];
        let help = "Total number of RPCs started on the server.";
        let started = family("grpc_server_started_total", help, &names[1..]);
        let help =
            "Total number of RPCs completed on the server, regardless of success or failure.";
        let handled = family("grpc_server_handled_total", help, &names);
        // Every code is there from the start, so that a rate counts its first call too.
        let counts = |call| {
            let [method, service, kind] = labels(call);
            Counts {
                call,
                started: started.with_label_values(&[method, service, kind]),
                handled: CODES
                    .map(|code| handled.with_label_values(&[code, method, service, kind])),
            }
        };
        Self {
            of_paths: gateway::calls().map(|it| (it.path, counts(it))).collect(),
            started,
            handled,
            received: AtomicU64::new(0),
            sent: AtomicU64::new(0),
        }
    }
}

impl Calls {
    fn count_end(&self, path: &str, code: Code) {
        if let Some(counts) = self.of_paths.get(path) {
            counts.handled[code as usize].inc();
        }
    }

    /// The calls of this path that have not ended.
    pub(super) fn open(&self, path: &str) -> u64 {
        self.of_paths.get(path).map_or(0, |counts| {
            // Read before the starts, so that there are never fewer of those.
            let ended: u64 = counts.handled.iter().map(IntCounter::get).sum();
            counts.started.get().saturating_sub(ended)
        })
    }

    pub(super) fn received(&self) -> u64 {
        self.received.load(Relaxed)
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }

    pub(super) fn write(&self, scrape: &mut Scrape) {
        scrape.add(&self.started);
        scrape.add(&self.handled);
    }
}

/// The method, the service and the type of a call.
fn labels(call: gateway::Call) -> [&'static str; 3] {
    let path = call.path.trim_start_matches('/');
    let (service, method) = path.split_once('/').unwrap_or((path, ""));
    let kind = match (call.takes_stream, call.gives_stream) {
        (false, false) => "unary",
        (false, true) => "server_stream",
        (true, false) => "client_stream",
        (true, true) => "bidi_stream",
    };
    [method, service, kind]
}

/// A service whose calls are counted.
#[derive(Clone, Debug)]
pub(crate) struct CountCalls<S> {
    pub(super) service: S,
    pub(super) calls: Arc<Calls>,
}

impl<S: Served> Service<Request<Body>> for CountCalls<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Some(counts) = self.calls.of_paths.get(request.uri().path()) else {
            return Box::pin(self.service.call(request));
        };
        counts.started.inc();
        let call = counts.call;
        let mut end = End {
            calls: Arc::clone(&self.calls),
            path: call.path,
            code: Code::Cancelled,
        };
        let calls = Arc::clone(&self.calls);
        let request = request.map(|body| {
            Body::new(Messages {
                body,
                calls: Arc::clone(&calls),
                bytes: |calls| &calls.received,
                end: None,
            })
        });
        let answering = self.service.call(request);
        Box::pin(async move {
            let response = answering.await?;
            let status = Status::from_header_map(response.headers());
            end.code = status.as_ref().map_or(Code::Ok, Status::code);
            // A stream has its status at its end.
            let goes_on = status.is_none() && call.gives_stream;
            if goes_on {
                end.code = Code::Cancelled;
            }
            let end = goes_on.then_some(end);
            Ok(response.map(|body| {
                Body::new(Messages {
                    body,
                    calls,
                    bytes: |calls| &calls.sent,
                    end,
                })
            }))
        })
    }
}

/// Counts the end of a call when it is dropped.
struct End {
    calls: Arc<Calls>,
    path: &'static str,
    code: Code,
}

impl End {
    /// Takes the status from the last frame of a stream.
    fn see(&mut self, frame: Option<&Result<http_body::Frame<Bytes>, Status>>) {
        match frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    let status = Status::from_header_map(trailers);
                    self.code = status.map_or(Code::Ok, |status| status.code());
                }
            }
            Some(Err(status)) => self.code = status.code(),
            None => {}
        }
    }
}

impl Drop for End {
    fn drop(&mut self) {
        self.calls.count_end(self.path, self.code);
    }
}

/// The messages of a call in one direction.
struct Messages {
    body: Body,
    calls: Arc<Calls>,
    /// Where their bytes are counted.
    bytes: fn(&Calls) -> &AtomicU64,
    /// For the answers of a stream.
    end: Option<End>,
}

impl http_body::Body for Messages {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            (self.bytes)(&self.calls).fetch_add(data.len() as u64, Relaxed);
        }
        if let Some(end) = &mut self.end {
            end.see(frame.as_ref());
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
