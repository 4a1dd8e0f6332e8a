//! The server's memory under large values, transactions and replays: `make bounds` prints it.
//!
//! The server is set to hold 32 MiB of history, 8 MiB in the ingress, 128 MiB of pages and, for each
//! stream, one step of a replay and what the connection's window takes.

use std::fmt::Write as _;
use std::process::Command;
use std::time::Duration;

use futures::future::join_all;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::watch_request::RequestUnion;
use kvwatch_etcd::wire::etcdserverpb::{
    AuthenticateRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{
    Client, Entrances, Etcdctl, Exchange, HalfSent, ServerProcess, UnreadWatch, WatchStream,
};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::Code;

const MIB: u64 = 1024 * 1024;

/// The most memory above what the configured bounds add up to, in MiB.
const ABOVE_BOUNDS: u64 = 64;

/// A server, and its memory before anything was done with it.
struct Measured {
    server: ServerProcess,
    report: String,
}

impl Measured {
    fn start() -> Self {
        let server = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]);
        Self {
            server,
            report: String::new(),
        }
    }

    async fn client(&self) -> Client {
        Client::connect(self.server.address()).await
    }

    /// Notes and returns the peak since the last note, and what is held now.
    fn note(&mut self, what: &str) -> (u64, u64) {
        let [peak, now] = ["VmHWM", "VmRSS"].map(|figure| self.server.memory(figure) / MIB);
        writeln!(self.report, "{what}: at most {peak} MiB, then {now} MiB").unwrap();
        self.server.reset_peak();
        (peak, now)
    }

    /// Waits until less than this many MiB are held. A busy machine frees memory late.
    async fn falls_below(&self, limit: u64) {
        let freed = async {
            while self.server.memory("VmRSS") / MIB >= limit {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let freed = tokio::time::timeout(HANG, freed).await;
        freed.unwrap_or_else(|_| panic!("{limit} MiB or more are held"));
    }

    /// Stops the server for a moment, so that it finds all sockets full, as on a busy machine.
    async fn stall(&self) {
        let pid = self.server.pid().to_string();
        let send = |signal: &str| Command::new("kill").args([signal, &pid]).status().unwrap();
        assert!(send("-STOP").success());
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(send("-CONT").success());
    }

    /// Waits until the peak no longer grows.
    async fn settle(&self) {
        let (mut peak, mut same) = (0, 0);
        while same < 20 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let now = self.server.memory("VmHWM");
            same = if now == peak { same + 1 } else { 0 };
            peak = now;
        }
    }
}

impl Drop for Measured {
    fn drop(&mut self) {
        print!("{}", self.report);
    }
}

async fn put(client: &Client, key: String, bytes: usize) {
    let request = PutRequest {
        key: key.into(),
        value: vec![7; bytes].into(),
        ..PutRequest::default()
    };
    client.kv().put(request).await.unwrap();
}

fn watch_from(key: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.to_owned().into(),
        start_revision,
        ..WatchCreateRequest::default()
    }
}

#[tokio::test]
async fn bounded_server_holds_few_large_values_when_nobody_watches() {
    let mut measured = Measured::start();
    let client = measured.client().await;
    client.revision().await.unwrap();
    measured.note("idle");
    for number in 0..300 {
        put(&client, format!("k{}", number % 10), 1_400_000).await;
    }
    let (peak, _) = measured.note("300 puts of 1.4 MB, nobody watches");
    assert!(peak < 32 + 8 + 128 + ABOVE_BOUNDS, "{peak}");
}

