//! A relay in front of a member of etcd, which keeps the requests for keys and refuses what it is told to.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use futures::StreamExt as _;
use kvwatch_etcd::wire::etcdserverpb::kv_client::KvClient;
use kvwatch_etcd::wire::etcdserverpb::kv_server::{Kv, KvServer};
use kvwatch_etcd::wire::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use kvwatch_tests::HANG;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::{Duration, sleep, timeout};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, async_trait};
use tower::ServiceExt;

const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// What answers at the relay's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Answers {
    /// The member itself.
    Etcd,
    /// A member that tells its version only to the root role, as 3.5.28 does.
    GuardedStatus,
    /// A web server that does not know the path, as an ingress without a route.
    NotFound,
    /// A gRPC server of something else, which has taken over the address.
    OtherService,
    /// A member whose watches send two frames per second.
    SlowWatch,
    /// A member that serves reads, but whose open watches send nothing.
    StalledWatch,
    /// A member whose responses to reads take 20 ms on their way back.
    SlowReads,
    /// A member that cannot list its cluster, and fails every other read that starts at a long key.
    FailingLookups,
}

/// Ends with the test.
pub(in super::super) struct Relay {
    address: SocketAddr,
    shared: Arc<Mutex<Shared>>,
    serving: JoinHandle<()>,
}

struct Shared {
    answers: Answers,
    /// The number of calls that the member did not see.
    refused: usize,
    ranges: Vec<RangeRequest>,
    watches: usize,
}

#[derive(Clone)]
struct Member {
    channel: Channel,
    shared: Arc<Mutex<Shared>>,
}

impl Relay {
    /// Listens in front of the member with this URL.
    pub(in super::super) async fn to(url: &str, answers: Answers) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shared = Shared {
            answers,
            refused: 0,
            ranges: Vec::new(),
            watches: 0,
        };
        let shared = Arc::new(Mutex::new(shared));
        let member = Member {
            channel: Endpoint::from_shared(url.to_owned())
                .unwrap()
                .connect_lazy(),
            shared: Arc::clone(&shared),
        };
        let serving = tokio::spawn(async move {
            let server = Server::builder().serve_with_incoming(member, TcpIncoming::from(listener));
            server.await.unwrap();
        });
        Self {
            address,
            shared,
            serving,
        }
    }

    pub(in super::super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Something else answers from now on.
    pub(in super::super) fn set(&self, answers: Answers) {
        lock(&self.shared).answers = answers;
    }

    /// Waits until this many calls were refused.
    pub(in super::super) async fn wait_for_refusals(&self, count: usize) {
        let refused = async {
            while lock(&self.shared).refused < count {
                sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(HANG, refused).await.expect("calls come");
    }

    /// The requests for keys since the last call.
    pub(in super::super) fn take_ranges(&self) -> Vec<RangeRequest> {
        std::mem::take(&mut lock(&self.shared).ranges)
    }

    /// The number of watch streams that clients have opened.
    pub(in super::super) fn watches(&self) -> usize {
        lock(&self.shared).watches
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

fn lock(shared: &Mutex<Shared>) -> std::sync::MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}

fn slow_down(body: Body, shared: Arc<Mutex<Shared>>) -> Body {
    let frames = axum::body::Body::new(body).into_data_stream();
    Body::new(axum::body::Body::from_stream(frames.then(move |frame| {
        let answers = lock(&shared).answers;
        async move {
            match answers {
                Answers::SlowWatch => sleep(Duration::from_millis(500)).await,
                Answers::StalledWatch => std::future::pending().await,
                _ => {}
            }
            frame
        }
    })))
}

impl Service<http::Request<Body>> for Member {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() == WATCH {
            lock(&self.shared).watches += 1;
        }
        let answers = lock(&self.shared).answers;
        let answer = match (answers, request.uri().path()) {
            (Answers::NotFound, _) => {
                let mut answer = http::Response::new(Body::empty());
                *answer.status_mut() = http::StatusCode::NOT_FOUND;
                answer
            }
            (Answers::OtherService, _) => Status::unimplemented("unknown service").into_http(),
            (Answers::GuardedStatus, "/etcdserverpb.Maintenance/Status") => {
                Status::permission_denied("etcdserver: permission denied").into_http()
            }
            (Answers::FailingLookups, "/etcdserverpb.Cluster/MemberList") => {
                Status::unavailable("the member is busy").into_http()
            }
            (_, "/etcdserverpb.KV/Range") => return KvServer::new(self.clone()).call(request),
            (Answers::SlowWatch | Answers::StalledWatch, WATCH) => {
                let passing = self.channel.clone().oneshot(request);
                let shared = Arc::clone(&self.shared);
                return Box::pin(async {
                    Ok(passing.await.unwrap().map(|body| slow_down(body, shared)))
                });
            }
            _ => {
                let passing = self.channel.clone().oneshot(request);
                return Box::pin(async {
                    let lost = |_| Status::unavailable("the member is away").into_http();
                    Ok(passing.await.unwrap_or_else(lost))
                });
            }
        };
        lock(&self.shared).refused += 1;
        Box::pin(async { Ok(answer) })
    }
}

/// Only requests for keys come here.
#[async_trait]
impl Kv for Member {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let is_long = |range: &RangeRequest| range.key.len() > 1000;
        let fails = {
            let mut shared = lock(&self.shared);
            shared.ranges.push(request.get_ref().clone());
            let long_reads = shared.ranges.iter().filter(|range| is_long(range));
            shared.answers == Answers::FailingLookups
                && is_long(request.get_ref())
                && long_reads.count() % 2 == 1
        };
        if fails {
            return Err(Status::unavailable("the member is busy"));
        }
        let kv = KvClient::new(self.channel.clone());
        let response = kv
            .max_decoding_message_size(usize::MAX)
            .range(request)
            .await;
        if lock(&self.shared).answers == Answers::SlowReads {
            sleep(Duration::from_millis(20)).await;
        }
        response
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        unreachable!()
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        unreachable!()
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        unreachable!()
    }

    async fn compact(
        &self,
        _: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        unreachable!()
    }
}
