//! Programs that serve until they are killed.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use kvwatch_etcd::wire::etcdserverpb::kv_client::KvClient;
use kvwatch_etcd::wire::etcdserverpb::{PutRequest, RangeRequest};
use tonic::transport::{Channel, Endpoint};

use crate::FIRST;
use crate::support::Running;

fn start(name: &str, arguments: &[&str]) -> Running {
    Running::start(FIRST.program(name).args(arguments))
}

/// An address that is free. Linux gives no port below 32,768 to connections, so it stays free.
fn free_address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = (std::process::id() % 1000) as u16 * 8;
    let ports = std::iter::repeat_with(|| 10_000 + first + NEXT.fetch_add(1, Ordering::Relaxed));
    let mut addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    addresses
        .find(|address| TcpListener::bind(address).is_ok())
        .expect("the ports do not end")
}

/// A client of a server that may still be starting.
async fn client(address: &str) -> KvClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    loop {
        if let Ok(channel) = endpoint.connect().await {
            return KvClient::new(channel);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn put(client: &mut KvClient<Channel>, value: &'static str) -> i64 {
    let request = PutRequest {
        key: "app/port".into(),
        value: value.into(),
        ..PutRequest::default()
    };
    let answer = client.put(request).await.unwrap().into_inner();
    answer.header.unwrap().revision
}

#[tokio::test]
async fn readme_server_and_sources() {
    let address = free_address();
    let mut server = start("readme_server", &[&address]);
    server.prints("serving clients of etcd");
    let endpoint = format!("http://{address}");
    let mut source = start("readme_source", &[&endpoint]);
    source.prints("watching app/port");
    let mut client = client(&address).await;
    assert_eq!(put(&mut client, "80").await, 2);
    server.prints("app/port has changed");
    source.prints(r#"Put { revision: 2, key: "app/port", value: "80" }"#);

    let mut source = start("etcd_source", &[&endpoint, "app/"]);
    source.prints("app/port = 80");
    put(&mut client, "81").await;
    source.prints("3: app/port = 81");
}

#[tokio::test]
async fn etcd_serve() {
    let address = free_address();
    let _server = start("etcd_serve", &[&address]);
    let mut client = client(&address).await;
    assert_eq!(put(&mut client, "80").await, 2);
    let range = RangeRequest {
        key: "app/port".into(),
        ..RangeRequest::default()
    };
    let found = client.range(range).await.unwrap().into_inner();
    assert_eq!(found.kvs[0].value, "80");
}

/// The ids of the next three events, after `last` if it is given.
fn ids(address: &str, last: Option<&str>) -> Vec<String> {
    let mut stream = TcpStream::connect(address).unwrap();
    let last = last.map_or(String::new(), |id| format!("Last-Event-ID: {id}\r\n"));
    let head = format!("GET /watch/clock/ HTTP/1.1\r\nHost: {address}\r\n{last}\r\n");
    stream.write_all(head.as_bytes()).unwrap();
    let lines = BufReader::new(stream).lines().map(|line| line.unwrap());
    let ids = lines.filter_map(|line| line.strip_prefix("id: ").map(str::to_owned));
    ids.take(3).collect()
}

#[test]
fn sse() {
    let mut server = start("sse", &["127.0.0.1:0"]);
    let line = server.prints("listening on http://");
    let address = line.trim_start_matches("listening on http://");
    let first = ids(address, None);
    assert_eq!(first, ids(address, Some(&first[0])));
}
