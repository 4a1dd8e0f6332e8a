//! Silent, slow and surplus clients of a `Listener`.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::routing::get;
use futures::{FutureExt, stream};
use kvwatch_http::{Listener, raise_open_file_limit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{advance, sleep, timeout};

use crate::server::{HANG, SOON};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);

async fn serve(configure: impl FnOnce(Listener) -> Listener) -> SocketAddr {
    let part = Ok::<_, Infallible>(Bytes::from_static(&[b'x'; 50_000]));
    let endless = async move || Body::from_stream(stream::repeat(part));
    let late = async || sleep(HOUR).map(|()| "late").await;
    let app = Router::new()
        .route("/livez", get("alive"))
        .route("/endless", get(endless))
        .route("/late", get(late));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(configure(Listener::new(listener)), app).into_future());
    address
}

async fn send(address: SocketAddr, request: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    // Linux's default. It would grow, because the test reads fast in real time.
    socket.set_recv_buffer_size(64 * 1024).unwrap();
    let mut socket = socket.connect(address).await.unwrap();
    // A refused connection may be closed already.
    let _ = socket.write_all(request.as_bytes()).await;
    socket
}

/// Reads until the server closes the connection.
async fn rest(mut socket: TcpStream) -> String {
    let mut bytes = Vec::new();
    let _reset = socket.read_to_end(&mut bytes).await;
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Stops the clock until the result is dropped. Beside a blocking task, tokio does not advance it by itself.
fn pause() -> mpsc::Sender<()> {
    tokio::time::pause();
    let (paused, dropped) = mpsc::channel();
    drop(tokio::task::spawn_blocking(move || dropped.recv()));
    paused
}

/// Advances the paused clock until the server closes the connection.
async fn rest_in_fast_time(socket: TcpStream) -> String {
    let (rest, start) = (tokio::spawn(rest(socket)), Instant::now());
    while !rest.is_finished() {
        assert!(start.elapsed() < HANG, "the connection stays open");
        advance(SECOND).await;
    }
    rest.await.unwrap()
}

/// Sends a whole request and reads the start of its response, so the server has accepted all earlier connections.
async fn answered(address: SocketAddr, path: &str) -> TcpStream {
    let mut socket = send(address, &format!("GET {path} HTTP/1.1\r\n\r\n")).await;
    socket.read_u8().await.unwrap();
    socket
}

#[tokio::test]
async fn closes_connections_without_a_request() {
    let _paused = pause();
    let address = serve(|listener| listener).await;
    for start in [
        "",
        "GET /livez HTTP/1.1\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ] {
        rest_in_fast_time(send(address, start).await).await;
    }
}

#[tokio::test]
async fn keeps_quiet_responses_by_default() {
    let _paused = pause();
    let address = serve(|listener| listener).await;
    let late = send(address, "GET /late HTTP/1.0\r\n\r\n").await;
    answered(address, "/livez").await;
    assert!(rest_in_fast_time(late).await.ends_with("late"));
}

#[tokio::test]
async fn closes_idle_connections_on_request() {
    let address = serve(|listener| listener.idle_timeout(SOON)).await;
    let idle = answered(address, "/livez").await;
    assert!(timeout(HANG, rest(idle)).await.unwrap().ends_with("alive"));
}

// Elsewhere, the send buffer also hides progress, and its size decides.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn keeps_a_slow_reader_until_it_stops() {
    let _paused = pause();
    let address = serve(|listener| listener.idle_timeout(20 * SECOND)).await;
    for version in ["1.0", "1.1"] {
        let mut socket = send(address, &format!("GET /endless HTTP/{version}\r\n\r\n")).await;
        for second in 0..1_000 {
            let read = socket.read_exact(&mut [0; 4_000]).await;
            assert!(read.is_ok(), "HTTP/{version} was cut within {second} s");
            advance(SECOND).await;
        }
        // A write may succeed late, and start the wait again.
        for _ in 0..1_000 {
            advance(SECOND).await;
        }
        let (mut unread, mut sink) = (socket.take(10_000_000), tokio::io::sink());
        let _reset = tokio::io::copy(&mut unread, &mut sink).await;
        assert!(unread.limit() > 0, "HTTP/{version} is still served");
    }
}

#[tokio::test]
async fn full_process_refuses_all_but_probes() {
    raise_open_file_limit().unwrap();
    let address = serve(|listener| listener.reserve_files(u64::MAX)).await;
    let mut silent = Vec::new();
    // More than the 128 overflow slots. The rest fits into the accept queue of macOS.
    for _ in 0..200 {
        silent.push(send(address, "").await);
    }
    let refused = rest(send(address, "GET /endless HTTP/1.1\r\n\r\n").await).await;
    for part in ["HTTP/1.1 503 ", "retry-after: 1\r\n", r#""error":"busy""#] {
        assert!(refused.contains(part), "{refused}");
    }
    // On a busy machine, a probe may come too late for its slot.
    let probe = "GET /livez?verbose HTTP/1.1\r\nConnection: keep-alive\r\n\r\n";
    let alive = async { while !rest(send(address, probe).await).await.ends_with("alive") {} };
    timeout(HANG, alive).await.unwrap();
    for socket in silent {
        assert!(rest(socket).await.starts_with("HTTP/1.1 503 "));
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn accept_queue_holds_a_crowd() {
    raise_open_file_limit().unwrap();
    let most = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let _not_accepting = Listener::new(listener);
    let mut waiting = Vec::new();
    for _ in 0..most.trim().parse::<u32>().unwrap().min(500) {
        waiting.push(timeout(HANG, send(address, "")).await.unwrap());
    }
}
