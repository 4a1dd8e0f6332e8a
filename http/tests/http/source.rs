//! The feed of a source, whose status the test sets.

use std::convert::Infallible;
use std::thread;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use http::request::Parts;
use http::{Request, StatusCode};
use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::source::{Sink, SourceMirror, Update};
use kvwatch::{Builder, Change, Replay, ReplayError, ReplayRequest, Replayed, Selector};
use kvwatch_http::{Feed, Grant};
use tower::ServiceExt;

use crate::server::{Events, HANG, SOON, eventually};

/// A live source with epoch 1, and its mirror. Every state is empty, at revision 0.
pub(crate) fn live_source() -> (Sink, SourceMirror) {
    let read = |_: SnapshotRequest| Ok::<_, Infallible>(Snapshot::at(0));
    let mut sink = Sink::new(Builder::new().epoch(1).spawn().unwrap().0).reader(read);
    sink.live();
    let (mirror, driver) = sink.source().mirror(Selector::all()).unwrap();
    thread::spawn(|| driver.run());
    eventually(|| mirror.status().is_live());
    (sink, mirror)
}

pub(crate) fn put(sink: &mut Sink, revision: u64) {
    let transaction = (revision, vec![Change::put("a", "secret")]);
    sink.apply(Update::Transactions(vec![transaction])).unwrap();
}

fn restore(sink: &mut Sink) {
    let (publisher, _) = Builder::new().epoch(2).spawn().unwrap();
    sink.apply(Update::Start(publisher.into())).unwrap();
    sink.live();
}

pub(crate) async fn fetch(router: &Router, path: &str, header: (&str, &str)) -> (u16, String) {
    let request = Request::get(path).header(header.0, header.1);
    let response = router.clone().oneshot(request.body(Body::empty()).unwrap());
    let (head, body) = response.await.unwrap().into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    (head.status.into(), String::from_utf8_lossy(&body).into())
}

fn guarded(feed: Feed) -> Router {
    feed.authorize(async |request: Parts| match request.headers.get("user") {
        Some(user) if user == "root" => Ok(Grant::new(Selector::all())),
        Some(_) => Ok(Grant::new("a")),
        None => Err(StatusCode::UNAUTHORIZED),
    })
}

#[tokio::test]
async fn probes_tell_only_the_state_to_everybody() {
    let (mut sink, mirror) = live_source();
    let router = guarded(Feed::from_mirror(mirror));
    let probes = async || {
        let (live, _) = fetch(&router, "/livez", ("host", "a.test")).await;
        let (ready, text) = fetch(&router, "/readyz", ("host", "a.test")).await;
        format!("{live} {ready} {text}")
    };
    assert_eq!(probes().await, "200 200 live\n");
    sink.failed("secret");
    assert_eq!(probes().await, "200 503 stale\n");
    sink.refused("secret");
    assert_eq!(probes().await, "200 503 refused\n");
    sink.end("secret");
    assert_eq!(probes().await, "503 503 ended\n");
}

#[tokio::test]
async fn metrics_need_a_grant_for_all_keys() {
    let (mut sink, mirror) = live_source();
    let router = guarded(Feed::from_mirror(mirror));
    assert_eq!(fetch(&router, "/metrics", ("other", "")).await.0, 401);
    assert_eq!(fetch(&router, "/metrics", ("user", "ada")).await.0, 403);
    let metrics = async || fetch(&router, "/metrics", ("user", "root")).await.1;
    assert!(metrics().await.contains("\nkvwatch_source_live 1\n"));
    put(&mut sink, 7);
    sink.failed("unreachable");
    let text = metrics().await;
    for line in ["kvwatch_source_live 0", "kvwatch_revision 7"] {
        assert!(text.lines().any(|it| it == line), "{text}");
    }
}

#[tokio::test]
async fn streams_tell_when_the_source_is_stale() {
    let (mut sink, _mirror) = live_source();
    let router = Feed::from_source(sink.source()).public();
    let mut early = Events::open(&router, "").await;
    assert!(early.expect(&["hello#1-0"]).await["stale"].is_null());
    sink.failed("unreachable");
    assert_eq!(early.expect(&["status"]).await["stale"], true);
    let mut late = Events::open(&router, "").await;
    assert_eq!(late.expect(&["hello#1-0"]).await["stale"], true);
    sink.live();
    for events in [&mut early, &mut late] {
        assert_eq!(events.expect(&["status"]).await["stale"], false);
    }
}

#[tokio::test]
async fn refused_source_serves_nothing() {
    let (mut sink, mirror) = live_source();
    let router = Feed::from_mirror(mirror.clone()).public();
    let impatient = Feed::from_mirror(mirror).heartbeat(SOON).public();
    let mut open = Events::open(&router, "").await;
    open.expect(&["hello#1-0"]).await;
    put(&mut sink, 1);
    sink.refused("forbidden");
    assert_eq!(open.expect(&["end"]).await["reason"], "refused");
    let mut new = Events::open(&impatient, "after=1-0").await;
    assert_eq!(new.expect(&["end#1-0"]).await["reason"], "refused");

    let accept = async { sink.live() };
    let (mut waiting, ()) = tokio::join!(biased; Events::open(&router, "after=1-0"), accept);
    waiting.expect(&["hello#1-0", "changes#1-1"]).await;
}

