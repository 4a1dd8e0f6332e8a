//! The server and the proxy with more clients than their limit of open files.

use std::process::Command;
use std::time::Duration;

use futures::future::join_all;
use futures::{StreamExt, stream};
use kvwatch_etcd::wire::etcdserverpb::{DefragmentRequest, WatchCreateRequest};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{
    Certificates, Client, Exchange, ServerProcess, WatchStream, until_answered,
};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

const SERVER: &str = env!("CARGO_BIN_EXE_server");

/// Sets the limit of a running server: `SOFT:HARD`, or `SOFT:`.
fn limit(server: &ServerProcess, limit: &str) {
    let limited = Command::new("prlimit")
        .arg(format!("--nofile={limit}"))
        .arg(format!("--pid={}", server.pid()))
        .status();
    assert!(limited.unwrap().success());
}

async fn watch(address: &str) -> Result<WatchStream, Status> {
    let create = WatchCreateRequest {
        key: "a".into(),
        ..WatchCreateRequest::default()
    };
    let mut stream = Client::connect(address).await.watch_with(create).await?;
    assert!(stream.next().await?.created);
    Ok(stream)
}

/// Returns the watches of the clients that are served, once all others are refused.
async fn crowd(address: &str, clients: usize) -> Vec<WatchStream> {
    kvwatch_http::raise_open_file_limit().unwrap();
    let watches = stream::iter(0..clients).map(|_| watch(address));
    let watches = watches.buffer_unordered(300).collect::<Vec<_>>();
    let watches = timeout(HANG, watches).await.expect("no client waits");
    watches.into_iter().flatten().collect()
}

async fn assert_delivers(watches: &mut [WatchStream], revision: i64) {
    for watch in watches {
        let events = watch.next().await.unwrap().events;
        assert_eq!(events[0].kv.as_ref().unwrap().mod_revision, revision);
    }
}

/// On a busy machine, a request may come too late for its slot, and find its connection closed.
async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let held = async {
        while !holds().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(HANG, held).await.expect(what);
}

async fn assert_serves_only_probes(address: &str) {
    let status = async |request| {
        Exchange::send(address, request, &[], "")
            .await
            .status()
            .await
    };
    for probe in [
        "GET /livez",
        "GET /livez/serializable_read",
        "GET /readyz",
        "GET /health",
        "GET /metrics",
    ] {
        until(probe, async || status(probe).await == Some(200)).await;
    }
    // A client that is served keeps its place, in case one has become free.
    let mut late = Vec::new();
    let are_refused = async || {
        let is_json_refused = status("POST /v3/kv/range").await == Some(503);
        let watched = watch(address).await.map(|watch| late.push(watch));
        is_json_refused && watched.is_err_and(|status| status.code() == Code::Unavailable)
    };
    until("JSON and gRPC are refused", are_refused).await;
}

#[tokio::test]
async fn server_raises_its_soft_limit() {
    let server = ServerProcess::start("prlimit", &["--nofile=128:1024", SERVER]);
    assert_eq!(crowd(server.address(), 300).await.len(), 300);
}

#[tokio::test]
async fn metric_has_the_current_soft_limit() {
    let server = ServerProcess::start(SERVER, &[]);
    limit(&server, "512:1024");
    let exchange = Exchange::send(server.address(), "GET /metrics", &[], "").await;
    let (_, metrics) = exchange.response().await;
    assert!(metrics.contains("\nprocess_max_fds 512\n"), "{metrics}");
}

#[tokio::test]
async fn full_server_delivers_defragments_and_answers_probes() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let server = ServerProcess::start_with_log(SERVER, &log);
    limit(&server, "1024:1024");
    let client = Client::connect(server.address()).await;
    client.revision().await.unwrap();
    let mut watches = crowd(server.address(), 2_000).await;
    assert!((750..832).contains(&watches.len()), "{}", watches.len());
    assert_serves_only_probes(server.address()).await;
    let defragmented = client.maintenance().defragment(DefragmentRequest {}).await;
    defragmented.unwrap();
    assert_delivers(&mut watches, client.put("a", "1").await.unwrap()).await;
    let log = std::fs::read_to_string(log).unwrap();
    let warnings = log.matches("limit of open files").count();
    assert!((1..100).contains(&warnings), "{log}");

    drop(watches);
    let is_served = async || watch(server.address()).await.is_ok();
    until("a client is served again", is_served).await;
}

#[tokio::test]
async fn full_proxy_reconnects_and_answers_probes() {
    let mut server = ServerProcess::start(SERVER, &[]);
    let proxy = ServerProcess::start_proxy(SERVER, &[format!("http://{}", server.address())], &[]);
    limit(&proxy, "1024:1024");
    let client = Client::connect(proxy.address()).await;
    until_answered(async || client.revision().await).await;
    let mut watches = crowd(proxy.address(), 2_000).await;
    assert!((750..832).contains(&watches.len()), "{}", watches.len());
    server.kill();
    // These take the descriptors of the lost connections.
    let _late = silent(proxy.address(), 300).await;
    server.restart();
    let revision = until_answered(async || client.put("a", "1").await).await;
    assert_delivers(&mut watches, revision).await;
    assert_serves_only_probes(proxy.address()).await;
}

async fn silent(address: &str, clients: usize) -> Vec<TcpStream> {
    kvwatch_http::raise_open_file_limit().unwrap();
    let connected = join_all((0..clients).map(|_| TcpStream::connect(address))).await;
    connected.into_iter().map(Result::unwrap).collect()
}

#[tokio::test]
async fn probes_pass_silent_clients_over_tls() {
    let certificates = Certificates::new();
    let arguments = [&certificates.server()[..4], &["--handshake-timeout=600"]].concat();
    let server = ServerProcess::start(SERVER, &arguments);
    limit(&server, "128:128");
    let _silent = silent(server.address(), 200).await;
    for (path, expected) in [("livez", "200"), ("version", "503")] {
        let mut curl = Command::new("curl");
        curl.args(["-sk", "-m10", "-o/dev/null", "-w%{http_code}"]);
        curl.arg(format!("https://{}/{path}", server.address()));
        kvwatch_tests::eventually(path, || {
            curl.output().unwrap().stdout == expected.as_bytes()
        });
    }
}

#[tokio::test]
async fn defragmenting_without_descriptors_leaves_the_store_working() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let server = ServerProcess::start_with_log(SERVER, &log);
    let client = Client::connect(server.address()).await;
    client.put("a", "0").await.unwrap();
    let open = server.descriptors();
    for free in 0..=2 {
        limit(&server, &format!("{}:", open + free));
        let defragmented = client.maintenance().defragment(DefragmentRequest {}).await;
        assert!(free < 2 || defragmented.is_ok(), "{defragmented:?}");
        client.put("a", "1").await.unwrap();
    }
    let log = std::fs::read_to_string(log).unwrap();
    assert!(!log.contains("are no longer in"), "{log}");
}
