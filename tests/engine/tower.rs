//! Reading one's own writes through the layer of tower.

use std::convert::Infallible;

use futures::FutureExt;
use futures::executor::block_on;
use http::{Request, Response, StatusCode};
use kvwatch::mirror::{Snapshot, SnapshotRequest, Step};
use kvwatch::tower::{ReadYourWritesLayer, TOKEN};
use kvwatch::{Bookmark, Builder, Mirror, Selector};
use kvwatch_tests::{inline_engine, put};
use tower::{Layer, ServiceExt, service_fn};

#[test]
fn request_waits_for_what_its_client_has_seen() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    let layer = ReadYourWritesLayer::new(mirror.clone());
    // Answers with the revision that it sees; a request for "write" reports a write elsewhere.
    let service = layer.layer(service_fn(move |request: Request<&'static str>| {
        let mut response = Response::new(mirror.view().unwrap().revision());
        if *request.body() == "write" {
            let (epoch, revision) = (5, 77);
            response
                .extensions_mut()
                .insert(Bookmark { epoch, revision });
        }
        async { Ok::<_, Infallible>(response) }
    }));
    let call = |token: Option<&str>, body| {
        let mut request = Request::builder();
        if let Some(token) = token {
            request = request.header(TOKEN, token.as_bytes());
        }
        service.clone().oneshot(request.body(body).unwrap())
    };
    let token = |response: &Response<u64>| response.headers()[TOKEN].to_str().unwrap().to_owned();

    let mut first = call(None, "read");
    assert!(
        (&mut first).now_or_never().is_none(),
        "there is no state yet"
    );
    let mut settle = || while driver.try_step().unwrap() != Step::Idle {};
    settle();
    let first = first.now_or_never().unwrap().unwrap();
    assert_eq!(
        (*first.body(), token(&first)),
        (0, hub.bookmark().to_string())
    );

    publisher.publish(put("k")).unwrap();
    let written = hub.bookmark().to_string();
    let mut second = call(Some(&written), "read");
    assert!(
        (&mut second).now_or_never().is_none(),
        "the write is not seen yet"
    );
    assert_eq!(
        *call(None, "read").now_or_never().unwrap().unwrap().body(),
        0
    );
    settle();
    assert_eq!(*second.now_or_never().unwrap().unwrap().body(), 1);

    // The revision of a lost history never comes, so the wait for it ends.
    let old = block_on(call(Some("1-999"), "write")).unwrap();
    assert_eq!(
        (old.status(), &token(&old)),
        (StatusCode::CONFLICT, &written)
    );
    let next = block_on(call(Some(&token(&old)), "write")).unwrap();
    assert_eq!((*next.body(), &token(&next)[..]), (1, "5-77"));
    for wrong in ["", "999", "1-999-1", "\u{fc}"] {
        let refused = call(Some(wrong), "read").now_or_never().unwrap().unwrap();
        assert_eq!(refused.status(), StatusCode::BAD_REQUEST, "{wrong}");
    }
    let later = Bookmark {
        revision: 2,
        ..hub.bookmark()
    };
    drop(driver);
    // Nobody is left with a state that stands still.
    for token in [None, Some(&written), Some(&later.to_string())] {
        let ended = call(token.map(|token| &token[..]), "read").now_or_never();
        let status = ended.unwrap().unwrap().status();
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{token:?}");
    }
}

#[test]
fn waits_across_the_epochs_of_a_remote_store() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().epoch(1));
    let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    driver.step().unwrap();
    let respond = |_: Request<()>| async { Ok::<_, Infallible>(Response::new(())) };
    let service = ReadYourWritesLayer::new(mirror).layer(service_fn(respond));
    let status = |token: &str| {
        let request = Request::builder().header(TOKEN, token).body(()).unwrap();
        let response = service.clone().oneshot(request).now_or_never();
        response.map(|response| response.unwrap().status().as_u16())
    };
    publisher.await_lineage();
    assert_eq!(["1-0", "2-2"].map(status), [Some(200), None]);
    assert!(publisher.adopt_lineage("1-1 2-99".parse().unwrap()));
    assert_eq!(["1-5", "2-2", "3-0"].map(status), [None, None, Some(200)]);
    publisher.publish(put("k")).unwrap();
    while driver.try_step().unwrap() != Step::Idle {}
    assert_eq!(["1-5", "2-2"].map(status), [Some(200), None]);
}

#[test]
fn token_covers_a_state_that_the_store_has_not_published_yet() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    publisher.publish_transactions([(1, [put("k")])]).unwrap();
    let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(50));
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    assert_eq!(driver.step(), Ok(Step::Loaded { revision: 50 }));
    let at = |revision| Bookmark {
        revision,
        ..hub.bookmark()
    };
    let layer = ReadYourWritesLayer::new(mirror);
    for (written, known) in [
        (None, at(50)),
        (Some(at(49)), at(50)),
        (Some(at(51)), at(51)),
    ] {
        let service = layer.layer(service_fn(move |_: Request<()>| {
            let mut response = Response::new(());
            if let Some(written) = written {
                response.extensions_mut().insert(written);
            }
            async { Ok::<_, Infallible>(response) }
        }));
        let response = service.oneshot(Request::new(())).now_or_never();
        let response = response.unwrap().unwrap();
        assert_eq!(response.headers()[TOKEN], known.to_string());
    }
}

#[test]
fn token_of_another_engine_waits_for_its_revision() {
    let (_publisher, earlier, _dispatcher) = inline_engine(Builder::new());
    let builder = Builder::new()
        .start_revision(0)
        .continues(earlier.lineage());
    let (mut publisher, hub, _dispatcher) = inline_engine(builder);
    let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    driver.step().unwrap();
    let service = ReadYourWritesLayer::new(mirror.clone()).layer(service_fn(move |_| {
        let has_write = mirror.view().unwrap().get("k").is_some();
        async move { Ok::<_, Infallible>(Response::new(has_write)) }
    }));
    let call = |token: &str| {
        let request = Request::builder().header(TOKEN, token).body(()).unwrap();
        service.clone().oneshot(request)
    };
    // The lineage knows that this write is lost.
    let lost = format!("{:x}-1", earlier.epoch());
    assert!(call(&lost).now_or_never().is_some());

    let mut read = call("5eed-1");
    assert!((&mut read).now_or_never().is_none());
    publisher.publish(put("k")).unwrap();
    assert!(
        call("5eed-1").now_or_never().is_none(),
        "the mirror is behind"
    );
    while driver.try_step().unwrap() != Step::Idle {}
    assert!(block_on(read).unwrap().into_body());
}
