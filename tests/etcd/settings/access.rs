//! Settings that restrict access are obeyed on every address, or the start fails.

use std::future::pending;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use kvwatch_etcd::wire::etcdserverpb::WatchCreateRequest;
use kvwatch_server::ServerOptions;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Certificates, Client, EtcdProcess, Etcdctl, PausedClock, ServerProcess};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use super::{Log, PROGRAM, curl, free_address, start};

const RANGE: &str = r#"{"key":"YQ=="}"#;

/// A server and a proxy with the same arguments.
struct Entrances {
    /// The URLs of the JSON API.
    json: [String; 2],
    /// The metrics ports of both, and the server's page.
    others: [String; 3],
    servers: [ServerProcess; 2],
    _etcd: EtcdProcess,
}

impl Entrances {
    fn start(arguments: &[&str]) -> Self {
        let etcd = EtcdProcess::start();
        let [metrics, of_proxy, page] = [(); 3].map(|()| free_address());
        let more = ["--listen-metrics-urls", &metrics, "--ui", &page];
        let server = ServerProcess::start(PROGRAM, &[arguments, &more].concat());
        let more = [arguments, &["--listen-metrics-urls", &of_proxy]].concat();
        let servers = [
            server,
            ServerProcess::start_proxy(PROGRAM, &[etcd.url()], &more),
        ];
        Self {
            json: servers
                .each_ref()
                .map(|it| format!("http://{}/v3/kv/range", it.address())),
            others: [
                format!("http://{metrics}/metrics"),
                format!("http://{of_proxy}/metrics"),
                format!("http://{page}/"),
            ],
            servers,
            _etcd: etcd,
        }
    }

    /// The statuses of the JSON API, and then those of the others.
    fn statuses(&self, arguments: &[&str]) -> Vec<u16> {
        let post = [arguments, &["-d", RANGE]].concat();
        let json = self.json.iter().map(|url| curl(url, &post).0);
        let others = self.others.iter().map(|url| curl(url, arguments).0);
        json.chain(others).collect()
    }

    fn assert_grpc_works(&self) {
        for server in &self.servers {
            assert_eq!(
                Etcdctl::new(server.address()).run(&["put", "a", "1"]),
                "OK\n"
            );
        }
    }
}

#[test]
fn refuses_foreign_origins_on_every_address() {
    let entrances = Entrances::start(&[]);
    assert_eq!(entrances.statuses(&[]), [200; 5]);
    for origin in ["https://other.example", "null", "http://127.0.0.1:1"] {
        let origin = format!("Origin: {origin}");
        assert_eq!(entrances.statuses(&["-H", &origin]), [403; 5], "{origin}");
    }
    // A page that points its own name at the server.
    let rebound = [
        "-H",
        "Origin: http://other.example",
        "-H",
        "Host: other.example",
    ];
    assert_eq!(entrances.statuses(&rebound), [403, 403, 403, 403, 421]);
    let own = [
        "-H",
        "Origin: http://localhost:1",
        "-H",
        "Host: localhost:1",
    ];
    assert_eq!(entrances.statuses(&own), [200; 5]);
}

/// A POST without a content type needs no preflight, and counts as gRPC.
#[test]
fn pages_cannot_delete_keys_through_grpc() {
    let server = ServerProcess::start(PROGRAM, &[]);
    let etcdctl = Etcdctl::new(server.address());
    assert_eq!(etcdctl.run(&["put", "a", "1"]), "OK\n");
    let message = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&message, b"\0\0\0\0\x03\x0a\x01a").unwrap();
    let url = format!("http://{}/etcdserverpb.KV/DeleteRange", server.address());
    let body = format!("@{}", message.path().display());
    let headers = ["-H", "Content-Type:", "-H", "Origin: https://other.example"];
    let (status, response) = curl(&url, &[&headers[..], &["--data-binary", &body]].concat());
    assert_eq!(etcdctl.run(&["get", "a"]), "a\n1\n");
    assert!(status == 403 && response.contains("--cors"), "{response}");
}

#[test]
fn cors_admits_the_origins_it_names() {
    let entrances = Entrances::start(&["--cors", "HTTPS://App.example/, http://b.example:8080"]);
    let named = ["-H", "Origin: https://app.example"];
    assert_eq!(entrances.statuses(&named), [200; 5]);
    assert_eq!(
        entrances.statuses(&["-H", "Origin: http://app.example"]),
        [403; 5]
    );
    let allowed = "access-control-allow-origin: https://app.example";
    for request in [["-d", RANGE], ["-X", "OPTIONS"]] {
        let (status, response) = curl(&entrances.json[0], &[named, request].concat());
        assert!(status == 200 && response.contains(allowed), "{response}");
    }
    assert!(!curl(&entrances.others[2], &named).1.contains(allowed));
    let open = ServerProcess::start("env", &["ETCD_CORS=*", PROGRAM]);
    let url = format!("http://{}/version", open.address());
    assert!(curl(&url, &named).1.contains(allowed));
}

