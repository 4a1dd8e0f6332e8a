//! Reads on a node with a barrier, which each test ends by hand.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::{FutureExt as _, poll};
use kvwatch::mirror::Snapshot;
use kvwatch::{Builder, Change, Mirror, Selector};
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{
    AuthenticateRequest, LeaseLeasesRequest, LeaseTimeToLiveRequest, RangeRequest, RangeResponse,
    RequestOp, StatusRequest, TxnRequest,
};
use kvwatch_etcd::{Etcd, User};
use kvwatch_tests::{HANG, inline_engine};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::{Code, Response, Status};

use super::{Node, request, watch};

/// The barriers that have begun. Sending resolves one, and dropping fails it.
struct Barriers(flume::Receiver<oneshot::Sender<()>>);

impl Barriers {
    async fn next(&self) -> oneshot::Sender<()> {
        timeout(HANG, self.0.recv_async()).await.unwrap().unwrap()
    }

    /// Resolves and counts the barriers of some requests.
    async fn count(&self, requests: impl Future) -> usize {
        let mut count = 0;
        let resolving = async {
            loop {
                self.next().await.send(()).unwrap();
                count += 1;
            }
        };
        tokio::select! {
            _ = requests => {}
            () = resolving => {}
        }
        count
    }
}

async fn start(limit: Duration, user: Option<User>) -> (Node, Barriers) {
    let (publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let read = |_| io::Result::Ok(Snapshot::at(1));
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    tokio::spawn(async move { driver.run_async().await });
    let (begun, barriers) = flume::unbounded();
    let has_started = AtomicBool::new(false);
    let mut builder = Etcd::for_mirror(mirror).read_barrier(limit, move || {
        let (barrier, resolved) = oneshot::channel();
        // The first barrier is that of the server's start.
        if has_started.swap(true, Ordering::Relaxed) {
            begun.send(barrier).unwrap();
        } else {
            barrier.send(()).unwrap();
        }
        async { resolved.await.map_err(|_| "a secret host is down".into()) }
    });
    if let Some(user) = user {
        builder = builder.user(user);
    }
    let node = Node::serve(publisher, hub, builder.build(), HANG).await;
    // Any response shows that the server has started.
    _ = node.client.maintenance().status(StatusRequest {}).await;
    (node, Barriers(barriers))
}

fn range(serializable: bool) -> RangeRequest {
    RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        serializable,
        ..RangeRequest::default()
    }
}

fn txn(serializable: &[bool]) -> TxnRequest {
    let operations = serializable.iter().map(|&serializable| RequestOp {
        request: Some(Request::RequestRange(range(serializable))),
    });
    TxnRequest {
        success: operations.collect(),
        ..TxnRequest::default()
    }
}

fn spawn_read(node: &Node) -> JoinHandle<Result<Response<RangeResponse>, Status>> {
    let mut kv = node.client.kv();
    tokio::spawn(async move { kv.range(range(false)).await })
}

#[tokio::test(start_paused = true)]
async fn read_waits_for_the_returned_revision() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().last_commit(1));
    let read = |_| io::Result::Ok(Snapshot::at(1));
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    tokio::spawn(async move { driver.run_async().await });
    let limit = Duration::from_secs(2);
    let etcd = Etcd::for_mirror(mirror).read_barrier(limit, async || Ok(2));
    let etcd = etcd.build();
    let read = || etcd.range(tonic::Request::new(range(false)));

    let refused = read().await.unwrap_err();
    assert_eq!(refused.message(), "etcdserver: request timed out");
    let mut waiting = read();
    assert!(poll!(&mut waiting).is_pending());
    let entry = (2, [Change::put("k", "new")]);
    publisher.publish_transactions([entry]).unwrap();
    assert_eq!(waiting.await.unwrap().get_ref().kvs[0].value, "new");
}

#[tokio::test]
async fn read_sees_what_its_barrier_waited_for() {
    let (mut node, barriers) = start(HANG, None).await;
    let read = spawn_read(&node);
    let barrier = barriers.next().await;
    node.publisher.publish(Change::put("k", "new")).unwrap();
    barrier.send(()).unwrap();
    assert_eq!(read.await.unwrap().unwrap().get_ref().kvs[0].value, "new");
}