#[tokio::test]
async fn requests_wait_for_the_state_after_a_restore() {
    let (mut sink, mirror) = live_source();
    let (router, old) = (Feed::from_mirror(mirror).public(), sink.source().hub());
    sink.apply(Update::Reset).unwrap();
    old.ended().await;
    let restore = async { restore(&mut sink) };
    let (mut events, ()) = tokio::join!(biased; Events::open(&router, "state=true"), restore);
    events.expect(&["hello", "ready#2-0"]).await;
}

#[tokio::test]
async fn request_that_has_waited_is_authorized_again() {
    let (mut sink, _mirror) = live_source();
    let source = sink.source();
    let router = Feed::from_source(sink.source())
        .authorize(move |_| std::future::ready(Ok(Grant::new(source.hub().epoch().to_string()))));
    sink.refused("forbidden");
    let restore = async { restore(&mut sink) };
    let (mut events, ()) = tokio::join!(biased; Events::open(&router, ""), restore);
    assert_eq!(events.expect(&["hello#2-0"]).await["keys"], "key=2");
}

#[tokio::test]
async fn unreadable_log_ends_the_stream_of_a_stale_source() {
    struct Unreadable;
    impl Replay for Unreadable {
        fn oldest(&self) -> u64 {
            1
        }
        fn read(&self, _: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
            Err(ReplayError::Failed("unreadable".into()))
        }
    }
    let builder = Builder::new().epoch(1).start_revision(5).replay(Unreadable);
    let mut sink = Sink::new(builder.spawn().unwrap().0);
    let router = Feed::from_source(sink.source()).heartbeat(HANG).public();
    let mut events = Events::open(&router, "after=1-2").await;
    events.expect(&["hello#1-2", "end"]).await;

    sink.live();
    let mut events = Events::open(&router, "after=1-2").await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60)).await;
    tokio::time::resume();
    events.expect(&["hello#1-2", "end"]).await;
    // A log that fails at once is damaged, and no retry helps.
    let mut events = Events::open(&router, "after=1-2").await;
    events.expect(&["hello#1-2", "lagged#1-5"]).await;
}

#[cfg(feature = "page")]
mod page {
    use bytes::Bytes;
    use http::HeaderMap;
    use kvwatch::source::{Freshness, Source};
    use kvwatch::{EventRef, Hub};
    use kvwatch_http::page::{Keys, Labels, Part, Refusal, Row, Store};

    use super::*;

    /// Has no keys, and admits everybody.
    struct Empty(Source);

    impl Store for Empty {
        type Viewer = ();
        type Cursor = ();

        fn hub(&self) -> Hub {
            self.0.hub()
        }
        async fn log_in(&self, _: &HeaderMap) -> Result<(), Refusal> {
            Ok(())
        }
        async fn admit(&self, _: &HeaderMap, _: &Bytes) -> Result<(), Refusal> {
            Ok(())
        }
        async fn check(&self, (): &()) -> Result<(), Refusal> {
            Ok(())
        }
        async fn begin(&self, _: &Bytes) -> Result<Keys<()>, Refusal> {
            let (bookmark, count, cursor) = (self.hub().bookmark(), 0, ());
            Ok(Keys {
                bookmark,
                count,
                cursor,
            })
        }
        async fn read(&self, (): ()) -> Result<Option<Part<()>>, Refusal> {
            let (rows, rest) = (Vec::new(), None);
            Ok(Some(Part { rows, rest }))
        }
        async fn get(&self, _: &Bytes) -> Result<Option<Row>, Refusal> {
            Ok(None)
        }
        fn row(&self, _: EventRef<'_>) -> Option<Row> {
            None
        }
        fn freshness(&self) -> Option<Freshness> {
            self.0.freshness()
        }
        fn problems(&self) -> Vec<String> {
            Vec::from_iter(self.0.status().error().map(ToString::to_string))
        }
    }

    fn router(source: Source) -> Router {
        let labels = Labels::default();
        let (page, monitor) = kvwatch_http::page::open(Empty(source.clone()), labels.clone());
        tokio::spawn(monitor);
        Feed::from_source(source).page(page, labels).public()
    }

    async fn open(router: &Router) -> Events {
        let request = Request::get("/events").body(Body::empty()).unwrap();
        Events::of(router.clone().oneshot(request).await.unwrap())
    }

    #[tokio::test]
    async fn shows_nothing_of_a_refused_source() {
        let (mut sink, _mirror) = live_source();
        let router = router(sink.source());
        let mut early = open(&router).await;
        early.expect(&["begin"]).await;
        sink.refused("forbidden");
        let value = Request::get("/events?key=a").body(Body::empty()).unwrap();
        let value = Events::of(router.clone().oneshot(value).await.unwrap());
        for mut events in [early, open(&router).await, value] {
            events.expect(&["refused"]).await;
            assert_eq!(events.text().await, None);
        }
    }

    #[tokio::test]
    async fn reports_on_the_hub_after_a_restore() {
        let (mut sink, _mirror) = live_source();
        let router = router(sink.source());
        put(&mut sink, 9);
        open(&router).await.expect(&["begin"]).await;
        let old = sink.source().hub();
        restore(&mut sink);
        old.ended().await;
        put(&mut sink, 3);
        sink.fresh(Freshness::now().earlier(HANG));
        sink.failed("unreachable");
        let mut events = open(&router).await;
        let report = events
            .expect(&["begin", "keys", "ready#2-3", "report"])
            .await;
        assert!(report["age"].as_f64() >= Some(HANG.as_secs_f64()));
        assert_eq!(
            (&report["revision"], &report["problems"][0]),
            (&3.into(), &"unreachable".into())
        );
    }
}