#[tokio::test]
async fn bounded_server_replays_large_values_step_by_step() {
    let mut measured = Measured::start();
    let client = measured.client().await;
    for _ in 0..260 {
        put(&client, "k".to_owned(), MIB as usize).await;
    }
    measured.note("260 puts of 1 MiB");
    measured.server.kill();
    measured.server.restart();
    let client = measured.client().await;
    client.revision().await.unwrap();
    let (_, idle) = measured.note("idle, started again");
    let mut stream = client.watch().await.unwrap();
    stream.create(watch_from("missing", 2));
    assert!(stream.next().await.unwrap().created);
    put(&client, "missing".to_owned(), 1).await;
    assert_eq!(stream.next().await.unwrap().events.len(), 1);
    let (peak, _) = measured.note("a watch of a key that is not there, from revision 2");
    assert!(peak < idle + 16, "nothing of other keys is read: {peak}");
    let mut after = Vec::new();
    for _ in 0..2 {
        // Each on a connection of its own, because a client that does not read one fills its window.
        let mut unread: Vec<WatchStream> = Vec::new();
        for _ in 0..6 {
            let stream = measured.client().await.watch().await.unwrap();
            stream.create(watch_from("k", 2));
            unread.push(stream);
        }
        measured.settle().await;
        let (peak, _) = measured.note("six streams from revision 2 that are not read");
        assert!(peak < idle + ABOVE_BOUNDS, "{peak}");
        drop(unread);
        measured.settle().await;
        after.push(measured.note("after their end").1);
    }
    measured.falls_below(after[0] + 16).await;
}

#[tokio::test]
async fn bounded_server_shares_a_large_transaction_among_its_watches() {
    let mut measured = Measured::start();
    let client = measured.client().await;
    let grant = LeaseGrantRequest { ttl: 3600, id: 7 };
    client.lease().lease_grant(grant).await.unwrap();
    for part in 0..600 {
        let put = |number| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: format!("many/{part}/{number}").into(),
                lease: 7,
                ..PutRequest::default()
            })),
        };
        let transaction = TxnRequest {
            success: (0..100).map(put).collect(),
            ..TxnRequest::default()
        };
        client.kv().txn(transaction).await.unwrap();
    }
    let mut stream = client.watch().await.unwrap();
    for watch_id in 1..=200 {
        stream.create(WatchCreateRequest {
            key: "many/".into(),
            range_end: "many0".into(),
            watch_id,
            ..WatchCreateRequest::default()
        });
    }
    for _ in 0..200 {
        assert!(stream.next().await.unwrap().created);
    }
    let (_, before) = measured.note("60,000 keys of a lease, 200 watches");
    let revoke = LeaseRevokeRequest { id: 7 };
    client.lease().lease_revoke(revoke).await.unwrap();
    measured.settle().await;
    let (peak, _) = measured.note("the lease is revoked");
    assert!(peak < before + ABOVE_BOUNDS, "{peak}");
    drop(stream);
    measured.settle().await;
    measured.note("after their end");
}

/// The most memory above the idle server that one attack may take, in MiB, with default limits.
const ATTACK: u64 = 256;

#[tokio::test]
async fn bounded_server_refuses_half_sent_requests_beyond_the_limit() {
    let mut measured = Measured::start();
    let client = measured.client().await;
    client.revision().await.unwrap();
    let (_, idle) = measured.note("idle");
    let address = measured.server.address().to_owned();
    for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch"] {
        let mut half_sent = HalfSent::start(&address, path, 400, 2_000_000).await;
        measured.settle().await;
        let (peak, _) = measured.note(&format!("400 half-sent requests of 2 MB to {path}"));
        assert!(peak < idle + ATTACK, "{peak}");
        put(&client, "other".to_owned(), 1_000_000).await;
        if path.ends_with("Put") {
            let refused = Code::from_bytes(half_sent.refusal().await.as_bytes());
            assert_eq!(refused, Code::ResourceExhausted);
        }
        drop(half_sent);
        measured.settle().await;
        measured.note("after their end");
    }
}

/// The documented limit for all connections, in MiB, and what their buffers take besides.
const HALF_SENT: u64 = 128 + 32;

