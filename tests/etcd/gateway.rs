//! The JSON gateway on the wire: deadlines, chunks, and clients that stall or leave.

use std::time::Duration;

use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, EtcdProcess, Exchange, ServerProcess, until_answered};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const PROGRAM: &str = env!("CARGO_BIN_EXE_server");

const WATCH: &str = r#"{"create_request":{"key":"YQ==","start_revision":2}}"#;

/// The requests that wait in the line `l`, with the leases 1, 2 and 3.
const HOLDER: (&str, &str) = ("POST /v3/lock/lock", r#"{"name":"bA==","lease":1}"#);
const WAITERS: [(&str, &str); 2] = [
    ("POST /v3/lock/lock", r#"{"name":"bA==","lease":2}"#),
    ("POST /v3/election/campaign", r#"{"name":"bA==","lease":3}"#),
];

/// Sends a request, and parses the first chunk of its response.
pub(crate) async fn call(
    address: &str,
    request: &str,
    headers: &[&str],
    body: &str,
) -> (u16, Value) {
    let exchange = Exchange::send(address, request, headers, body).await;
    let (status, body) = exchange.response().await;
    (status, serde_json::from_str(&body).unwrap_or(body.into()))
}

async fn hold_lock(address: &str) {
    for id in 1..=3 {
        let grant = json!({"ID": id, "TTL": 6000}).to_string();
        assert_eq!(
            call(address, "POST /v3/lease/grant", &[], &grant).await.0,
            200
        );
    }
    assert_eq!(call(address, HOLDER.0, &[], HOLDER.1).await.0, 200);
}

/// The number of keys in the line `l`.
async fn line_length(address: &str) -> Value {
    let range = r#"{"key":"bC8=","range_end":"bDA="}"#;
    call(address, "POST /v3/kv/range", &[], range).await.1["count"].take()
}

async fn until_line_has(address: &str, keys: &str) {
    let reached = async {
        while line_length(address).await != keys {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANG, reached).await.expect("the line changes");
}

async fn start_etcd() -> EtcdProcess {
    let etcd = EtcdProcess::start();
    let client = Client::connect(etcd.address()).await;
    until_answered(async || client.revision().await).await;
    etcd
}

fn server_and_proxy() -> [ServerProcess; 2] {
    let server = ServerProcess::start(PROGRAM, &[]);
    let url = format!("http://{}", server.address());
    [server, ServerProcess::start_proxy(PROGRAM, &[url], &[])]
}

#[tokio::test]
async fn expired_waits_respond_with_504() {
    let ([server, proxy], etcd) = (server_and_proxy(), start_etcd().await);
    hold_lock(server.address()).await;
    hold_lock(etcd.address()).await;
    for address in [server.address(), proxy.address()] {
        for (request, body) in WAITERS {
            let (status, error) = call(address, request, &["Grpc-Timeout: 200m"], body).await;
            assert_eq!((status, &error["code"]), (504, &json!(4)), "{request}");
            until_line_has(address, "1").await;
        }
    }
    for address in [server.address(), etcd.address()] {
        let status = async |header| {
            call(address, "POST /v3/lease/leases", &[header], "")
                .await
                .0
        };
        assert_eq!(status("Grpc-Timeout: soon").await, 400);
        assert_eq!(status("Grpc-Timeout: 1H").await, 200);
    }
}

#[tokio::test]
async fn timeouts_never_give_an_empty_success() {
    let server = ServerProcess::start(PROGRAM, &[]);
    let address = server.address();
    hold_lock(address).await;
    for _ in 0..20 {
        let (request, body) = WAITERS[0];
        assert_eq!(
            call(address, request, &["Grpc-Timeout: 1m"], body).await.0,
            504
        );
        // No timer of ours precedes the timeout here.
        let (_, page) = call(address, "GET /metrics", &["Grpc-Timeout: 1n"], "").await;
        assert!(page.as_str().unwrap().contains("etcd_server_has_leader"));
    }
}

#[tokio::test]
async fn deadlines_end_streams_and_queued_requests() {
    let server = ServerProcess::start(PROGRAM, &["--max-concurrent-streams=1"]);
    let address = server.address();
    let mut watch = Exchange::send(address, "POST /v3/watch", &[], WATCH).await;
    assert_eq!(watch.status().await, Some(200));
    let deadline = ["Grpc-Timeout: 300m"];
    assert_eq!(
        call(address, "POST /v3/lease/leases", &deadline, "")
            .await
            .0,
        504
    );
    drop(watch);
    let mut watch = Exchange::send(address, "POST /v3/watch", &deadline, WATCH).await;
    // On a busy machine it may expire before it is created.
    if watch.status().await != Some(504) {
        assert!(watch.chunk().await.contains("created"));
        let last: Value = serde_json::from_str(&watch.chunk().await).unwrap();
        assert_eq!(last["error"]["http_code"], 504);
        assert_eq!(watch.chunk().await, "");
    }
}

async fn start_waiters(address: &str) -> Vec<Exchange> {
    let mut waiters = Vec::new();
    for (request, body) in WAITERS {
        waiters.push(Exchange::send(address, request, &[], body).await);
    }
    until_line_has(address, "3").await;
    waiters
}

#[tokio::test]
async fn waiters_that_disconnect_leave_the_line() {
    let [server, proxy] = server_and_proxy();
    hold_lock(server.address()).await;
    for address in [server.address(), proxy.address()] {
        drop(start_waiters(address).await);
        until_line_has(address, "1").await;
    }
}

#[tokio::test]
async fn shutdown_deletes_the_keys_of_waiters() {
    let mut server = ServerProcess::start(PROGRAM, &[]);
    hold_lock(server.address()).await;
    let waiters = start_waiters(server.address()).await;
    assert!(server.terminate().success());
    for waiter in waiters {
        assert_eq!(waiter.response().await.0, 503);
    }
    server.restart();
    assert_eq!(line_length(server.address()).await, "1");
}

/// Clients such as etcd3gw parse each chunk by itself.
#[tokio::test]
async fn each_watch_response_is_one_chunk() {
    let [server, proxy] = server_and_proxy();
    let client = Client::connect(server.address()).await;
    Client::connect(proxy.address())
        .await
        .revision()
        .await
        .unwrap();
    let lengths = [&[25_000, 1_400_000][..], &[100; 400]].concat();
    for length in &lengths {
        client.put("a", &"v".repeat(*length)).await.unwrap();
    }
    for address in [server.address(), proxy.address()] {
        let mut watch = Exchange::send(address, "POST /v3/watch", &[], WATCH).await;
        assert_eq!(watch.status().await, Some(200));
        let mut received = Vec::new();
        while received.len() < lengths.len() {
            let response: Value = serde_json::from_str(&watch.chunk().await).unwrap();
            let events = response["result"]["events"]
                .as_array()
                .into_iter()
                .flatten();
            received.extend(events.map(|event| event["kv"]["value"].as_str().unwrap().len()));
        }
        let in_base64 = lengths.iter().map(|length| length.div_ceil(3) * 4);
        assert!(received.into_iter().eq(in_base64));
    }
}

#[tokio::test]
async fn lines_beyond_the_budget_arrive_in_pieces() {
    let server = ServerProcess::start(PROGRAM, &["--max-answer-bytes=1000000"]);
    let client = Client::connect(server.address()).await;
    client.put("a", &"v".repeat(900_000)).await.unwrap();
    let mut watch = Exchange::send(server.address(), "POST /v3/watch", &[], WATCH).await;
    assert_eq!(watch.status().await, Some(200));
    assert!(watch.chunk().await.contains("created"));
    let mut line = String::new();
    while !line.ends_with('\n') {
        let piece = watch.chunk().await;
        assert!(piece.len() <= 250_000, "{}", piece.len());
        line += &piece;
    }
    let response: Value = serde_json::from_str(&line).unwrap();
    assert_eq!(
        response["result"]["events"][0]["kv"]["value"],
        "dnZ2".repeat(300_000)
    );
}

#[tokio::test]
async fn stalled_http2_requests_block_no_other_client() {
    const STREAMS: usize = 50;
    let limit = format!("--max-concurrent-streams={STREAMS}");
    let server = ServerProcess::start(PROGRAM, &[&limit]);
    let address = server.address();
    let tcp = TcpStream::connect(address).await.unwrap();
    let (mut client, connection) = h2::client::handshake(tcp).await.unwrap();
    tokio::spawn(connection);
    let mut stalled = Vec::new();
    for _ in 0..STREAMS {
        let head = http::Request::post(format!("http://{address}/v3/kv/range"));
        client = client.ready().await.unwrap();
        stalled.push(client.send_request(head.body(()).unwrap(), false).unwrap());
    }
    let started = format!(
        r#"grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"}} {STREAMS}"#
    );
    let all_started = async {
        while !call(address, "GET /metrics", &[], "")
            .await
            .1
            .as_str()
            .unwrap()
            .contains(&started)
        {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANG, all_started).await.expect("they have started");
    assert_eq!(call(address, "POST /v3/lease/leases", &[], "").await.0, 200);
}
