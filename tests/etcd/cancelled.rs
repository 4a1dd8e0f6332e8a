//! Calls that end early: by their client, their deadline or a shutdown. No other call suffers.

use std::process::Command;
use std::time::Duration;

use futures::{StreamExt, stream};
use kvwatch_etcd::RequestError;
use kvwatch_etcd::wire::etcdserverpb::LeaseKeepAliveRequest;
use kvwatch_etcd::wire::v3lockpb::LockRequest;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Answer, Client, Local, RawConnection, ServerProcess, until_answered};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

const SERVER: &str = env!("CARGO_BIN_EXE_server");

fn server_and_proxy() -> [ServerProcess; 2] {
    let server = ServerProcess::start(SERVER, &[]);
    let proxy = ServerProcess::start_proxy(SERVER, &[format!("http://{}", server.address())], &[]);
    [server, proxy]
}

fn lock_request() -> LockRequest {
    let name = "l".into();
    LockRequest { name, lease: 0 }
}

async fn until_revision(client: &Client, revision: i64) {
    let reached = async {
        while client.revision().await.unwrap() < revision {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANG, reached).await.unwrap();
}

/// Starts and cancels calls while the server is paused, and returns the response to the next call.
fn cancel_in_a_pause(server: &ServerProcess, connection: &mut RawConnection, calls: u32) -> Answer {
    let signal = |name: &str| {
        let pid = server.pid().to_string();
        let sent = Command::new("kill").args([name, &pid]).status();
        assert!(sent.unwrap().success());
    };
    signal("-STOP");
    for _ in 0..calls {
        let stream = connection.open_stream("/a.B/C", &[]);
        connection.cancel(stream);
    }
    signal("-CONT");
    let status = connection.open_stream("/etcdserverpb.Maintenance/Status", &[]);
    connection.message(status, b"", true);
    connection.answer(status)
}

#[test]
fn calls_cancelled_during_a_pause_keep_the_connection() {
    for server in &server_and_proxy() {
        let mut connection = RawConnection::open(server.address());
        for calls in [21, 2_000, 2_000] {
            let answer = cancel_in_a_pause(server, &mut connection, calls);
            assert_eq!(answer, Answer::Headers, "{calls}");
        }
    }
}

#[test]
fn flood_of_cancelled_calls_ends_the_connection() {
    let server = ServerProcess::start(SERVER, &[]);
    let mut connection = RawConnection::open(server.address());
    // The server may get a flood in several parts, and then keeps up with it.
    kvwatch_tests::eventually("the connection is closed", || {
        let answer = cancel_in_a_pause(&server, &mut connection, 12_000);
        matches!(answer, Answer::Closed(_))
    });
}

/// Waits for the lock `l` with a deadline that only the server enforces.
async fn lock_briefly(address: &str) -> Code {
    let socket = TcpStream::connect(address).await.unwrap();
    let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
    tokio::spawn(connection);
    let head = http::Request::post(format!("http://{address}/v3lockpb.Lock/Lock"))
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "20m");
    let (response, mut body) = client.send_request(head.body(()).unwrap(), false).unwrap();
    let message = bytes::Bytes::from_static(b"\0\0\0\0\x03\x0a\x01l");
    body.send_data(message, true).unwrap();
    let response = timeout(HANG, response).await.unwrap().unwrap();
    Status::from_header_map(response.headers()).unwrap().code()
}

#[tokio::test]
async fn lock_past_its_deadline_gets_deadline_exceeded() {
    let [server, proxy] = server_and_proxy();
    let in_tonic = Local::start(1000, |builder| builder).await;
    for address in [server.address(), in_tonic.address()] {
        let holder = Client::connect(address).await;
        holder.lock().lock(lock_request()).await.unwrap();
    }
    let client = Client::connect(proxy.address()).await;
    until_answered(async || client.revision().await).await;
    for address in [server.address(), proxy.address(), in_tonic.address()] {
        for _ in 0..10 {
            assert_eq!(lock_briefly(address).await, Code::DeadlineExceeded);
        }
    }
}

#[tokio::test]
async fn shutdown_gives_endless_calls_a_status() {
    let [server, proxy] = server_and_proxy();
    let direct = Client::connect(server.address()).await;
    direct.lock().lock(lock_request()).await.unwrap();
    for mut process in [proxy, server] {
        let client = Client::connect(process.address()).await;
        let requests = stream::iter([LeaseKeepAliveRequest { id: 7 }]).chain(stream::pending());
        let responses = client.lease().lease_keep_alive(requests).await;
        let mut responses = responses.unwrap().into_inner();
        responses.message().await.unwrap().unwrap();
        let before = direct.revision().await.unwrap();
        let waiting = tokio::spawn(async move { client.lock().lock(lock_request()).await });
        until_revision(&direct, before + 1).await;

        let terminated = spawn_blocking(move || process.terminate());
        let kept_alive = responses.message().await.unwrap_err();
        for status in [kept_alive, waiting.await.unwrap().unwrap_err()] {
            assert_eq!(status.code(), Code::Unavailable, "{status}");
            assert_eq!(status.message(), RequestError::Stopped.message());
        }
        assert!(terminated.await.unwrap().success());
    }
}
