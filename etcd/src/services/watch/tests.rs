//! A watch stream whose server does as the test says.

use std::collections::HashSet;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread::{self, ThreadId};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures_core::Stream;
use http_body::{Body, Frame};
use kvwatch::{
    Builder, Change, EventRef, Hub, Publisher, Replay, ReplayError, ReplayRequest, Replayed,
    Revision,
};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::task::unconstrained;
use tokio::time::timeout;
use tonic::Status;
use tonic::codegen::http::Request;

use super::body::WatchBody;
use super::host::{Admission, BoxFuture, Host, Verdict};
use super::server::open_stream;
use super::stream::{NO_WATCH, WatchStream};
use crate::identity::Identity;
use crate::limits::Limits;
use crate::services::context::{Bounds, History};
use crate::services::node::Node;
use crate::services::users::Token;
use crate::wire::etcdserverpb::watch_request::RequestUnion;
use crate::wire::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};

/// No response takes this long.
const HANG: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct TestHost {
    bounds: Bounds,
    /// With whether the watches of the histories before it may end.
    history: watch::Receiver<(History, bool)>,
}

impl Host for TestHost {
    fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    fn history(&self) -> History {
        self.history.borrow().0.clone()
    }

    fn encode_event(&self, event: EventRef<'_>, bytes: &mut Vec<u8>) -> Result<(), &'static str> {
        bytes.extend_from_slice(event.value().unwrap_or_default());
        Ok(())
    }

    fn authorize(&self, _: &Token, _: &WatchCreateRequest) -> Admission {
        Admission::Decided(Ok(Verdict::Admitted))
    }

    fn history_replaced(&self, _: u64) -> Option<BoxFuture<Revision>> {
        let mut history = self.history.clone();
        Some(Box::pin(async move {
            let history = history.wait_for(|history| history.1).await;
            history.expect("the test has the sender").0.hub.revision() + 1
        }))
    }
}

struct Requests(UnboundedReceiver<Bytes>);

impl Body for Requests {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let next = self.get_mut().0.poll_recv(cx);
        next.map(|next| next.map(|bytes| Ok(Frame::data(bytes))))
    }
}

struct Client {
    requests: UnboundedSender<Bytes>,
    stream: WatchStream<TestHost>,
}

impl Client {
    /// A client of this hub, and what replaces its history.
    fn of(hub: Hub) -> (Self, watch::Sender<(History, bool)>) {
        let (sender, history) = watch::channel((history(hub), false));
        let bounds = Bounds::new(Limits::default(), HANG);
        let (requests, receiver) = unbounded_channel();
        let request = Request::new(Requests(receiver));
        let stream = open_stream(&TestHost { bounds, history }, request).unwrap();
        (Self { requests, stream }, sender)
    }

    fn send(&self, request: RequestUnion) {
        let request = WatchRequest {
            request_union: Some(request),
        };
        let mut message = BytesMut::new();
        message.put_u8(0);
        message.put_u32(request.encoded_len() as u32);
        request.encode(&mut message).unwrap();
        self.requests.send(message.freeze()).unwrap();
    }

    fn create(&self, key: &'static str) {
        self.send(RequestUnion::CreateRequest(WatchCreateRequest {
            key: key.into(),
            ..WatchCreateRequest::default()
        }));
    }

    fn progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    /// The next response, without its events.
    async fn next(&mut self) -> WatchResponse {
        let next = poll_fn(|cx| Pin::new(&mut self.stream).poll_next(cx));
        // With a budget, a request that is there would be overlooked now and then.
        let next = timeout(HANG, unconstrained(next)).await;
        next.expect("a response").unwrap().unwrap().head
    }

    /// The watch that the next response is about, and its revision.
    async fn next_revision(&mut self) -> (i64, i64) {
        let response = self.next().await;
        assert!(!response.created && !response.canceled, "{response:?}");
        (response.watch_id, response.header.unwrap().revision)
    }
}

fn history(hub: Hub) -> History {
    History::new(hub, Node::new(Identity::default()))
}

#[tokio::test]
async fn a_stream_goes_on_in_a_history_with_lower_revisions() {
    let (mut publisher, hub) = Builder::new().start_revision(1000).spawn().unwrap();
    let (mut client, replace) = Client::of(hub);
    client.create("a");
    assert!(client.next().await.created);
    publisher.publish(Change::put("a", "")).unwrap();
    assert_eq!(client.next_revision().await, (0, 1001));

    publisher.reset(HANG).unwrap();
    let (_publisher, hub) = Builder::new().start_revision(900).spawn().unwrap();
    replace.send_replace((history(hub), false));
    client.create("a");
    assert!(client.next().await.created);
    // The first watch has not ended yet, and has no progress here.
    client.progress();
    assert_eq!(client.next_revision().await, (1, 900));
    replace.send_modify(|history| history.1 = true);
    let end = client.next().await;
    assert_eq!((end.watch_id, end.compact_revision), (0, 901));
    client.progress();
    assert_eq!(client.next_revision().await, (NO_WATCH, 900));
}

