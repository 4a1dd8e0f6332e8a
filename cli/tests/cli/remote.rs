//! Sources over HTTP and etcd, and the variables with their credentials.

use std::io::{BufReader, Write};
use std::net::TcpListener;

use kvwatch_server::ServerOptions;

use crate::support::directory::Directory;
use crate::support::etcd;
use crate::support::fixtures::{installed_settings, todos_and_notes};
use crate::support::http::{block, open_stream, send};
use crate::support::lines::{START, follow_exactly, row_summaries, runs};
use crate::support::process::{HANG, eventually};

const EMPTY_ETCD: &str = r#"
    {"type":"reset","reason":"*"}
    {"type":"ready","revision":"1"}"#;

#[test]
fn follows_a_server_with_its_token() {
    let directory = installed_settings();
    directory.write("token", "sesame");
    let (_server, address) = directory.serve("serve app.db --table settings --token-file token");
    assert_eq!(directory.status(&format!("tail http://{address}")), Some(1));
    let line = format!("KVWATCH_TOKEN=sesame serve http://{address} --prefix ''");
    let (_relay, relay) = directory.serve(&line);

    for (line, value) in [
        (
            format!("KVWATCH_TOKEN=sesame tail http://{address} --table settings"),
            r#""row":{"name":"port","value":80}"#,
        ),
        (
            format!("tail http://{relay}"),
            r#""value":"{\"name\":\"port\",\"value\":80}""#,
        ),
    ] {
        follow_exactly(&directory, &format!("{line} --state")).prints(&format!(
            r#"{{"type":"reset","reason":"*"}}
               {{"type":"state","revision":"0","key":"settings/port",{value}}}
               {{"type":"ready","revision":"0"}}"#
        ));
    }
}

