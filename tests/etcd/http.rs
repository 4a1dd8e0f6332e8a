//! The HTTP API, as curl uses it, beside that of a real etcd.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use kvwatch_tests::etcd::{Certificates, EtcdProcess, ServerProcess};
use kvwatch_tests::{HANG, eventually};
use serde_json::{Value, json};

fn server(arguments: &[&str]) -> ServerProcess {
    ServerProcess::start(env!("CARGO_BIN_EXE_server"), arguments)
}

/// What curl prints for these arguments, and the status.
fn curl(arguments: &[&str]) -> (u16, String) {
    let output = Command::new("curl")
        .args([
            "-s",
            "--max-time",
            "60",
            "--retry-connrefused",
            "--retry",
            "60",
        ])
        .args(["--retry-delay", "1", "-w", "\n%{http_code}"])
        .args(arguments)
        .output()
        .expect("curl: apt-get install curl");
    let text = String::from_utf8(output.stdout).unwrap();
    let (body, status) = text.rsplit_once('\n').unwrap();
    (status.parse().unwrap(), body.to_owned())
}

/// Posts JSON, and reads every line of the answer.
fn post(address: &str, path: &str, body: &str) -> (u16, Vec<Value>) {
    let (status, body) = curl(&["-d", body, &format!("http://{address}{path}")]);
    let lines = serde_json::Deserializer::from_str(&body).into_iter();
    (status, lines.map(|line| line.expect(&body)).collect())
}

fn post_one(address: &str, path: &str, body: &str) -> Value {
    let (status, mut lines) = post(address, path, body);
    assert_eq!((status, lines.len()), (200, 1), "{path}: {lines:?}");
    lines.remove(0)
}

/// Takes out what tells two servers apart.
fn normalize(answer: &mut Value) {
    match answer {
        Value::Object(fields) => {
            for name in ["cluster_id", "member_id", "raft_term"] {
                fields.remove(name);
            }
            // What is wrong with the JSON, each server says in its own words.
            let message = fields.get("message").and_then(Value::as_str);
            if message.is_some_and(|message| !message.starts_with("etcdserver: ")) {
                fields.retain(|name, _| name == "code");
            }
            fields.values_mut().for_each(normalize);
        }
        Value::Array(values) => values.iter_mut().for_each(normalize),
        _ => {}
    }
}

