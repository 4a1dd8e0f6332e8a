//! A source that connects to members that are behind.

use std::time::Duration;

use kvwatch_etcd::source::{SourceHandle, SourceState};
use kvwatch_etcd::wire::etcdserverpb::RangeRequest;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, Cluster, Writer, patient_source};
use kvwatch_tests::link::Link;

use super::{address, connect_to_cluster, repeats};

/// Writes that a follower misses each time.
const MISSED: usize = 10;

/// Waits until the source follows this member.
async fn follows(handle: &mut SourceHandle, link: &Link) {
    let follows = async {
        let mut status = handle.status();
        while !matches!(&status.state, SourceState::Live { endpoint } if *endpoint == link.url()) {
            status = handle.status_changed().await;
        }
    };
    let follows = tokio::time::timeout(HANG, follows).await;
    follows.expect("the source connects to the member that it can reach");
}

/// The revision that a member knows of, without asking the others.
async fn own_revision(client: Client) -> u64 {
    let read = RangeRequest {
        key: "any".into(),
        serializable: true,
        ..RangeRequest::default()
    };
    let answer = client.kv().range(read).await.unwrap().into_inner();
    answer.header.unwrap().revision.cast_unsigned()
}

/// A follower that stood still answers before it has caught up: with an old revision and an old term, as a
/// restored backup does. `LAGGING` raises the number of connects.
#[tokio::test(flavor = "multi_thread")]
async fn reliable_a_member_that_is_behind_is_not_taken_for_a_restored_backup() {
    let connects = repeats("LAGGING", 30);
    let cluster = Cluster::start(3);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let endpoints = cluster.endpoints();
    let mut other = Link::to(address(&endpoints[leader])).await;
    let mut behind = Link::to(address(&endpoints[follower])).await;
    let client = Client::connect(address(&endpoints[follower])).await;
    let mut others = endpoints.clone();
    others.remove(follower);
    let mut writer = Writer::new(others, 1);
    writer.write().await;

    behind.refuse().await;
    let source = || {
        patient_source([other.url(), behind.url()])
            .everything()
            .backoff(Duration::ZERO, Duration::ZERO)
    };
    let (hub, mut handle, driver) = connect_to_cluster(source).await;
    let _driving = tokio::spawn(driver.run());
    let mut were_behind = 0;
    for _ in 0..connects {
        follows(&mut handle, &other).await;
        cluster.signal(follower, "STOP");
        let mut last = 0;
        for _ in 0..MISSED {
            last = writer.write().await;
        }
        hub.wait_for_async(last).await.unwrap();
        behind.cut().await;
        other.refuse().await;
        let asked = tokio::spawn(own_revision(client.clone()));
        while behind.connections() == 0 {
            tokio::task::yield_now().await;
        }
        cluster.signal(follower, "CONT");
        were_behind += u64::from(asked.await.unwrap() < last);
        follows(&mut handle, &behind).await;
        let next = writer.write().await;
        hub.wait_for_async(next).await.unwrap();
        other.cut().await;
        behind.refuse().await;
    }
    println!("{connects} connects, {were_behind} of them to a member that said it was behind");
    assert_eq!((handle.status().resets, handle.status().resyncs), (0, 0));
}