#[tokio::test]
async fn bounded_server_holds_its_limit_of_half_sent_requests() {
    for path in ["/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch"] {
        let mut measured = Measured::start();
        let client = measured.client().await;
        client.revision().await.unwrap();
        let (_, idle) = measured.note("idle");
        let address = measured.server.address().to_owned();
        let connections = (0..5).map(|_| HalfSent::start(&address, path, 100, 2_000_000));
        let half_sent = join_all(connections).await;
        measured.settle().await;
        let (peak, _) = measured.note(&format!("5 connections with 100 to {path} each"));
        // On a busy machine, the window of each connection fills too.
        assert!(peak < idle + HALF_SENT + 5 * 8, "{peak}");
        drop(half_sent);
        // Others have their part again, once the server has noticed.
        let large = PutRequest {
            key: "other".into(),
            value: vec![7; 1_000_000].into(),
            ..PutRequest::default()
        };
        let accepted = async { while client.kv().put(large.clone()).await.is_err() {} };
        let accepted = tokio::time::timeout(HANG, accepted).await;
        accepted.expect("the limit is free again");
    }
}

/// Multiplies the number of requests in the tests of clients without a login.
fn scale() -> usize {
    let scale = std::env::var("MEMORY_SCALE");
    scale.map_or(1, |scale| scale.parse().expect("MEMORY_SCALE is a number"))
}

/// The MiB that open requests or connections may take beyond the limits, with 64 KiB each.
fn buffers(open: usize) -> u64 {
    open as u64 * 64 * 1024 / MIB
}

/// The server, or the proxy in front of it. Both require a login.
async fn guarded(through_proxy: bool) -> (Measured, Option<ServerProcess>) {
    let Entrances { server, proxy, .. } = Entrances::start(env!("CARGO_BIN_EXE_server"), &[]);
    let ready = Exchange::send(proxy.address(), "GET /version", &[], "").await;
    assert_eq!(ready.response().await.0, 200);
    let (server, behind) = if through_proxy {
        (proxy, Some(server))
    } else {
        (server, None)
    };
    let report = format!("through a proxy: {through_proxy}\n");
    (Measured { server, report }, behind)
}

#[tokio::test]
async fn open_requests_are_not_decoded() {
    // Operations and URLs without content: two bytes each, and many more once decoded.
    let requests = [
        ("KV/Txn", b"\x12\0".repeat(750_000), 10),
        ("KV/Txn", b"\x12\0".repeat(8000), 300),
        ("Cluster/MemberAdd", b"\x0a\0".repeat(750_000), 10),
    ];
    for through_proxy in [false, true] {
        let (mut measured, _behind) = guarded(through_proxy).await;
        let (_, idle) = measured.note("idle");
        let (mut open, mut open_calls) = (Vec::new(), 0);
        for (method, message, calls) in &requests {
            let (path, calls) = (format!("/etcdserverpb.{method}"), calls * scale());
            let address = measured.server.address();
            open.push(HalfSent::without_end(address, &path, calls, message).await);
            open_calls += calls;
            measured.settle().await;
            let (peak, _) = measured.note(&format!("{calls} more {method}, left open"));
            assert!(peak < idle + HALF_SENT + buffers(open_calls), "{peak}");
        }
    }
}

