//! Slow, silent and unused connections to a server whose clock the test advances.

use std::future::pending;
use std::time::Duration;

use kvwatch_etcd::wire::etcdserverpb::RangeRequest;
use kvwatch_server::{ListenAddress, ServerOptions};
use kvwatch_tests::etcd::{Answer, Client, Exchange, PausedClock, RawConnection};
use kvwatch_tests::link::{Direction, Link, Piece};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

/// Starts a server that ends with the test's runtime.
async fn serve() -> (TempDir, String) {
    let directory = tempfile::tempdir().unwrap();
    let mut options = ServerOptions::new(directory.path());
    options.listen = vec!["127.0.0.1:0".parse().unwrap()];
    let (listening, address) = oneshot::channel();
    let listening = |addresses: &[ListenAddress]| listening.send(addresses[0].clone()).unwrap();
    tokio::spawn(options.serve(listening, pending()));
    (directory, address.await.unwrap().to_string())
}

/// Uses the connection on another thread: the test's own one serves it.
async fn on_thread<T: Send + 'static>(
    mut connection: RawConnection,
    talk: fn(&mut RawConnection) -> T,
) -> (RawConnection, T) {
    let talking = spawn_blocking(move || {
        let said = talk(&mut connection);
        (connection, said)
    });
    talking.await.unwrap()
}

fn call(connection: &mut RawConnection) -> Answer {
    let status = connection.open_stream("/etcdserverpb.Maintenance/Status", &[]);
    connection.message(status, b"", true);
    connection.answer(status)
}

/// Until the server closes the connection of a vanished peer, it holds the memory of that peer's streams.
#[tokio::test]
async fn closes_a_connection_that_stays_silent() {
    let (_directory, address) = serve().await;
    let clock = PausedClock::new();
    let (connection, answer) = on_thread(RawConnection::open(&address), call).await;
    assert_eq!(answer, Answer::Headers);
    clock.advance(Duration::from_secs(30)).await;
    let (connection, ()) = on_thread(connection, RawConnection::ignore_ping).await;
    clock.advance(Duration::from_secs(299)).await;
    let (connection, answer) = on_thread(connection, call).await;
    assert_eq!(answer, Answer::Headers);
    clock.advance(Duration::from_secs(330)).await;
    assert!(on_thread(connection, RawConnection::is_closed).await.1);
}

#[tokio::test]
async fn closes_a_connection_without_a_request() {
    let (_directory, address) = serve().await;
    let clock = PausedClock::new();
    let greet = |connection: &mut RawConnection| connection.setting(0);
    let (connection, _) = on_thread(RawConnection::open(&address), greet).await;
    clock.advance(Duration::from_secs(32)).await;
    assert!(on_thread(connection, RawConnection::is_closed).await.1);
}

#[tokio::test]
async fn keeps_clients_that_read_4_kb_per_second() {
    const KEYS: usize = 8;
    let (_directory, address) = serve().await;
    let writer = Client::connect(&address).await;
    for key in 0..KEYS {
        let value = "v".repeat(1_000_000);
        writer.put(&key.to_string(), &value).await.unwrap();
    }
    let _clock = PausedClock::new();
    let throttle = |piece: Piece| async move {
        if piece.direction == Direction::Response {
            // The server runs at least once per second of its clock.
            for part in piece.bytes.chunks(4_000) {
                tokio::time::advance(Duration::from_micros(250 * part.len() as u64)).await;
            }
        }
        piece
    };
    let link = Link::with_hook(&address, throttle).await;

    let client = Client::connect_with(link.address(), |endpoint| {
        let endpoint = endpoint.initial_stream_window_size(1 << 24);
        endpoint.initial_connection_window_size(1 << 24)
    });
    let all = RangeRequest {
        key: "0".into(),
        range_end: "9".into(),
        ..RangeRequest::default()
    };
    let read = client.await.kv().range(all).await.unwrap();
    assert_eq!(read.into_inner().kvs.len(), KEYS);

    let all = r#"{"key":"MA==","range_end":"OQ=="}"#;
    let mut json = Exchange::send(link.address(), "POST /v3/kv/range", &[], all).await;
    assert_eq!(json.status().await, Some(200));
    while !json.chunk().await.is_empty() {}
}