#[test]
fn host_whitelist_holds_on_every_address() {
    let advertised = "--advertise-client-urls=http://db.example:1,http://other.example:1";
    let entrances = Entrances::start(&["--host-whitelist", "DB.example", advertised]);
    assert_eq!(
        entrances.statuses(&["-H", "Host: db.example:2379"]),
        [200; 5]
    );
    assert_eq!(entrances.statuses(&["-H", "Host: other.example"]), [421; 5]);
    // Probes reach the metrics port by its IP address.
    assert_eq!(entrances.statuses(&[]), [421, 421, 200, 200, 200]);
    let http2 = ["--http2-prior-knowledge", "-H", "Host: other.example"];
    // Without a body: the server resets a stream whose body is still due, and curl may then drop the response.
    for url in entrances.json.iter().chain(&entrances.others) {
        assert_eq!(curl(url, &http2).0, 421, "{url}");
    }
    entrances.assert_grpc_works();
}

#[test]
fn host_whitelist_spares_tls() {
    let certificates = Certificates::new();
    let arguments = [
        &certificates.server()[..4],
        &["--host-whitelist=db.example"],
    ]
    .concat();
    let server = ServerProcess::start(PROGRAM, &arguments);
    assert_eq!(
        curl(&format!("https://{}/health", server.address()), &[]).0,
        200
    );
}

#[test]
fn json_api_can_be_turned_off() {
    let entrances = Entrances::start(&["--enable-grpc-gateway=false"]);
    assert_eq!(entrances.statuses(&[]), [404, 404, 200, 200, 200]);
    entrances.assert_grpc_works();
    let server = ServerProcess::start(PROGRAM, &["--enable-grpc-gateway"]);
    let url = format!("http://{}/v3/kv/range", server.address());
    assert_eq!(curl(&url, &["-d", RANGE]).0, 200);
}

#[test]
fn http_urls_separate_json_from_grpc() {
    let (http, metrics) = (free_address(), free_address());
    let arguments = [
        "--listen-client-http-urls",
        &http,
        "--listen-metrics-urls",
        &metrics,
    ];
    let server = ServerProcess::start(PROGRAM, &arguments);
    let grpc = [
        "--http2-prior-knowledge",
        "-H",
        "Content-Type: application/grpc",
        "-d",
        "",
    ];
    for (address, statuses) in [
        (server.address(), [200, 404, 404]),
        (&http, [404, 200, 200]),
        (&metrics, [404, 404, 200]),
    ] {
        let status = |path, arguments| curl(&format!("http://{address}{path}"), arguments).0;
        let found = [
            status("/etcdserverpb.KV/Range", &grpc[..]),
            status("/v3/kv/range", &["-d", RANGE]),
            status("/health", &[]),
        ];
        assert_eq!(found, statuses, "{address}");
    }
}

#[test]
fn bitnamis_restrictions_fail_the_start() {
    let password = ("ETCD_ROOT_PASSWORD", "secret");
    for (variable, remedy) in [
        (password, "KVWATCH_USER"),
        (("ETCD_ROOT_PASSWORD_FILE", "password"), "KVWATCH_USER"),
        (("ALLOW_NONE_AUTHENTICATION", "no"), "KVWATCH_USER"),
        (
            ("ETCD_CLIENT_CERT_AUTH_FILE", "flag"),
            "without the last _FILE",
        ),
        (("ETCD_CONF_FILE", "log"), "--config"),
    ] {
        let refused = start(&["--data=d"], &[variable]).unwrap_err();
        assert!(
            refused.contains(variable.0) && refused.contains(remedy),
            "{refused}"
        );
        assert!(!refused.contains("secret"), "{refused}");
    }
    start(&["--data=d"], &[password, ("KVWATCH_USER", "root:secret")]).unwrap();
    let open = [
        ("ALLOW_NONE_AUTHENTICATION", "yes"),
        ("ETCD_ROOT_PASSWORD", ""),
    ];
    start(&["--data=d"], &open).unwrap();
}

#[test]
fn websocket_is_refused_by_name() {
    let server = ServerProcess::start(PROGRAM, &[]);
    let url = format!("http://{}/v3/watch", server.address());
    let (status, response) = curl(
        &url,
        &["-H", "Connection: Upgrade", "-H", "Upgrade: WebSocket"],
    );
    assert!(
        status == 501 && response.contains("WebSocket is not supported"),
        "{response}"
    );
}