#[tokio::test]
async fn json_transactions_are_counted_before_decoding() {
    let (mut measured, _) = guarded(false).await;
    let (_, idle) = measured.note("idle");
    let body = format!(r#"{{"success":[{}{{}}]}}"#, "{},".repeat(750_000));
    let address = measured.server.address();
    let refused = Exchange::send(address, "POST /v3/kv/txn", &[], &body).await;
    assert_eq!(refused.response().await.0, 400);
    let (peak, _) = measured.note("a JSON transaction of 750,000 empty operations");
    assert!(peak < idle + 32, "{peak}");
}

#[tokio::test]
async fn waiting_logins_do_not_keep_long_passwords() {
    let mut measured = Measured::start();
    let etcdctl = Etcdctl::new(measured.server.address());
    drop(etcdctl.run(&["user", "add", "root:secret"]));
    drop(etcdctl.run(&["auth", "enable"]));
    let (_, idle) = measured.note("idle");
    let login = AuthenticateRequest {
        name: "root".to_owned(),
        password: "p".repeat(1_400_000),
    };
    let login = login.encode_to_vec();
    let mut waiting = Vec::new();
    // A few at a time, so that the limit on half-sent requests refuses none.
    for _ in 0..25 * scale() {
        let path = "/etcdserverpb.Auth/Authenticate";
        let mut logins = HalfSent::without_end(measured.server.address(), path, 20, &login).await;
        logins.end().await;
        waiting.push(logins);
    }
    measured.settle().await;
    let (peak, _) = measured.note("logins with passwords of 1.4 MB");
    assert!(peak < idle + HALF_SENT, "{peak}");
}

#[tokio::test]
async fn half_sent_json_shares_the_limit() {
    let value = vec![b'A'; 1_400_000];
    for through_proxy in [false, true] {
        let (mut measured, _behind) = guarded(through_proxy).await;
        let (_, idle) = measured.note("idle");
        let address = measured.server.address();
        let head = format!(
            "POST /v3/auth/authenticate HTTP/1.1\r\nHost: {address}\r\nContent-Length: 2000000\r\n\r\n{{\"password\":\""
        );
        let parts = [head.as_bytes(), &value];
        let requests = join_all((0..200 * scale()).map(|_| Exchange::raw(address, &parts)));
        let ((), open) = tokio::join!(measured.stall(), requests);
        measured.settle().await;
        let (peak, _) = measured.note("half-sent JSON logins of 1.4 MB, a connection each");
        // Each has a request and a connection.
        assert!(peak < idle + HALF_SENT + buffers(2 * open.len()), "{peak}");
    }
}

#[tokio::test]
async fn unread_json_watches_share_a_budget() {
    let mut measured = Measured::start();
    let client = measured.client().await;
    let mut watches = Vec::new();
    for _ in 0..200 {
        let watch = r#"{"create_request":{"key":"aw=="}}"#;
        let mut watch =
            Exchange::send(measured.server.address(), "POST /v3/watch", &[], watch).await;
        assert_eq!(watch.status().await, Some(200));
        watches.push(watch);
    }
    let (_, idle) = measured.note("200 JSON watches");
    for _ in 0..4 {
        put(&client, "k".to_owned(), 1_400_000).await;
    }
    measured.settle().await;
    let (peak, _) = measured.note("4 puts of 1.4 MB, nobody reads");
    assert!(peak < idle + ATTACK, "{peak}");
}

#[tokio::test]
async fn bounded_server_holds_little_for_many_streams_that_are_not_read() {
    for (puts, bytes) in [(2400, 1000), (24, 100_000), (2, 1_200_000)] {
        let mut measured = Measured::start();
        let client = measured.client().await;
        let unread = measured.client().await;
        let mut streams = Vec::new();
        for _ in 0..1000 {
            let mut stream = unread.watch_with(watch_from("k", 0)).await.unwrap();
            for _ in 1..10 {
                stream.create(watch_from("k", 0));
            }
            for _ in 0..10 {
                assert!(stream.next().await.unwrap().created);
            }
            streams.push(stream);
        }
        let (_, idle) = measured.note("1,000 streams of 10 watches");
        // All at once, so that a response could hold many of them.
        join_all((0..puts).map(|_| put(&client, "k".to_owned(), bytes))).await;
        measured.settle().await;
        let (peak, _) = measured.note(&format!("{puts} puts of {bytes} bytes, nobody reads"));
        assert!(peak < idle + ATTACK, "{peak}");
    }
}

#[tokio::test]
async fn bounded_server_refuses_a_transaction_that_answers_too_much() {
    let mut measured = Measured::start();
    let client = measured.client().await;
    put(&client, "k".to_owned(), 1_000_000).await;
    let (_, idle) = measured.note("idle, with a key of 1 MB");
    let get = RequestOp {
        request: Some(Request::RequestRange(RangeRequest {
            key: "k".into(),
            ..RangeRequest::default()
        })),
    };
    let part = TxnRequest {
        success: vec![get; 100],
        ..TxnRequest::default()
    };
    let part = RequestOp {
        request: Some(Request::RequestTxn(part)),
    };
    let reads = TxnRequest {
        success: vec![part; 10],
        ..TxnRequest::default()
    };
    let answer = client.kv().txn(reads).await;
    let (peak, _) = measured.note("a transaction that reads it 1,000 times");
    assert!(peak < idle + ATTACK, "{peak}");
    assert_eq!(answer.unwrap_err().code(), Code::ResourceExhausted);
}

#[tokio::test]
async fn bounded_server_keeps_only_the_keys_of_a_watch_request() {
    let mut measured = Measured::start();
    let (_, idle) = measured.note("idle");
    let mut watches = UnreadWatch::open(measured.server.address()).await;
    for number in 0..400 {
        let create = watch_from(&format!("k{number}"), 0);
        let request = WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let mut request = request.encode_to_vec();
        // A field of a newer API.
        encode_key(15, WireType::LengthDelimited, &mut request);
        encode_varint(MIB, &mut request);
        request.resize(request.len() + MIB as usize, 0);
        watches.call("Watch/Watch", &request).await;
    }
    let (peak, _) = measured.note("400 watches, each created by a request of 1 MiB");
    assert!(peak < idle + ATTACK, "{peak}");
}

#[tokio::test]
async fn bounded_server_deletes_more_than_it_holds() {
    let mut measured = Measured::start();
    let client = measured.client().await;
    let grant = LeaseGrantRequest { ttl: 3600, id: 7 };
    client.lease().lease_grant(grant).await.unwrap();
    for number in 0..400 {
        let request = PutRequest {
            key: format!("leased/{number}").into(),
            value: vec![7; MIB as usize].into(),
            lease: 7,
            ..PutRequest::default()
        };
        client.kv().put(request).await.unwrap();
    }
    let (_, before) = measured.note("400 keys of a lease, with 1 MiB each");
    let revoke = LeaseRevokeRequest { id: 7 };
    let revoked = client.lease().lease_revoke(revoke).await.unwrap();
    let (peak, _) = measured.note("the lease is revoked");
    assert!(peak < before + ATTACK, "{peak}");

    // A watch reads the deletes from the store's log.
    measured.server.kill();
    measured.server.restart();
    let client = measured.client().await;
    client.revision().await.unwrap();
    let (_, idle) = measured.note("idle, started again");
    let deletes = WatchCreateRequest {
        range_end: "leased0".into(),
        prev_kv: true,
        fragment: true,
        ..watch_from("leased/", revoked.into_inner().header.unwrap().revision)
    };
    let mut stream = client.watch_with(deletes).await.unwrap();
    let (mut events, mut with_value) = (0, 0);
    while events < 400 {
        let response = stream.next().await.unwrap();
        events += response.events.len();
        let old = response
            .events
            .iter()
            .filter(|event| event.prev_kv.is_some());
        with_value += old.count();
    }
    assert!((64..400).contains(&with_value), "{with_value}");
    let (peak, _) = measured.note("a watch of the deletes, with previous values");
    assert!(peak < idle + ATTACK, "{peak}");
}

#[tokio::test]
async fn bounded_server_commits_small_requests_with_large_effects_apart() {
    let mut measured = Measured::start();
    let client = measured.client().await;
    put(&client, "k".to_owned(), 1_400_000).await;
    let (_, idle) = measured.note("idle, with a key of 1.4 MB");
    let keep = PutRequest {
        key: "k".into(),
        ignore_value: true,
        ..PutRequest::default()
    };
    let puts = (0..400).map(|_| {
        let (mut kv, keep) = (client.kv(), keep.clone());
        async move { kv.put(keep).await }
    });
    let answers = join_all(puts).await;
    assert!(answers.iter().all(Result::is_ok));
    let (peak, _) = measured.note("400 puts at once that keep its value");
    assert!(peak < idle + 128 + ATTACK, "{peak}");
}