/// Calls in this order, with everything that JSON can say in more than one way.
const CALLS: &[(&str, &str)] = &[
    ("/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#),
    (
        "/v3/kv/put",
        r#"{"key":"YQ==","value":"/+8=","prev_kv":true}"#,
    ),
    (
        "/v3beta/kv/put",
        r#"{"key":"Yg==","value":"MQ==","prevKv":true}"#,
    ),
    ("/v3/kv/range", r#"{"key":"YQ=="}"#),
    (
        "/v3/kv/range",
        r#"{"key":"YQ==","range_end":"AA==","limit":1}"#,
    ),
    (
        "/v3/kv/range",
        r#"{"key":"YQ==","rangeEnd":"AA==","sort_order":"DESCEND","sort_target":"MOD"}"#,
    ),
    (
        "/v3/kv/range",
        r#"{"key":"YQ==","range_end":"AA==","sort_order":2,"sortTarget":3}"#,
    ),
    (
        "/v3/kv/range",
        r#"{"key":"YQ==","range_end":"AA==","keys_only":true}"#,
    ),
    (
        "/v3/kv/range",
        r#"{"key":"YQ==","range_end":"AA==","count_only":true}"#,
    ),
    ("/v3/kv/range", r#"{"key":"YQ==","revision":2}"#),
    ("/v3/kv/range", r#"{"key":"YQ==","revision":"2"}"#),
    ("/v3/kv/range", r#"{"key":"YQ==","revision":"99"}"#),
    ("/v3/kv/range", r#"{"key":"YQ==","revision":"x"}"#),
    ("/v3/kv/range", r#"{"key":"YQ==","sort_order":"SIDEWAYS"}"#),
    (
        "/v3/kv/range",
        r#"{"key":"YQ==","no_such_field":{"a":[1]}}"#,
    ),
    ("/v3/kv/range", r#" {"key":"YQ=="} and more"#),
    ("/v3/kv/range", r#"{"key":null}"#),
    ("/v3/kv/range", r#"{"key":"?"}"#),
    ("/v3/kv/range", r#"{"key":"YQ"#),
    ("/v3/kv/range", "{}"),
    ("/v3/kv/range", ""),
    ("/v3/kv/range", "null"),
    ("/v3/lease/leases", " null\n"),
    ("/v3/lease/leases", "nul"),
    ("/v3/kv/range", r#"{"key":"Y\r\nQ==\n"}"#),
    ("/v3/kv/range", "[]"),
    ("/v3/kv/range", "key=a"),
    (
        "/v3/kv/txn",
        r#"{"compare":[{"key":"YQ==","target":"VERSION","result":"GREATER","version":"1"},
                       {"key":"YQ==","target":"VALUE","value":"/+8="}],
            "success":[{"request_range":{"key":"YQ=="}},
                       {"requestPut":{"key":"Yw==","value":"","prev_kv":true}},
                       {"request_txn":{"success":[{"request_delete_range":{"key":"Yg==","prev_kv":true}}]}}]}"#,
    ),
    (
        "/v3/kv/txn",
        r#"{"compare":[{"key":"YQ==","target":"MOD","result":"LESS","mod_revision":0}],
            "failure":[{"request_range":{"key":"Yw=="}}]}"#,
    ),
    (
        "/v3/kv/txn",
        r#"{"compare":[{"key":"YQ==","result":"SMALLER"}]}"#,
    ),
    ("/v3/kv/deleterange", r#"{"key":"Yw==","prev_kv":true}"#),
    ("/v3/kv/compaction", r#"{"revision":"2"}"#),
    ("/v3/kv/compaction", r#"{"revision":"2"}"#),
    ("/v3/lease/grant", r#"{"TTL":100,"ID":"7"}"#),
    ("/v3/lease/grant", r#"{"TTL":"100","ID":7}"#),
    ("/v3/kv/put", r#"{"key":"bA==","value":"MQ==","lease":"7"}"#),
    ("/v3/lease/keepalive", r#"{"ID":7}"#),
    ("/v3/lease/keepalive", "{\"ID\":\"7\"}\n{\"ID\":8}"),
    ("/v3/lease/timetolive", r#"{"ID":8,"keys":true}"#),
    ("/v3/kv/lease/timetolive", r#"{"ID":8}"#),
    ("/v3/lease/leases", "{}"),
    ("/v3/kv/lease/leases", "{}"),
    ("/v3/kv/lease/revoke", r#"{"ID":7}"#),
    ("/v3/lease/revoke", r#"{"ID":7}"#),
    ("/v3/auth/authenticate", r#"{"name":"a","password":"b"}"#),
];

#[test]
fn answers_are_those_of_etcd() {
    let (ours, etcd) = (server(&[]), EtcdProcess::start());
    // It listens before it can write.
    eventually("etcd has a leader", || {
        curl(&[&format!("{}/health", etcd.url())]).0 == 200
    });
    for (path, body) in CALLS {
        let [mut ours, mut theirs] =
            [ours.address(), etcd.address()].map(|address| post(address, path, body));
        ours.1.iter_mut().for_each(normalize);
        theirs.1.iter_mut().for_each(normalize);
        assert_eq!(ours, theirs, "{path} {body}");
    }
}

/// A call whose answer goes on.
struct Lines {
    curl: Child,
    lines: BufReader<std::process::ChildStdout>,
}

impl Lines {
    fn post(address: &str, path: &str, body: &str) -> Self {
        let mut curl = Command::new("curl")
            .args(["-sN", "-d", body, &format!("http://{address}{path}")])
            .stdout(Stdio::piped())
            .spawn()
            .expect("curl: apt-get install curl");
        let lines = BufReader::new(curl.stdout.take().unwrap());
        Self { curl, lines }
    }

    fn next(&mut self) -> Value {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        serde_json::from_str(&line).expect(&line)
    }
}

impl Drop for Lines {
    fn drop(&mut self) {
        drop(self.curl.kill());
        drop(self.curl.wait());
    }
}

/// As in etcd, where they are calls of one connection.
#[test]
fn json_calls_share_a_limit() {
    let server = server(&["--max-concurrent-streams=1"]);
    let address = server.address();
    let watch = r#"{"create_request":{"key":"YQ=="}}"#;
    let mut watch = Lines::post(address, "/v3/watch", watch);
    assert_eq!(watch.next()["result"]["created"], true);
    let url = format!("http://{address}/v3/kv/range");
    let waits = curl(&[
        "--max-time",
        "1",
        "--retry",
        "0",
        "-d",
        r#"{"key":"YQ=="}"#,
        &url,
    ]);
    assert_eq!(waits, (0, String::new()));
    assert_eq!(curl(&[&format!("http://{address}/health")]).0, 200);
    drop(watch);
    post_one(address, "/v3/kv/range", r#"{"key":"YQ=="}"#);
}

#[test]
fn watch_streams_a_line_for_each_answer() {
    let server = server(&["--max-watches-per-stream=1"]);
    let address = server.address();
    let create = r#"{"create_request":{"key":"YQ==","prev_kv":true}}"#;
    let mut watch = Lines::post(address, "/v3/watch", create);
    assert_eq!(watch.next()["result"]["created"], true);
    for value in ["MQ==", "Mg=="] {
        let put = format!(r#"{{"key":"YQ==","value":"{value}"}}"#);
        post_one(address, "/v3/kv/put", &put);
        let event = &watch.next()["result"]["events"][0];
        assert_eq!(event["kv"]["value"], value);
        assert_eq!(event["prev_kv"].is_null(), value == "MQ==", "{event}");
    }
    post_one(address, "/v3/kv/deleterange", r#"{"key":"YQ=="}"#);
    assert_eq!(watch.next()["result"]["events"][0]["type"], "DELETE");
    // One request can have several, and the limits of a stream hold.
    let twice = [create, create].concat();
    let mut watch = Lines::post(address, "/v3/watch", &twice);
    assert_eq!(watch.next()["result"]["created"], true);
    assert_eq!(watch.next()["result"]["canceled"], true);
}

#[test]
fn long_answers_arrive_whole() {
    let server = server(&[]);
    let value = "AbCd".repeat(100_000);
    for key in ["YQ==", "YWE=", "YWI="] {
        let put = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("body");
        std::fs::write(&file, put).unwrap();
        let file = format!("@{}", file.display());
        let url = format!("http://{}/v3/kv/put", server.address());
        assert_eq!(curl(&["--data-binary", &file, &url]).0, 200);
    }
    let all = post_one(
        server.address(),
        "/v3/kv/range",
        r#"{"key":"YQ==","range_end":"Yg=="}"#,
    );
    let kvs = all["kvs"].as_array().unwrap();
    assert_eq!(kvs.len(), 3);
    assert!(kvs.iter().all(|kv| kv["value"] == value));
}

#[test]
fn json_works_over_tls_and_http_2() {
    let certificates = Certificates::new();
    let [server, plain] = [server(&certificates.server()), server(&[])];
    let url = format!("https://{}/v3/kv/range", server.address());
    let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(|it| certificates.path(it));
    let tls = ["--cacert", ca, "--cert", cert, "--key", key, &url];
    let body = ["-d", r#"{"key":"YQ=="}"#, "-o", "/dev/null"];
    let plain_url = format!("http://{}/v3/kv/range", plain.address());
    for (version, options) in [
        ("1.1", [&["--http1.1"][..], &tls].concat()),
        ("2", [&["--http2"][..], &tls].concat()),
        ("2", vec!["--http2-prior-knowledge", &plain_url]),
    ] {
        let version = format!("{version} ");
        let written = ["-w", "%{http_version} \n%{http_code}"];
        let answer = curl(&[&body[..], &options, &written].concat());
        assert_eq!(answer, (200, version), "{options:?}");
    }
}

#[test]
fn users_log_in_with_the_authorization_header() {
    let folder = tempfile::tempdir().unwrap();
    let users = folder.path().join("users");
    std::fs::write(&users, "root:secret\n").unwrap();
    let server = server(&["--user-file", users.to_str().unwrap()]);
    let address = server.address();
    let range = r#"{"key":"YQ=="}"#;
    assert_eq!(post(address, "/v3/kv/range", range).0, 400);
    let login = r#"{"name":"root","password":"secret"}"#;
    let token = &post_one(address, "/v3/auth/authenticate", login)["token"];
    let url = format!("http://{address}/v3/kv/range");
    let token = token.as_str().unwrap();
    let bearer = format!("Bearer {token}");
    for (token, status) in [
        (token, 200),
        (&bearer, 200),
        ("other", 401),
        ("Bearer", 401),
    ] {
        let header = format!("Authorization: {token}");
        assert_eq!(curl(&["-H", &header, "-d", range, &url]).0, status);
    }
}

#[test]
fn every_page_answers_curl() {
    let server = server(&[]);
    let get = |path: &str| curl(&[&format!("http://{}{path}", server.address())]);
    let (status, version) = get("/version");
    let version: Value = serde_json::from_str(&version).unwrap();
    assert_eq!(status, 200);
    assert_eq!(
        version,
        json!({"etcdserver": "3.5.33", "etcdcluster": "3.5.0"})
    );
    assert_eq!(get("/health"), (200, r#"{"health":"true"}"#.to_owned()));
    assert_eq!(get("/livez").0, 200);
    assert_eq!(get("/readyz").0, 200);
    assert_eq!(get("/v3/kv/range").0, 405);
    for path in ["/", "/v3/kv/nothing", "/index.html"] {
        let (status, answer) = get(path);
        assert_eq!(status, 404);
        assert!(answer.contains("/v3"), "{answer}");
    }
    assert_eq!(post(server.address(), "/v3/kv/nothing", "{}").0, 404);
}

/// Sends these bytes on a connection of their own, and reads until the server closes it.
fn raw(address: &str, parts: &[&[u8]]) -> String {
    let mut connection = TcpStream::connect(address).unwrap();
    connection.set_read_timeout(Some(HANG)).unwrap();
    for part in parts {
        // The server may have answered and gone.
        if connection.write_all(part).is_err() {
            break;
        }
    }
    let mut answer = Vec::new();
    drop(connection.read_to_end(&mut answer));
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
fn large_requests_are_refused_early() {
    let server = server(&["--max-request-bytes=1000"]);
    let address = server.address();
    let start =
        b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000000\r\n\r\n{\"key\":\"";
    let many = vec![b'a'; 4 * 1024 * 1024];
    let refused = raw(address, &[start, &many]);
    assert!(refused.starts_with("HTTP/1.1 400"), "{refused}");
    assert!(
        refused.contains("etcdserver: request is too large"),
        "{refused}"
    );
    let headers = b"GET /health HTTP/1.1\r\nHost: a\r\nX: ";
    let refused = raw(address, &[headers, &many]);
    assert!(refused.starts_with("HTTP/1.1 431"), "{refused}");
    // A request that is a little too large has etcd's own error.
    let put = json!({"key": "YQ==", "value": "AAAA".repeat(500)}).to_string();
    let (status, answer) = post(address, "/v3/kv/put", &put);
    assert_eq!(status, 400);
    assert_eq!(answer[0]["error"], "etcdserver: request is too large");
}

/// The value of a figure, of all its labels together.
fn figure(text: &str, name: &str) -> f64 {
    let of_name = |line: &&str| line.split(['{', ' ']).next() == Some(name);
    let values = text.lines().filter(of_name);
    let values = values.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap());
    let values: Vec<_> = values.collect();
    assert!(!values.is_empty(), "{name} is missing");
    values.iter().sum()
}

#[test]
fn metrics_are_those_of_etcds_dashboards() {
    let server = server(&["--quota-backend-bytes=1000000"]);
    let address = server.address();
    let url = format!("http://{address}/metrics");
    let mut watch = Lines::post(address, "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
    assert_eq!(watch.next()["result"]["created"], true);
    for key in ["YQ==", "Yg==", "Yg=="] {
        post_one(
            address,
            "/v3/kv/put",
            &json!({"key": key, "value": "MQ=="}).to_string(),
        );
    }
    post_one(address, "/v3/kv/deleterange", r#"{"key":"Yg=="}"#);
    assert_eq!(post(address, "/v3/kv/range", "{}").0, 400);
    let text = curl(&[&url]).1;
    for (name, value) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_leader_changes_seen_total", 1.0),
        ("etcd_server_proposals_committed_total", 4.0),
        ("etcd_server_quota_backend_bytes", 1_000_000.0),
        ("etcd_mvcc_put_total", 3.0),
        ("etcd_mvcc_delete_total", 1.0),
        ("etcd_debugging_mvcc_keys_total", 1.0),
        ("etcd_debugging_mvcc_watcher_total", 1.0),
        ("etcd_debugging_mvcc_watch_stream_total", 1.0),
        ("etcd_disk_wal_fsync_duration_seconds_count", 4.0),
        ("grpc_server_started_total", 6.0),
        ("grpc_server_handled_total", 5.0),
        ("kvwatch_watchers", 1.0),
    ] {
        assert_eq!(figure(&text, name), value, "{name}");
    }
    for line in [
        r#"grpc_server_handled_total{grpc_code="InvalidArgument",grpc_method="Range",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#,
        r#"etcd_cluster_version{cluster_version="3.5"} 1"#,
    ] {
        assert!(text.lines().any(|it| it == line), "{line}: {text}");
    }
    let resident = figure(&text, "process_resident_memory_bytes");
    assert!(resident > 1e6 && resident < 1e10, "{resident}");
    for name in [
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "etcd_disk_backend_commit_duration_seconds_bucket",
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
        "process_start_time_seconds",
    ] {
        assert!(figure(&text, name) > 0.0, "{name}");
    }
    // Pages are no messages of clients.
    let later = curl(&[&url]).1;
    let sent = |text| figure(text, "etcd_network_client_grpc_sent_bytes_total");
    assert_eq!(sent(&later), sent(&text));
    let of_connections = |text| figure(text, "kvwatch_sent_bytes_total");
    assert!(of_connections(&later) > of_connections(&text) + text.len() as f64 / 2.0);
    // What the client of a watch held is free once it has left.
    drop(watch);
    eventually("the watch has ended", || {
        let text = curl(&[&url]).1;
        figure(&text, "etcd_debugging_mvcc_watch_stream_total") == 0.0
            && figure(&text, "etcd_debugging_mvcc_watcher_total") == 0.0
    });
    assert_eq!(complaints(&text), Vec::<String>::new());
}

/// The series that the panels of etcd's Grafana dashboard read, and the labels that they choose.
const PANELS: [(&str, &[&str]); 20] = [
    ("etcd_server_has_leader", &[]),
    ("grpc_server_started_total", &[r#"grpc_type="unary""#]),
    (
        "grpc_server_handled_total",
        &[r#"grpc_type="unary""#, r#"grpc_code="Unavailable""#],
    ),
    ("grpc_server_started_total", WATCHES),
    ("grpc_server_handled_total", WATCHES),
    ("grpc_server_started_total", LEASES),
    ("grpc_server_handled_total", LEASES),
    ("etcd_mvcc_db_total_size_in_bytes", &[]),
    ("etcd_debugging_mvcc_db_total_size_in_bytes", &[]),
    (
        "etcd_disk_wal_fsync_duration_seconds_bucket",
        &[r#"le="0.001""#],
    ),
    (
        "etcd_disk_backend_commit_duration_seconds_bucket",
        &[r#"le="8.192""#],
    ),
    ("process_resident_memory_bytes", &[]),
    ("etcd_network_client_grpc_received_bytes_total", &[]),
    ("etcd_network_client_grpc_sent_bytes_total", &[]),
    ("etcd_server_proposals_failed_total", &[]),
    ("etcd_server_proposals_pending", &[]),
    ("etcd_server_proposals_committed_total", &[]),
    ("etcd_server_proposals_applied_total", &[]),
    ("etcd_server_leader_changes_seen_total", &[]),
    // Its alerts compare the size with this.
    ("etcd_server_quota_backend_bytes", &[]),
];
const WATCHES: &[&str] = &[
    r#"grpc_service="etcdserverpb.Watch""#,
    r#"grpc_type="bidi_stream""#,
];
const LEASES: &[&str] = &[
    r#"grpc_service="etcdserverpb.Lease""#,
    r#"grpc_type="bidi_stream""#,
];

#[test]
fn panels_of_etcds_dashboard_have_series_from_the_start() {
    let server = server(&["--quota-backend-bytes=1000000"]);
    let text = curl(&[&format!("http://{}/metrics", server.address())]).1;
    for (name, labels) in PANELS {
        let has_series = text.lines().any(|line| {
            line.split(['{', ' ']).next() == Some(name)
                && labels.iter().all(|label| line.contains(label))
        });
        assert!(has_series, "{name} {labels:?}");
    }
    assert_eq!(figure(&text, "etcd_server_quota_backend_bytes"), 1e6);
}

/// What Prometheus's own tool says of names that are not etcd's.
fn complaints(text: &str) -> Vec<String> {
    let mut promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("promtool: apt-get install prometheus");
    let mut stdin = promtool.stdin.take().unwrap();
    stdin.write_all(text.as_bytes()).unwrap();
    drop(stdin);
    let output = promtool.wait_with_output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8(said).unwrap();
    let lines = said.lines().filter(|line| !line.starts_with("etcd_"));
    lines.map(str::to_owned).collect()
}

#[test]
fn probes_need_no_certificate_on_a_port_of_their_own() {
    let certificates = Certificates::new();
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("pages");
    let socket = socket.to_str().unwrap();
    let url = format!("--listen-metrics-urls=unix://{socket}");
    let server = server(&[&certificates.server()[..], &[&url]].concat());
    let get = |path: &str| curl(&["--unix-socket", socket, &format!("http://a{path}")]);
    assert_eq!(get("/health"), (200, r#"{"health":"true"}"#.to_owned()));
    assert_eq!(figure(&get("/metrics").1, "etcd_server_has_leader"), 1.0);
    // Calls need one.
    let call = ["--unix-socket", socket, "-d", r#"{"key":"YQ=="}"#];
    assert_eq!(
        curl(&[&call[..], &["http://a/v3/kv/range"]].concat()).0,
        404
    );
    let url = format!("https://{}/health", server.address());
    let refused = Command::new("curl").args(["-sk", &url]).status();
    assert!(!refused.unwrap().success());
}

#[test]
fn cipher_suites_can_be_limited() {
    let certificates = Certificates::new();
    let cert = ["--cert", certificates.path("server.pem")];
    let key = ["--key", certificates.path("server.key")];
    // The server does not have the first one, which is weak.
    let suites = "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305";
    let suites = ["--cipher-suites", suites];
    let server = server(&[cert, key, suites].concat());
    let url = format!("https://{}/health", server.address());
    let connects = |arguments: &[&str]| {
        let mut curl = Command::new("curl");
        let output = curl.args(["-sk", &url]).args(arguments).output();
        output.unwrap().status.success()
    };
    let connects_with = |cipher| connects(&["--tls-max", "1.2", "--ciphers", cipher]);
    assert!(connects_with("ECDHE-ECDSA-CHACHA20-POLY1305"));
    assert!(!connects_with("ECDHE-ECDSA-AES128-GCM-SHA256"));
    // Those of TLS 1.3 cannot be chosen, as in etcd.
    assert!(connects(&["--tlsv1.3"]));
}

#[test]
fn proxy_serves_json_and_pages() {
    let etcd = EtcdProcess::start();
    let program = env!("CARGO_BIN_EXE_server");
    let proxy = ServerProcess::start_proxy(program, &[etcd.url()], &[]);
    let get = |path: &str| curl(&[&format!("http://{}{path}", proxy.address())]);
    eventually("the proxy is ready", || get("/readyz").0 == 200);
    let version: Value = serde_json::from_str(&get("/version").1).unwrap();
    assert!(
        version["etcdserver"].as_str().unwrap().starts_with("3.4."),
        "{version}"
    );
    let put = r#"{"key":"YQ==","value":"MQ=="}"#;
    post_one(proxy.address(), "/v3/kv/put", put);
    let range = |address| post_one(address, "/v3/kv/range", r#"{"key":"YQ=="}"#);
    assert_eq!(range(proxy.address())["kvs"], range(etcd.address())["kvs"]);
    assert_eq!(figure(&get("/metrics").1, "grpc_server_started_total"), 2.0);
}
