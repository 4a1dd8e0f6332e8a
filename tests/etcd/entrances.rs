//! The promises of `SECURITY.md` on every entrance: gRPC, JSON, the page, the metrics port and the proxy.

use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use futures::future::join_all;
use kvwatch_etcd::RequestError;
use kvwatch_etcd::wire::etcdserverpb::{
    PutRequest, RangeRequest, SnapshotRequest, WatchCreateRequest,
};
use kvwatch_tests::etcd::{
    Answer, Client, Entrances, Exchange, HalfSent, PREFACE, RawConnection, ServerProcess,
};
use kvwatch_tests::{HANG, eventually};
use serde_json::json;
use tonic::{Code, Status};

use crate::gateway::call;
use crate::permissions::log_in;

const PROGRAM: &str = env!("CARGO_BIN_EXE_server");

/// `root:secret`, `root:wrong` and `anna:secret`, as a browser sends them.
const ROOT: &str = "Authorization: Basic cm9vdDpzZWNyZXQ=";
const WRONG: &str = "Authorization: Basic cm9vdDp3cm9uZw==";
const ANNA: &str = "Authorization: Basic YW5uYTpzZWNyZXQ=";

/// Starts the servers, and logs root in through the proxy, which is then ready.
async fn start(arguments: &[&str]) -> (Entrances, String) {
    let entrances = Entrances::start(PROGRAM, arguments);
    let client = Client::connect(entrances.proxy.address()).await;
    let token = log_in(&client, "root", "secret").await.unwrap();
    (entrances, token)
}

/// Puts with the client's token.
pub(crate) async fn put(client: &Client, key: &'static str, value: &str) -> Result<(), Status> {
    let request = client.request(PutRequest {
        key: key.into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    });
    client.kv().put(request).await.map(drop)
}

