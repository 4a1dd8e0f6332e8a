//! The client against servers that break the protocol.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::response::{IntoResponse, Redirect, Response};
use futures::{StreamExt, stream};
use http::{StatusCode, Uri};
use kvwatch_http::ClientError;
use parking_lot::Mutex;

use crate::server::{HANG, SOON, Server, eventually};

const HELLO: &str = r#"event: hello
id: 1-0
data: {"version":1,"epoch":"1","heartbeat":10,"state":false,"lineage":"1-99","keys":"prefix="}

"#;

/// Sends this text, and then nothing.
fn events(text: String) -> Response {
    let body = stream::iter([Ok::<_, Infallible>(text)]).chain(stream::pending());
    (
        [("content-type", "text/event-stream")],
        Body::from_stream(body),
    )
        .into_response()
}

fn mock(respond: impl Fn(Uri) -> Response + Clone + Send + Sync + 'static) -> Server {
    Server::start(Router::new().fallback(move |uri| std::future::ready(respond(uri))))
}

#[test]
fn tells_other_servers_from_kvwatch() {
    let responses: [fn(Uri) -> Response; 5] = [
        |_| StatusCode::NOT_FOUND.into_response(),
        |_| "<html>".into_response(),
        |_| Redirect::temporary("/login").into_response(),
        |_| events(HELLO.replace("\"version\":1", "\"version\":2")),
        |_| events(HELLO.replace("1-0", "1-18446744073709551615")),
    ];
    for respond in responses {
        let error = mock(respond).source().connect_blocking().unwrap_err();
        assert!(matches!(error, ClientError::NotKvwatch { .. }), "{error}");
    }
}

#[test]
fn refusals_cannot_control_a_terminal() {
    let body = r#"{"message":"\u001b[2Jgo\naway"}"#;
    let server = mock(move |_| (StatusCode::FORBIDDEN, body).into_response());
    let error = server.source().connect_blocking().unwrap_err();
    assert_eq!(
        error.to_string(),
        "the request was refused with status 403:  [2Jgo away"
    );
}

#[test]
fn gives_up_on_a_server_without_greeting() {
    let server = mock(|_| events(": buffered\n\n".to_owned()));
    let error = server
        .source()
        .timeout(5 * SOON)
        .connect_blocking()
        .unwrap_err();
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error}");
}

#[test]
fn reconnects_after_silence_without_unfinished_parts() {
    let requests = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&requests);
    let server = mock(move |uri| {
        seen.lock().push(uri.to_string());
        let part = r#"data: {"revision":"8","changes":[{"key":"a","value":"1"}],"more":true}"#;
        events(format!(
            "{HELLO}event: progress\nid: 1-7\ndata: {{}}\n\nevent: changes\n{part}\n\n"
        ))
    });
    let client = server.connect();
    client.hub().wait_for(7, HANG).unwrap();
    eventually(|| requests.lock().len() >= 2);
    assert!(requests.lock()[1].contains("after=1-7"));
    assert_eq!(client.hub().stats().published_events, 0);
}
