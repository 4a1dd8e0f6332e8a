//! A node that awaits a barrier before it serves.

use std::future::pending;
use std::time::Duration;

use kvwatch::{Builder, Change};
use kvwatch_etcd::Etcd;
use kvwatch_tests::HANG;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::{Node, request};

/// Starts a node at revision 1. Sending resolves one of its barriers, and dropping fails it.
async fn start() -> (Node, flume::Receiver<oneshot::Sender<()>>) {
    let (publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let (begun, barriers) = flume::unbounded();
    let etcd = Etcd::for_hub(hub.clone()).read_barrier(HANG, move || {
        let (barrier, resolved) = oneshot::channel();
        begun.send(barrier).unwrap();
        async { Ok(resolved.await?) }
    });
    let node = Node::serve(publisher, hub, etcd.build(), HANG).await;
    (node, barriers)
}

#[tokio::test]
async fn old_changes_are_no_new_events() {
    let (mut node, barriers) = start().await;
    // A learner reports no leader, and must still start.
    node.etcd.set_has_leader(false);
    let client = node.client.clone();
    let mut watching = tokio::spawn(async move { client.watch_with(request("k", false)).await });
    tokio::select! {
        failing = barriers.recv_async() => drop(failing),
        _ = &mut watching => panic!("it serves before its barrier"),
    }
    let barrier = timeout(HANG, barriers.recv_async()).await.unwrap().unwrap();
    node.publisher.publish(Change::put("k", "old")).unwrap();
    barrier.send(()).unwrap();

    let mut stream = watching.await.unwrap().unwrap();
    assert!(stream.next().await.unwrap().created);
    node.publisher.publish(Change::put("k", "new")).unwrap();
    let event = stream.next().await.unwrap().events.remove(0);
    assert_eq!(event.kv.unwrap().value, "new");
}

#[tokio::test]
async fn stop_ends_the_wait_for_the_barrier() {
    let (node, barriers) = start().await;
    let barrier = timeout(HANG, barriers.recv_async()).await.unwrap().unwrap();
    drop(node.stop);
    assert_eq!(node.serving.await.unwrap().unwrap(), 0);
    assert!(barrier.is_closed());
}

#[tokio::test(start_paused = true)]
async fn each_retry_has_twice_the_time() {
    let (_publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let (begun, barriers) = flume::unbounded();
    let etcd = Etcd::for_hub(hub).read_barrier(Duration::from_secs(10), move || {
        begun.send(Instant::now()).unwrap();
        pending::<Result<(), _>>()
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let without_tls = async |stream| Ok(stream);
    let stop = sleep(Duration::from_secs(100));
    let start = Instant::now();
    let serving = etcd.build().serve_on(listener, without_tls, stop, HANG);
    serving.await.unwrap();
    let seconds = barriers.drain().map(|time| (time - start).as_secs());
    assert_eq!(Vec::from_iter(seconds), [0, 10, 30, 70]);
}