#[tokio::test]
async fn a_client_that_requests_without_pause_gets_its_events() {
    let refused = WatchCreateRequest {
        key: "b".into(),
        range_end: "a".into(),
        ..WatchCreateRequest::default()
    };
    for creates in [true, false] {
        let (mut publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
        let (mut client, _history) = Client::of(hub.clone());
        client.create("a");
        assert!(client.next().await.created);
        publisher.publish(Change::put("a", "")).unwrap();
        hub.wait_for_async(2).await.unwrap();
        for watch_id in 1..=1000 {
            if creates {
                client.create("b");
                client.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
            } else {
                client.send(RequestUnion::CreateRequest(refused.clone()));
            }
        }
        let mut answers = 0;
        while client.next().await.watch_id != 0 {
            answers += 1;
        }
        assert!(answers < 10, "{answers} answers came before the event");
    }
}

/// A store with one put of a kilobyte for each revision, which notes who reads it.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<HashSet<ThreadId>>>);

impl Replay for Log {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        self.0.lock().insert(thread::current().id());
        let upto = request.to.min(request.from + 249);
        let put = |revision| (revision, vec![Change::put("a", vec![7; 1000])]);
        Ok(Replayed {
            transactions: (request.from..=upto).map(put).collect(),
            upto,
        })
    }
}

/// A client that watches 2,000 events of a [`Log`] from the first one on.
async fn replaying(log: &Log) -> (Client, watch::Sender<(History, bool)>, Publisher) {
    let builder = Builder::new().start_revision(2000).replay(log.clone());
    let (publisher, hub) = builder.spawn().unwrap();
    let (mut client, history) = Client::of(hub);
    client.send(RequestUnion::CreateRequest(WatchCreateRequest {
        key: "a".into(),
        start_revision: 1,
        ..WatchCreateRequest::default()
    }));
    assert!(client.next().await.created);
    (client, history, publisher)
}

#[tokio::test]
async fn store_is_read_off_the_threads_that_serve() {
    let log = Log::default();
    let (mut client, _history, mut publisher) = replaying(&log).await;
    let mut last = 0;
    while last < 2000 {
        let (_, revision) = client.next_revision().await;
        assert!(revision > last);
        last = revision;
    }
    // The watch goes on at the hub.
    publisher.publish(Change::put("a", "")).unwrap();
    assert_eq!(client.next_revision().await, (0, 2001));
    let readers = log.0.lock();
    assert!(!readers.is_empty() && !readers.contains(&thread::current().id()));
}

#[tokio::test]
async fn reliable_shutdown_waits_for_every_watch_of_a_stream() {
    let (mut client, _history, publisher) = replaying(&Log::default()).await;
    client.send(RequestUnion::CreateRequest(WatchCreateRequest {
        key: "live".into(),
        ..WatchCreateRequest::default()
    }));
    while !client.next().await.created {}
    drop(publisher);
    let mut last = 0;
    let end = loop {
        let next = poll_fn(|cx| Pin::new(&mut client.stream).poll_next(cx));
        match timeout(HANG, next).await.unwrap().unwrap() {
            Ok(response) => last = response.head.header.unwrap().revision,
            Err(status) => break status.code(),
        }
    };
    assert_eq!((last, end), (2000, tonic::Code::Unavailable));
}

#[tokio::test]
async fn fast_reader_lets_other_tasks_run() {
    let (client, _history, _publisher) = replaying(&Log::default()).await;
    let mut body = WatchBody::new(client.stream);
    let (mut all, mut at_once, mut most) = (0, 0, 0);
    while all < 2_000_000 {
        let mut polls = |cx: &mut Context<'_>| match Pin::new(&mut body).poll_frame(cx) {
            Poll::Ready(frame) => Poll::Ready(frame),
            Poll::Pending => {
                at_once = 0;
                Poll::Pending
            }
        };
        let frame = timeout(HANG, unconstrained(poll_fn(&mut polls))).await;
        let length = frame.unwrap().unwrap().unwrap().into_data().unwrap().len();
        all += length;
        at_once += length;
        most = most.max(at_once);
    }
    assert!((32 * 1024..160 * 1024).contains(&most), "{most}");
}