#[test]
fn log_explains_refusals_that_old_etcd_lacks() {
    let (server, log) = Log::of_server(&["--bcrypt-cost=4"]);
    let etcdctl = Etcdctl::new(server.address());
    for command in ["user add root:a", "user add other:a", "auth enable"] {
        drop(etcdctl.run(&command.split(' ').collect::<Vec<_>>()));
    }
    let post = |path: &str, body, token: &str| {
        let url = format!("http://{}/v3/{path}", server.address());
        curl(
            &url,
            &["-d", body, "-H", &format!("Authorization: {token}")],
        )
    };
    let login = post(
        "auth/authenticate",
        r#"{"name":"other","password":"a"}"#,
        "",
    )
    .1;
    let token = login
        .split(r#""token":""#)
        .nth(1)
        .unwrap()
        .split('"')
        .next()
        .unwrap();
    for (path, body, token, hint) in [
        (
            "kv/compaction",
            r#"{"revision":1}"#,
            token,
            "Compact was refused",
        ),
        (
            "maintenance/alarm",
            r#"{"action":1,"alarm":1}"#,
            token,
            "Alarm was refused",
        ),
        ("cluster/member/list", "{}", "", "Patroni"),
    ] {
        assert_ne!(post(path, body, token).0, 200, "{path}");
        log.wait_for(hint);
    }
}

#[tokio::test]
async fn unfinished_headers_time_out_on_every_address() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = [(); 3].map(|()| free_address());
    let mut options = ServerOptions::new(directory.path());
    options.listen = vec![addresses[0].parse().unwrap()];
    options.http.listen_metrics_urls = vec![addresses[1].parse().unwrap()];
    options.ui.ui = Some(addresses[2].parse().unwrap());
    // Only the deadline for headers can close a connection.
    options.handshake_timeout = Duration::from_secs(1 << 30);
    let (listening, listens) = oneshot::channel();
    let server = tokio::spawn(options.serve(|_| listening.send(()).unwrap(), pending()));
    listens.await.unwrap();
    let clock = PausedClock::new();
    for address in addresses {
        let reading = spawn_blocking(move || {
            let mut connection = TcpStream::connect(address)?;
            connection.set_read_timeout(Some(HANG))?;
            connection.write_all(b"GET / HTTP/1.1\r\nHost: loc")?;
            connection.read_to_end(&mut Vec::new())
        });
        while !reading.is_finished() {
            clock.advance(Duration::from_secs(1)).await;
        }
        reading.await.unwrap().expect("the server closes it");
    }
    server.abort();
}

#[test]
fn log_names_the_limit_on_responses() {
    let (server, log) = Log::of_server(&["--max-answer-bytes=30000"]);
    let post = |path: &str, body: &str| {
        let url = format!("http://{}/v3/kv/{path}", server.address());
        curl(&url, &["-d", body]).1
    };
    let value = "A".repeat(80_000);
    post("put", &format!(r#"{{"key":"YQ==","value":"{value}"}}"#));
    assert!(post("range", r#"{"key":"YQ=="}"#).contains("too many requests"));
    log.wait_for("--max-answer-bytes");
}

#[tokio::test]
async fn log_names_the_limits_on_watches_and_requests() {
    let (server, log) = Log::of_server(&["--max-watches-per-stream=1", "--max-request-bytes=100"]);
    let client = Client::connect(server.address()).await;
    let mut watches = client.watch().await.unwrap();
    for _ in 0..1000 {
        watches.create(WatchCreateRequest::default());
    }
    for nth in 0..1000 {
        assert_eq!(watches.next().await.unwrap().canceled, nth > 0);
    }
    // So large that it is refused unread.
    client.put("a", &"v".repeat(600_000)).await.unwrap_err();
    log.wait_for("--max-request-bytes");
    let text = std::fs::read_to_string(&log.0).unwrap();
    assert!(
        (1..100).contains(&text.matches("--max-watches-per-stream").count()),
        "{text}"
    );
}

#[test]
fn proxy_reports_the_version_behind_a_login() {
    let server = ServerProcess::start(PROGRAM, &[]);
    crate::permissions::add_users(&Etcdctl::new(server.address()));
    let upstream = format!("http://{}", server.address());
    let proxy = ServerProcess::start_proxy_as("root:secret", PROGRAM, &upstream, &[]);
    // The headers have the time.
    let version = |address| {
        let response = curl(&format!("http://{address}/version"), &[]).1;
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    };
    assert_eq!(version(proxy.address()), version(server.address()));
}
