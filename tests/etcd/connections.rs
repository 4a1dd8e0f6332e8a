//! Connections: silent ones, odd ones, too many, and what a server says of itself on them.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::Command;

use kvwatch_etcd::wire::etcdserverpb::watch_request::RequestUnion;
use kvwatch_etcd::wire::etcdserverpb::{
    TxnRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
};
use kvwatch_tests::etcd::{
    Answer, Client, Etcdctl, PREFACE, RawConnection, ServerProcess, put_in_txn,
};
use kvwatch_tests::{HANG, eventually, in_time};
use prost::Message;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

fn server(arguments: &[&str]) -> ServerProcess {
    ServerProcess::start(env!("CARGO_BIN_EXE_server"), arguments)
}

/// etcdctl then sends the URL as the `:authority` of some calls.
#[test]
fn etcdctl_reaches_the_server_by_url() {
    let server = server(&[]);
    for url in ["http://{}", "http://{}/"] {
        let etcdctl = Etcdctl::new(&url.replace("{}", server.address()));
        let status = etcdctl.run(&["endpoint", "status", "-w", "json"]);
        assert!(status.contains(r#""version":"3.5.33""#), "{status}");
        let hash = etcdctl.run(&["endpoint", "hashkv"]);
        assert!(hash.contains(server.address()), "{hash}");
    }
}

/// A reset would discard the last events, which may still be on their way to a slow client.
#[test]
fn closing_connection_is_not_reset() {
    const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
    const GO_AWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\0";
    let server = server(&[]);
    let mut stream = TcpStream::connect(server.address()).unwrap();
    stream.set_read_timeout(Some(HANG)).unwrap();
    let frames = [PREFACE, SETTINGS, GO_AWAY].concat();
    stream.write_all(&frames).unwrap();
    stream.read_to_end(&mut Vec::new()).unwrap();
    // This exceeds the buffers of both sockets.
    stream.write_all(&vec![0; 32 << 20]).unwrap();
}

/// The `:authority` that a client sends, as a field that is not indexed.
fn authority(value: &str) -> Vec<u8> {
    let length = u8::try_from(value.len()).unwrap();
    [&[1, length], value.as_bytes()].concat()
}

#[test]
fn any_authority_is_accepted() {
    let server = server(&[]);
    assert_any_authority(RawConnection::open(server.address()));
}

#[test]
fn any_authority_is_accepted_over_tls() {
    let certificate = Certificate::new();
    let server = server(&["--cert", &certificate.cert, "--key", &certificate.key]);
    assert_any_authority(RawConnection::open_tls(server.address()));
}

fn assert_any_authority(mut connection: RawConnection) {
    let mut fields = [
        "localhost:2379",
        "http://127.0.0.1:2379",
        "127.0.0.1:2379/",
        "127.0.0.1:2379%2F",
        "#initially=[http://127.0.0.1:2379]",
        "/run/etcd/kv store.sock",
        "a:1,b:2",
        "größe",
        "",
    ]
    .map(authority)
    .to_vec();
    // An empty value from HPACK's static table, and no authority at all.
    fields.extend([vec![0x81], vec![]]);
    for field in fields {
        let stream = connection.open_stream("/etcdserverpb.Maintenance/Status", &field);
        connection.message(stream, b"", true);
        let answer = connection.answer(stream);
        assert_eq!(answer, Answer::Headers, "{}", field.escape_ascii());
    }
}

/// Waits until the server has closed the connection.
fn assert_dropped(mut connection: TcpStream) {
    connection.set_read_timeout(Some(HANG)).unwrap();
    let mut rest = Vec::new();
    match connection.read_to_end(&mut rest) {
        Ok(_) => {}
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}"),
    }
}

#[test]
fn silent_connections_are_dropped() {
    let certificate = Certificate::new();
    let tls = ["--cert", &certificate.cert, "--key", &certificate.key];
    for tls in [&[][..], &tls] {
        let server = server(&[&["--handshake-timeout", "0.2"], tls].concat());
        // Nothing, half a preface, and the start of a TLS handshake.
        for sent in [b"", &PREFACE[..12], b"\x16\x03\x01\x02\x00\x01"] {
            let mut connection = TcpStream::connect(server.address()).unwrap();
            connection.write_all(sent).unwrap();
            assert_dropped(connection);
        }
    }
}

/// A load balancer that only connects is not worth a line in the log.
#[test]
fn a_client_that_speaks_another_protocol_is_named_in_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let server = ServerProcess::start_with_log(env!("CARGO_BIN_EXE_server"), &log);
    let peers = [&b""[..], b"\x16\x03\x01\x02\x00\x01"].map(|sent| {
        let mut connection = TcpStream::connect(server.address()).unwrap();
        connection.write_all(sent).unwrap();
        connection.shutdown(Shutdown::Write).unwrap();
        let peer = connection.local_addr().unwrap().to_string();
        assert_dropped(connection);
        peer
    });
    let logged = || std::fs::read_to_string(&log).unwrap();
    eventually("the client is named", || logged().contains(&peers[1]));
    assert!(!logged().contains(&peers[0]), "{}", logged());
}

/// A server certificate that signs itself.
struct Certificate {
    cert: String,
    key: String,
    _folder: tempfile::TempDir,
}