#[tokio::test]
async fn each_default_read_has_one_barrier() {
    let (mut node, barriers) = start(HANG, None).await;
    let pages = ["a", "b", "c"].map(|key| Change::put(key, vec![0; 1 << 20]));
    node.publisher.publish_transaction(pages).unwrap();
    for (command, count) in [
        (&["get", "k"][..], 1),
        (&["endpoint", "health"], 1),
        (&["get", "k", "--consistency=s"], 0),
        (&["endpoint", "status"], 0),
        (&["member", "list"], 0),
    ] {
        let running = async { assert!(node.etcdctl(command).await.0) };
        assert_eq!(barriers.count(running).await, count, "{command:?}");
    }
    for (ranges, count) in [
        (&[false, false][..], 1),
        (&[true, false], 1),
        (&[], 1),
        (&[true, true], 0),
    ] {
        let reading = async { node.client.kv().txn(txn(ranges)).await.unwrap() };
        assert_eq!(barriers.count(reading).await, count, "{ranges:?}");
    }
    for (serializable, count) in [(false, 1), (true, 0)] {
        let streaming = async {
            let mut pages = node
                .client
                .kv()
                .range_stream(range(serializable))
                .await
                .unwrap();
            for _ in 0..3 {
                pages.get_mut().message().await.unwrap().unwrap();
            }
        };
        assert_eq!(barriers.count(streaming).await, count);
    }
    let mut leases = node.client.lease();
    assert_eq!(
        barriers
            .count(leases.lease_leases(LeaseLeasesRequest {}))
            .await,
        1
    );
    assert_eq!(
        barriers
            .count(leases.lease_time_to_live(LeaseTimeToLiveRequest::default()))
            .await,
        1
    );
    assert_eq!(
        barriers
            .count(watch(&node.client, request("k", false)))
            .await,
        0
    );
}

#[tokio::test]
async fn refused_read_begins_no_barrier() {
    let (node, barriers) = start(HANG, Some(User::new("anna", "secret"))).await;
    let login = AuthenticateRequest {
        name: "anna".into(),
        password: "secret".into(),
    };
    let login = node.client.auth().authenticate(login).await.unwrap();
    let anna = node.client.with_token(&login.get_ref().token);
    let reading = async {
        let refusals = [
            anna.kv()
                .range(anna.request(range(false)))
                .await
                .unwrap_err(),
            anna.kv()
                .range_stream(anna.request(range(false)))
                .await
                .unwrap_err(),
            anna.kv()
                .txn(anna.request(txn(&[false])))
                .await
                .unwrap_err(),
        ];
        assert_eq!(
            refusals.map(|status| status.code()),
            [Code::PermissionDenied; 3]
        );
    };
    assert_eq!(barriers.count(reading).await, 0);
}

#[tokio::test]
async fn stuck_and_cancelled_reads_block_no_other() {
    let (node, barriers) = start(Duration::MAX, None).await;
    let stuck = spawn_read(&node);
    let _unresolved = barriers.next().await;
    let cancelled = spawn_read(&node);
    let mut dropped = barriers.next().await;
    cancelled.abort();
    timeout(HANG, dropped.closed()).await.unwrap();

    let later = async { spawn_read(&node).await.unwrap().unwrap() };
    assert_eq!(barriers.count(later).await, 1);
    node.etcd.set_has_leader(false);
    assert_eq!(
        stuck.await.unwrap().unwrap_err().message(),
        "etcdserver: no leader"
    );
}

#[tokio::test]
async fn failed_barrier_is_unavailable() {
    let (node, barriers) = start(HANG, None).await;
    let read = spawn_read(&node);
    drop(barriers.next().await);
    let refusal = read.await.unwrap().unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable);
    assert!(!refusal.message().contains("secret"), "{refusal}");
}

#[tokio::test]
async fn late_barrier_is_unavailable() {
    let (node, _barriers) = start(Duration::from_millis(10), None).await;
    let refusal = spawn_read(&node).await.unwrap().unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable);
    assert_eq!(refusal.message(), "etcdserver: request timed out");
}

type Read = BoxFuture<'static, Result<Response<RangeResponse>, Status>>;

/// Starts a read without a connection, so that it has arrived when this returns.
async fn arrive(node: &Node) -> Read {
    let etcd = node.etcd.clone();
    let read = async move { etcd.range(tonic::Request::new(range(false))).await };
    let mut read = tokio::task::unconstrained(read).boxed();
    assert!(poll!(&mut read).is_pending());
    read
}