async fn assert_all_serve(entrances: &Entrances, token: &str) {
    for (address, request) in entrances.all() {
        assert_eq!(call(address, request, &[], "").await.0, 200, "{request}");
    }
    let root = format!("Authorization: {token}");
    for address in entrances.apis() {
        let client = Client::connect(address).await.with_token(token);
        put(&client, "other", "1").await.unwrap();
        let written = call(address, "POST /v3/kv/put", &[&root], r#"{"key":"Yg=="}"#).await;
        assert_eq!(written.0, 200);
    }
    assert_eq!(call(&entrances.page, "GET /", &[ROOT], "").await.0, 200);
}

/// A panic would close the connection, or reset the stream, without a response.
#[tokio::test]
async fn malformed_requests_get_errors() {
    let (entrances, token) = start(&[]).await;
    for (address, request) in entrances.all() {
        for header in ["no colon", "Content-Length: -1", "Transfer-Encoding: none"] {
            assert_eq!(
                call(address, request, &[header], "").await.0,
                400,
                "{header}"
            );
        }
        assert_eq!(call(address, "GET /%ff/../%", &[], "").await.0, 404);
    }
    for login in ["Basic", "Basic ?", "Basic /w==", "Bearer ä"] {
        let header = format!("Authorization: {login}");
        assert_eq!(
            call(&entrances.page, "GET /events?prefix=%ff", &[&header], "")
                .await
                .0,
            401
        );
    }
    let nested = format!(
        "{}{}",
        r#"{"success":[{"request_txn":"#.repeat(500),
        "}]}".repeat(500)
    );
    let root = format!("Authorization: {token}");
    for address in entrances.apis() {
        for body in [
            "{",
            "nul",
            "[",
            r#"{"success":1e999}"#,
            "\u{feff}\0",
            &nested,
        ] {
            for request in ["POST /v3/kv/txn", "POST /v3/lease/grant"] {
                let is_ignored = body.contains("success") && request.ends_with("grant");
                let status = call(address, request, &[&root], body).await.0;
                assert!(
                    status == 400 || is_ignored,
                    "{request} {body:.20}: {status}"
                );
            }
        }
        let mut connection = RawConnection::open(address);
        for method in kvwatch_etcd::gateway::calls() {
            for message in [&b"\xff"[..], b"\x12\xff\xff\xff\xff\x0f", &[0x13; 1000]] {
                let stream = connection.open_stream(method.path, &[]);
                connection.message(stream, message, true);
                assert_eq!(connection.answer(stream), Answer::Headers, "{method:?}");
            }
        }
    }
    assert_all_serve(&entrances, &token).await;
}

/// `etcd_memory` measures the bounds on bodies.
#[tokio::test]
async fn endless_headers_are_refused() {
    let (entrances, _) = start(&[]).await;
    let value = vec![b'a'; 4 * 1024 * 1024];
    for (address, request) in entrances.all() {
        let head = format!("{request} HTTP/1.1\r\nHost: {address}\r\nX: ");
        let status = Exchange::raw(address, &[head.as_bytes(), &value])
            .await
            .status()
            .await;
        // The reset of the connection can overtake the response.
        assert!(matches!(status, Some(431) | None), "{address}: {status:?}");
    }
}

#[tokio::test]
async fn incomplete_handshakes_are_closed() {
    let entrances = Entrances::start(PROGRAM, &["--handshake-timeout=1"]);
    let silent = entrances.all().into_iter().flat_map(|(address, _)| {
        [&b""[..], &PREFACE[..12]].map(|sent| async move {
            assert_eq!(Exchange::raw(address, &[sent]).await.status().await, None);
        })
    });
    join_all(silent).await;
}

#[tokio::test]
async fn stuck_clients_block_nobody_and_are_freed() {
    let (entrances, token) = start(&[]).await;
    let servers = [&entrances.server, &entrances.proxy];
    let root = format!("Authorization: {token}");
    let (mut stuck, mut half_sent, mut unread) = (Vec::new(), Vec::new(), Vec::new());
    let writer = Client::connect(entrances.server.address())
        .await
        .with_token(&token);
    let before = servers.map(ServerProcess::descriptors);
    const EACH: usize = 20;
    for (address, request) in entrances.all() {
        let no_body =
            format!("POST /v3/kv/put HTTP/1.1\r\nHost: {address}\r\nContent-Length: 9\r\n\r\n");
        for sent in [request, &no_body].repeat(EACH) {
            stuck.push(Exchange::raw(address, &[sent.as_bytes()]).await);
        }
    }
    stuck.push(Exchange::send(&entrances.page, "GET /events", &[ROOT], "").await);
    for address in entrances.apis() {
        let watch = r#"{"create_request":{"key":"YQ==","start_revision":2}}"#;
        stuck.push(Exchange::send(address, "POST /v3/watch", &[&root], watch).await);
        half_sent.push(HalfSent::start(address, "/etcdserverpb.KV/Put", EACH, 1000).await);
        let client = Client::connect(address).await.with_token(&token);
        let watch = WatchCreateRequest {
            key: "a".into(),
            start_revision: 2,
            ..WatchCreateRequest::default()
        };
        unread.push(client.watch_with(watch).await.unwrap());
    }
    // More than the windows and the sockets take.
    for _ in 0..10 {
        put(&writer, "a", &"v".repeat(1_000_000)).await.unwrap();
    }
    assert_all_serve(&entrances, &token).await;
    drop((stuck, half_sent, unread));
    let freed = async {
        let no_streams = "\netcd_debugging_mvcc_watch_stream_total 0";
        loop {
            let (_, metrics) = call(&entrances.metrics[1], "GET /metrics", &[], "").await;
            if metrics.as_str().unwrap().contains(no_streams) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(HANG, freed)
        .await
        .expect("the proxy's watches end");
    for (server, before) in servers.into_iter().zip(before) {
        // The proxy keeps some connections to the server.
        eventually("the connections are closed", || {
            server.descriptors() < before + EACH
        });
    }
}

#[derive(Clone, Copy, Debug)]
enum Entrance<'a> {
    Grpc(&'a str),
    Json(&'a str),
    Page(&'a str),
}

impl Entrance<'_> {
    /// Sends a wrong password for root. Returns whether it was checked, or refused as one too many.
    async fn guess(self) -> bool {
        let begin = Instant::now();
        let message = match self {
            Self::Grpc(address) => {
                let refused = log_in(&Client::connect(address).await, "root", "wrong").await;
                refused.unwrap_err().message().to_owned()
            }
            Self::Json(address) => {
                let login = r#"{"name":"root","password":"wrong"}"#;
                let (_, error) = call(address, "POST /v3/auth/authenticate", &[], login).await;
                error["message"].as_str().unwrap().to_owned()
            }
            Self::Page(address) => {
                // Only the status gives the reason.
                let error = match call(address, "GET /", &[WRONG], "").await.0 {
                    401 => RequestError::AuthFailed,
                    503 => RequestError::TooManyRequests,
                    status => panic!("the page has responded with {status}"),
                };
                error.message().to_owned()
            }
        };
        if message == RequestError::TooManyRequests.message() {
            return false;
        }
        assert_eq!(message, RequestError::AuthFailed.message());
        assert!(begin.elapsed() >= Duration::from_secs(1), "{self:?}");
        true
    }
}

#[tokio::test]
async fn wrong_passwords_are_delayed_and_limited() {
    let (entrances, _) = start(&[]).await;
    let [server, proxy] = entrances.apis();
    let all = [
        Entrance::Grpc(server),
        Entrance::Json(server),
        Entrance::Page(&entrances.page),
        Entrance::Grpc(proxy),
        Entrance::Json(proxy),
    ];
    assert_eq!(join_all(all.map(Entrance::guess)).await, [true; 5]);
    for entrance in all {
        // A busy machine may spread the guesses over several seconds.
        let limited = async {
            while !join_all([entrance; 40].map(Entrance::guess))
                .await
                .contains(&false)
            {}
        };
        let limited = tokio::time::timeout(HANG, limited).await;
        assert!(limited.is_ok(), "{entrance:?}");
    }
}

/// Adds the user `anna`, who may read the key `a`, and returns her token.
async fn add_anna(address: &str, root: &str) -> String {
    let root = format!("Authorization: {root}");
    for (request, body) in [
        ("user/add", json!({"name": "anna", "password": "secret"})),
        ("role/add", json!({"name": "reader"})),
        (
            "role/grant",
            json!({"name": "reader", "perm": {"key": "YQ=="}}),
        ),
        ("user/grant", json!({"user": "anna", "role": "reader"})),
    ] {
        let request = format!("POST /v3/auth/{request}");
        assert_eq!(
            call(address, &request, &[&root], &body.to_string()).await.0,
            200
        );
    }
    log_in(&Client::connect(address).await, "anna", "secret")
        .await
        .unwrap()
}

#[tokio::test]
async fn keys_and_snapshots_need_permission() {
    let (entrances, root) = start(&[]).await;
    let anna = add_anna(entrances.server.address(), &root).await;
    let client = Client::connect(entrances.server.address()).await;
    put(&client.with_token(&root), "b", "hidden").await.unwrap();
    for address in entrances.apis() {
        for (token, code, status) in [
            (&anna[..], Code::PermissionDenied, 403),
            ("made-up", Code::Unauthenticated, 401),
        ] {
            let client = Client::connect(address).await.with_token(token);
            let range = client.request(RangeRequest {
                key: "b".into(),
                ..RangeRequest::default()
            });
            assert_eq!(client.kv().range(range).await.unwrap_err().code(), code);
            let snapshot = client
                .maintenance()
                .snapshot(client.request(SnapshotRequest {}))
                .await;
            assert_eq!(snapshot.unwrap_err().code(), code);
            let watch = WatchCreateRequest {
                key: "b".into(),
                ..WatchCreateRequest::default()
            };
            let mut watch = client.watch_with(watch).await.unwrap();
            assert!(watch.next().await.unwrap().canceled);

            let header = format!("Authorization: {token}");
            let json = async |request, body| call(address, request, &[&header], body).await;
            assert_eq!(
                json("POST /v3/kv/range", r#"{"key":"Yg=="}"#).await.0,
                status
            );
            assert_eq!(json("POST /v3/maintenance/snapshot", "").await.0, status);
            let watch = json("POST /v3/watch", r#"{"create_request":{"key":"Yg=="}}"#).await;
            assert_eq!(watch.1["result"]["canceled"], true);
        }
        let header = format!("Authorization: Bearer {anna}");
        let own = call(
            address,
            "POST /v3/kv/range",
            &[&header],
            r#"{"key":"YQ=="}"#,
        )
        .await;
        assert_eq!(own.0, 200);
    }
    let events = async |login| call(&entrances.page, "GET /events?prefix=b", login, "").await;
    assert_eq!(events(&[]).await.0, 401);
    assert!(
        events(&[ANNA])
            .await
            .1
            .as_str()
            .unwrap()
            .starts_with("event: refused")
    );
    let root = format!("Authorization: {root}");
    for address in [
        &entrances.metrics[0],
        &entrances.metrics[1],
        &entrances.page,
    ] {
        for request in ["POST /v3/kv/range", "POST /v3/maintenance/snapshot"] {
            assert_eq!(call(address, request, &[&root], "").await.0, 404);
        }
    }
}

#[test]
fn unix_sockets_are_private() {
    let folder = tempfile::tempdir().unwrap();
    let server = ServerProcess::start(PROGRAM, &[]);
    let upstream = [format!("http://{}", server.address())];
    for name in ["server", "proxy"] {
        let sockets = ["api", "metrics"].map(|kind| folder.path().join(format!("{name}-{kind}")));
        let arguments = [
            &format!("--listen=unix://{}", sockets[0].display())[..],
            &format!("--listen-metrics-urls=unix://{}", sockets[1].display()),
        ];
        let _running = match name {
            "server" => ServerProcess::start(PROGRAM, &arguments),
            _ => ServerProcess::start_proxy(PROGRAM, &upstream, &arguments),
        };
        for socket in &sockets {
            let mode = socket.metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{}", socket.display());
        }
    }
}