impl Certificate {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
        let (cert, key) = (path("cert.pem"), path("key.pem"));
        let made = Command::new("openssl")
            .args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1".split(' '))
            .args([
                "-subj",
                "/CN=server",
                "-addext",
                "subjectAltName=IP:127.0.0.1",
            ])
            .args(["-keyout", &key, "-out", &cert])
            .output()
            .expect("openssl: apt-get install openssl");
        assert!(made.status.success(), "{made:?}");
        Self {
            cert,
            key,
            _folder: folder,
        }
    }
}

/// With all descriptors taken by silent connections, the server goes on once it has dropped them.
#[test]
fn server_outlives_the_end_of_its_descriptors() {
    in_time(|| {
        let server = server(&["--handshake-timeout", "1"]);
        let limited = Command::new("prlimit")
            .args(["--nofile=64", "--pid", &server.pid().to_string()])
            .status();
        assert!(limited.unwrap().success());
        let silent: Vec<TcpStream> = (0..100)
            .map(|_| TcpStream::connect(server.address()).unwrap())
            .collect();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let client = Client::connect(server.address()).await;
            while client.put("a", "1").await.is_err() {}
        });
        silent.into_iter().for_each(assert_dropped);
    });
}

/// A client that reads nothing of a watch stream, and sends each request in a frame of its own,
/// must not lose its other streams.
#[test]
fn small_requests_on_an_unread_stream_keep_the_connection() {
    let server = server(&[]);
    let mut connection = RawConnection::open(server.address());
    // Until the settings are read, a stream has room for half of these requests.
    const INITIAL_WINDOW_SIZE: u16 = 4;
    assert!(connection.setting(INITIAL_WINDOW_SIZE) > Some(200_000));
    let watch = connection.open_stream("/etcdserverpb.Watch/Watch", &[]);
    let create = RequestUnion::CreateRequest(WatchCreateRequest {
        key: "a".into(),
        ..WatchCreateRequest::default()
    });
    let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
    for (request, count) in [(create, 4096), (progress, 10_000)] {
        let request = WatchRequest {
            request_union: Some(request),
        };
        for _ in 0..count {
            connection.message(watch, &request.encode_to_vec(), false);
        }
    }
    let status = connection.open_stream("/etcdserverpb.Maintenance/Status", &[]);
    connection.message(status, b"", true);
    assert_eq!(connection.answer(status), Answer::Headers);
}

#[test]
fn members_have_the_advertised_urls() {
    let urls = "http://kv.example:2379,https://10.0.0.1:2379";
    let server = server(&["--advertise-client-urls", urls]);
    let members = Etcdctl::new(server.address()).run(&["member", "list"]);
    assert!(members.contains(urls), "{members}");
}

#[tokio::test]
async fn limits_are_flags() {
    let server = server(&[
        "--max-request-bytes=1000",
        "--max-txn-ops=1",
        "--max-watches-per-stream=1",
        "--max-concurrent-streams=7",
    ]);
    let client = Client::connect(server.address()).await;
    let refused = client.put("a", &"v".repeat(1000)).await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: request is too large");
    let put = |key: &'static str| put_in_txn(key, "");
    let txn = TxnRequest {
        success: vec![put("a"), put("b")],
        ..TxnRequest::default()
    };
    let refused = client.kv().txn(txn).await.unwrap_err();
    assert_eq!(
        refused.message(),
        "etcdserver: too many operations in txn request"
    );
    let mut stream = client.watch().await.unwrap();
    let create = WatchCreateRequest {
        key: "a".into(),
        ..WatchCreateRequest::default()
    };
    for refused in [false, true] {
        stream.create(create.clone());
        assert_eq!(stream.next().await.unwrap().canceled, refused);
    }
    const MAX_CONCURRENT_STREAMS: u16 = 3;
    let mut connection = RawConnection::open(server.address());
    assert_eq!(connection.setting(MAX_CONCURRENT_STREAMS), Some(7));
}

#[test]
fn unknown_methods_are_named() {
    let server = server(&[]);
    let url = format!("http://{}/etcdserverpb.KV/Nothing", server.address());
    let call = ["-H", "content-type: application/grpc", "-d", "", &url];
    let answer = Command::new("curl")
        .args(["-s", "--http2-prior-knowledge", "-D", "-"])
        .args(call)
        .output()
        .expect("curl: apt-get install curl");
    let answer = String::from_utf8(answer.stdout).unwrap();
    let named = "unknown%20method%20Nothing%20for%20service%20etcdserverpb.KV";
    assert!(answer.contains(named), "{answer}");
}

#[tokio::test]
async fn health_service_tells_whether_the_server_serves() {
    let mut server = server(&[]);
    let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", server.address()));
    let channel = channel.unwrap().connect().await.unwrap();
    let mut health = HealthClient::new(channel);
    let request = HealthCheckRequest::default();
    let answer = health.check(request).await.unwrap().into_inner();
    assert_eq!(answer.status(), ServingStatus::Serving);
    let request = HealthCheckRequest::default();
    let mut watch = health.watch(request).await.unwrap().into_inner();
    let mut next = async || watch.message().await.unwrap().map(|answer| answer.status());
    assert_eq!(next().await, Some(ServingStatus::Serving));
    // The server waits until this client has read the end of its stream.
    let terminated = tokio::task::spawn_blocking(move || server.terminate());
    assert_eq!(next().await, Some(ServingStatus::NotServing));
    assert_eq!(next().await, None);
    assert!(terminated.await.unwrap().success());
}