/// Starts reads until one has to wait. Returns the others, each with its barrier.
async fn fill_slots(node: &Node, barriers: &Barriers) -> Vec<(Read, oneshot::Sender<()>)> {
    let mut running = Vec::new();
    loop {
        let read = arrive(node).await;
        let Ok(barrier) = barriers.0.try_recv() else {
            return running;
        };
        running.push((read, barrier));
        assert!(running.len() < 10, "each read begins a barrier");
    }
}

#[tokio::test]
async fn waiting_reads_share_one_barrier() {
    let (node, barriers) = start(HANG, None).await;
    let mut reads = Vec::new();
    for _ in 0..100 {
        reads.push(arrive(&node).await);
    }
    let all = async { assert!(join_all(reads).await.iter().all(Result::is_ok)) };
    assert_eq!(barriers.count(all).await, 5);
}

#[tokio::test]
async fn read_uses_no_earlier_barrier() {
    let (mut node, barriers) = start(HANG, None).await;
    let mut running = fill_slots(&node, &barriers).await;
    let mut early = arrive(&node).await;
    running.pop();
    assert!(poll!(&mut early).is_pending());
    let shared = barriers.next().await;

    let mut late = arrive(&node).await;
    shared.send(()).unwrap();
    early.await.unwrap();
    assert!(poll!(&mut late).is_pending());
    node.publisher.publish(Change::put("k", "new")).unwrap();
    barriers.next().await.send(()).unwrap();
    assert_eq!(late.await.unwrap().get_ref().kvs[0].value, "new");
}

#[tokio::test]
async fn reads_pass_while_a_slot_is_free() {
    let (node, barriers) = start(HANG, None).await;
    let mut stuck = fill_slots(&node, &barriers).await;
    stuck.pop();
    let reads = join_all((0..20).map(|_| spawn_read(&node)));
    let all = async { assert!(reads.await.into_iter().all(|read| read.unwrap().is_ok())) };
    barriers.count(all).await;
}

#[tokio::test]
async fn barrier_lives_as_long_as_a_reader() {
    let (node, barriers) = start(HANG, None).await;
    let mut running = fill_slots(&node, &barriers).await;
    for is_abandoned in [false, true] {
        let mut starter = arrive(&node).await;
        let other = arrive(&node).await;
        running.pop();
        assert!(poll!(&mut starter).is_pending());
        let shared = barriers.next().await;
        drop(starter);
        assert!(!shared.is_closed());
        if is_abandoned {
            drop(other);
            assert!(shared.is_closed());
        } else {
            shared.send(()).unwrap();
            other.await.unwrap();
            running.extend(fill_slots(&node, &barriers).await);
        }
    }
}

#[tokio::test]
async fn wait_for_a_slot_has_the_timeout() {
    let limit = Duration::from_secs(3600);
    let (node, barriers) = start(limit, None).await;
    let _stuck = fill_slots(&node, &barriers).await;
    let clock = kvwatch_tests::etcd::PausedClock::new();
    let waiting = arrive(&node).await;
    clock.advance(limit + Duration::from_secs(1)).await;
    let refusal = timeout(Duration::ZERO, waiting).await.unwrap().unwrap_err();
    assert_eq!(refusal.message(), "etcdserver: request timed out");
}

#[tokio::test]
async fn stuck_slots_cost_little_of_the_timeout() {
    let limit = Duration::from_secs(3600);
    let (node, barriers) = start(limit, None).await;
    let _stuck = fill_slots(&node, &barriers).await;
    let clock = kvwatch_tests::etcd::PausedClock::new();
    let mut first = arrive(&node).await;
    let second = arrive(&node).await;
    clock.advance(limit / 10).await;
    assert!(poll!(&mut first).is_pending());
    let shared = barriers.0.try_recv().expect("a barrier has begun");

    // The bound still holds for later reads.
    let _later = arrive(&node).await;
    assert!(barriers.0.is_empty());
    shared.send(()).unwrap();
    first.await.unwrap();
    second.await.unwrap();
}

#[tokio::test]
async fn lost_leader_ends_the_wait_for_a_slot() {
    let (node, barriers) = start(Duration::MAX, None).await;
    let _stuck = fill_slots(&node, &barriers).await;
    let waiting = arrive(&node).await;
    node.etcd.set_has_leader(false);
    assert_eq!(
        waiting.await.unwrap_err().message(),
        "etcdserver: no leader"
    );
}