/// The server that sent this stream refuses unknown parameters, so the client must not need any.
#[test]
fn follows_a_stored_stream() {
    let directory = Directory::new();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    directory.write("at.json", r#"{"bookmark":"5eed-40","keys":["all"]}"#);
    let address = listener.local_addr().unwrap();
    let mut tail = follow_exactly(
        &directory,
        &format!("tail http://{address} --position at.json"),
    );

    let (mut client, _) = eventually(|| listener.accept().ok());
    client.set_nonblocking(false).unwrap();
    client.set_read_timeout(Some(HANG)).unwrap();
    let head = block(&mut BufReader::new(&client));
    let query = head[0]
        .split(' ')
        .nth(1)
        .unwrap()
        .strip_prefix("/v1/watch?")
        .unwrap();
    let known = [
        "key", "prefix", "from", "to", "after", "state", "prev", "progress", "lineage",
    ];
    for (name, _) in query.split('&').filter_map(|pair| pair.split_once('=')) {
        assert!(known.contains(&name) || name.starts_with('_'), "{query}");
    }
    client
        .write_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
        .unwrap();
    client
        .write_all(include_bytes!(
            "../../../tests/formats/samples/6944def/stream.txt"
        ))
        .unwrap();
    tail.prints(
        r#"{"type":"start"}
           {"type":"put","revision":"41","key":"a","value":"1"}
           {"type":"put","revision":"41","key64":"/w==","value64":"gA=="}
           {"type":"delete","revision":"42","key":"a"}"#,
    );
}

#[test]
fn follows_and_serves_etcd() {
    let directory = Directory::new();
    let (_etcd, etcd) = etcd::start(ServerOptions::new(directory.path("store")));
    let mut tail = follow_exactly(
        &directory,
        &format!("tail etcd://{etcd},{etcd} --prefix a --state"),
    );
    tail.prints(EMPTY_ETCD);
    let (_server, address) = directory.serve(&format!("serve etcd://{etcd} --prefix ''"));
    let mut events = open_stream(&address, "key=a", &[]);
    let (_, _, hello) = events.event("hello");

    // `b` and then `a` become 1, and `a` is deleted.
    for (call, body) in [
        ("put", r#"{"key":"Yg==","value":"MQ=="}"#),
        ("put", r#"{"key":"YQ==","value":"MQ=="}"#),
        ("deleterange", r#"{"key":"YQ=="}"#),
    ] {
        assert_eq!(
            send(&etcd, &format!("POST /v3/kv/{call}"), &[], body).status,
            200
        );
    }
    tail.prints(
        r#"{"type":"put","revision":"3","key":"a","value":"1"}
           {"type":"delete","revision":"4","key":"a"}"#,
    );
    let changes = r#"changes EPOCH-3 {"revision":"3","changes":[{"key":"a","value":"1"}]}"#;
    events.has(&changes.replace("EPOCH", hello["epoch"].as_str().unwrap()));
}

#[test]
fn logs_in_to_etcd_as_etcdctl_does() {
    let directory = Directory::new();
    directory.write("users", "ada:secret");
    let mut options = ServerOptions::new(directory.path("store"));
    options.user_file = Some(directory.path("users"));
    let (_etcd, address) = etcd::start(options);
    let line = format!("tail etcd://{address} --state");
    assert_eq!(directory.status(&line), Some(1));
    for login in [
        "ETCDCTL_USER=ada:secret",
        "ETCDCTL_USER=ada ETCDCTL_PASSWORD=secret",
    ] {
        follow_exactly(&directory, &format!("{login} {line}")).prints(EMPTY_ETCD);
    }
}

#[test]
fn reads_etcd_certificates_as_etcdctl_does() {
    let directory = Directory::new();
    for name in ["server", "client"] {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        directory.write(&format!("{name}.pem"), &made.cert.pem());
        directory.write(&format!("{name}.key"), &made.signing_key.serialize_pem());
    }
    let mut options = ServerOptions::new(directory.path("store"));
    options.cert = Some(directory.path("server.pem"));
    options.key = Some(directory.path("server.key"));
    options.client_ca = Some(directory.path("client.pem"));
    let (_etcd, address) = etcd::start(options);
    let line = format!("ETCDCTL_CACERT=server.pem tail etcds://{address} --state");
    assert_eq!(directory.status(&line), Some(1));
    follow_exactly(
        &directory,
        &format!("ETCDCTL_CERT=client.pem ETCDCTL_KEY=client.key {line}"),
    )
    .prints(EMPTY_ETCD);
}

/// `tail` wrote this position while it followed the sample store of the first release.
#[test]
fn resumes_etcd_from_a_cursor() {
    let directory = Directory::sample("99e664c", "");
    directory.write(
        "at.json",
        include_str!("../../../tests/formats/samples/6944def/position-etcd.json"),
    );
    let (_etcd, address) = etcd::start(ServerOptions::new(directory.path("store-stopped")));
    let put = send(
        &address,
        "POST /v3/kv/put",
        &[],
        r#"{"key":"YQ==","value":"MQ=="}"#,
    );
    assert_eq!(put.status, 200);
    let mut tail = follow_exactly(
        &directory,
        &format!("tail etcd://{address} --position at.json"),
    );
    tail.prints(START);
    tail.prints(r#"{"type":"put","revision":"13","key":"a","value":"1"}"#);
}

#[test]
fn once_includes_a_servers_earlier_commits() {
    let directory = todos_and_notes();
    let (_server, address) = directory.serve("serve app.db --table todos");
    let source = format!("http://{address} --prefix todos/ --state");
    directory.sql("DELETE FROM todos WHERE id = 1");
    let output = directory.run(&format!("tail {source} --once"));
    assert_eq!(row_summaries(&output), ["state todos/2", "state todos/3"]);
    directory.sql("DELETE FROM todos WHERE id = 2");
    assert_eq!(runs(&directory, &source).concat(), ["state todos/3"]);
}

#[test]
fn etcd_server_reports_single_checks() {
    let directory = Directory::new();
    let (_server, address) = etcd::start(ServerOptions::new(directory.path("store")));
    for path in [
        "/readyz/data_corruption",
        "/readyz/serializable_read",
        "/readyz/linearizable_read",
        "/readyz/non_learner",
        "/livez/serializable_read",
    ] {
        let response = send(&address, &format!("GET {path}"), &[], "");
        assert_eq!(response.status, 200, "{path}");
    }
}
