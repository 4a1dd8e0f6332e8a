//! A store in memory, a server that can be killed, and a reader of raw events.

use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, BodyDataStream};
use futures::StreamExt;
use http::{Request, Response};
use kvwatch::mirror::Snapshot;
use kvwatch::{Backoff, Builder, Change, Hub, Mirror, Publisher, Revision, Selector};
use kvwatch_http::{Client, Feed, HttpSource, Listener};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::runtime::Runtime;
use tower::ServiceExt;

/// Only a test that fails waits this long.
pub(crate) const HANG: Duration = Duration::from_secs(120);
pub(crate) const SOON: Duration = Duration::from_millis(10);

pub(crate) struct Store {
    pub(crate) publisher: Publisher,
    pub(crate) hub: Hub,
    pub(crate) mirror: Mirror,
    state: Arc<Mutex<Snapshot>>,
}

impl Store {
    /// An empty store with epoch 1.
    pub(crate) fn new() -> Self {
        Self::start(Builder::new().epoch(1), Snapshot::at(0))
    }

    pub(crate) fn start(builder: Builder, state: Snapshot) -> Self {
        let (publisher, hub) = builder.start_revision(state.revision()).spawn().unwrap();
        let state = Arc::new(Mutex::new(state));
        let read = Arc::clone(&state);
        let read = move |_| Ok::<_, Infallible>(read.lock().clone());
        let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
        thread::spawn(move || driver.run());
        Self {
            publisher,
            hub,
            mirror,
            state,
        }
    }

    /// Starts again in a new epoch, with this state.
    pub(crate) fn restart(&mut self, state: Snapshot) {
        *self = Self::start(Builder::new().continues(self.hub.lineage()), state);
    }

    pub(crate) fn state(&self) -> Snapshot {
        self.state.lock().clone()
    }

    /// Commits without publishing.
    pub(crate) fn write(&self, changes: &[Change]) -> Revision {
        let mut state = self.state.lock();
        let revision = state.revision() + 1;
        state.apply(revision, changes);
        revision
    }

    pub(crate) fn commit(&mut self, changes: impl IntoIterator<Item = Change>) -> Revision {
        let changes = Vec::from_iter(changes);
        let entry = (self.write(&changes), changes);
        let revision = self.publisher.publish_transactions([entry]).unwrap();
        self.publisher.flush(HANG).unwrap();
        revision
    }

    pub(crate) fn put(&mut self, key: &str, value: &str) -> Revision {
        self.commit([Change::put(key.to_owned(), value.to_owned())])
    }

    pub(crate) fn feed(&self) -> Feed {
        Feed::with_state(self.mirror.clone())
    }
}

/// Keeps its port while it is killed and started again.
pub(crate) struct Server {
    socket: TcpListener,
    runtime: Option<Runtime>,
}

impl Server {
    pub(crate) fn start(router: Router) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let mut server = Self {
            socket,
            runtime: None,
        };
        server.restart(router);
        server
    }

    pub(crate) fn kill(&mut self) {
        self.runtime = None;
    }

    pub(crate) fn restart(&mut self, router: Router) {
        self.kill();
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let socket = self.socket.try_clone().unwrap();
        runtime
            .spawn(async { axum::serve(Listener::new(socket.try_into().unwrap()), router).await });
        self.runtime = Some(runtime);
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    pub(crate) fn source(&self) -> HttpSource {
        source(format!("http://{}", self.address()))
    }

    pub(crate) fn connect(&self) -> Client {
        self.source().connect_blocking().unwrap()
    }
}

pub(crate) fn source(url: String) -> HttpSource {
    HttpSource::to(url).backoff(SOON, SOON).timeout(HANG)
}

/// A mirror of everything that a client follows, with its first state.
pub(crate) fn mirror_of(client: &Client) -> Mirror {
    let (mirror, mut driver) = client.mirror(client.keys()).unwrap();
    thread::spawn(move || driver.run_retrying(Backoff::new(SOON, SOON)));
    mirror.wait_for(0, HANG).unwrap();
    mirror
}

#[track_caller]
pub(crate) fn eventually(mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < HANG, "the condition never holds");
        thread::sleep(Duration::from_millis(2));
    }
}

pub(crate) async fn get(router: &Router, query: &str, headers: &[(&str, &str)]) -> Response<Body> {
    let request = Request::get(format!("/v1/watch?{query}"));
    let request = headers.iter().fold(request, |request, (name, value)| {
        request.header(*name, *value)
    });
    router
        .clone()
        .oneshot(request.body(Body::empty()).unwrap())
        .await
        .unwrap()
}

/// The events of a response. It reads only on demand, like a connection that is full.
pub(crate) struct Events {
    body: BodyDataStream,
    unread: String,
}

impl Events {
    pub(crate) async fn open(router: &Router, query: &str) -> Self {
        Self::of(get(router, query, &[]).await)
    }

    pub(crate) fn of(response: Response<Body>) -> Self {
        assert_eq!(response.status(), 200);
        let (body, unread) = (response.into_body().into_data_stream(), String::new());
        Self { body, unread }
    }

    /// The next event as it was sent, or `None` at the end.
    pub(crate) async fn text(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.unread.find("\n\n") {
                let event: String = self.unread.drain(..end + 2).collect();
                return Some(event.trim_end().to_owned());
            }
            let chunk = tokio::time::timeout(HANG, self.body.next())
                .await
                .unwrap()?;
            self.unread += str::from_utf8(&chunk.unwrap()).unwrap();
        }
    }

    /// The name of the next event with `#` and its id if it has one, and its data.
    pub(crate) async fn next(&mut self) -> (String, Value) {
        let text = loop {
            let text = self.text().await.expect("the stream continues");
            // A comment only keeps the connection alive.
            if !text.starts_with(':') {
                break text;
            }
        };
        let field = |name| {
            text.lines()
                .find_map(|line| line.strip_prefix(name))
                .map(str::trim)
        };
        let id = field("id:").map(|id| format!("#{id}")).unwrap_or_default();
        let data = field("data:").unwrap().parse().unwrap();
        (format!("{}{id}", field("event:").unwrap()), data)
    }

    /// Checks the names and ids of the next events, and returns the data of the last.
    pub(crate) async fn expect(&mut self, heads: &[&str]) -> Value {
        let mut last = Value::Null;
        for expected in heads {
            let (head, data) = self.next().await;
            assert_eq!(head, *expected, "{data}");
            last = data;
        }
        last
    }
}
