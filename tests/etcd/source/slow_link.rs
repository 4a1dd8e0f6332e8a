//! A source on a link so slow that one message of etcd outlasts the timeouts.

use std::time::Duration;

use futures::future::join_all;
use kvwatch::{Selector, Watcher};
use kvwatch_etcd::source::{EtcdSource, SourceCache, SourceHandle, SourceState};
use kvwatch_tests::etcd::{Client, Cluster, until_answered};
use kvwatch_tests::link::{Link, Pace};
use kvwatch_tests::{HANG, eventually};
use tokio::time::timeout;

use super::grpc_proxy::{follow, next_revision};
use super::{address, connect_to_cluster};

const SLOW: Pace = Pace::BytesPerSecond(100_000);

/// One member of etcd behind a link.
struct Remote {
    cluster: Cluster,
    link: Link,
}

impl Remote {
    async fn start() -> Self {
        let cluster = Cluster::start(1);
        // The link resets its connections until etcd listens.
        let _it_listens = Client::connect(address(&cluster.endpoints()[0])).await;
        let link = Link::to(address(&cluster.endpoints()[0])).await;
        Self { cluster, link }
    }

    /// Follows `k/` with the default timeouts.
    fn source(&self) -> EtcdSource {
        EtcdSource::to([self.link.url()])
            .prefix("k/")
            .backoff(Duration::ZERO, Duration::from_millis(100))
    }

    /// Writes `count` keys of 1 kB past the link, and returns their revisions in order.
    async fn write(&self, count: usize) -> Vec<u64> {
        let client = Client::connect(address(&self.cluster.endpoints()[0])).await;
        until_answered(async || client.revision().await).await;
        let keys = Vec::from_iter((0..count).map(|number| format!("k/{number}")));
        let value = "v".repeat(1000);
        let mut revisions = Vec::new();
        for keys in keys.chunks(100) {
            let puts = join_all(keys.iter().map(|key| client.put(key, &value))).await;
            revisions.extend(puts.into_iter().map(|put| put.unwrap().cast_unsigned()));
        }
        revisions.sort_unstable();
        revisions
    }

    /// Starts a source, and takes the link down after its first event.
    async fn follow_until_outage(&mut self) -> (SourceHandle, Watcher) {
        let (handle, mut watcher) = follow(|| self.source()).await;
        assert_eq!(self.write(1).await, [next_revision(&mut watcher)]);
        self.link.refuse().await;
        eventually("it notices the outage", || !is_live(&handle));
        self.link.set_pace(SLOW);
        (handle, watcher)
    }
}

fn is_live(handle: &SourceHandle) -> bool {
    handle.source().status().is_live()
}

#[tokio::test(flavor = "multi_thread")]
async fn catches_up_and_is_stale_until_then() {
    let mut etcd = Remote::start().await;
    let (handle, mut watcher) = etcd.follow_until_outage().await;
    let backlog = etcd.write(900).await;
    etcd.link.cut().await;
    eventually("it is live", || is_live(&handle));
    assert_eq!(Some(&handle.hub().revision()), backlog.last());
    for written in backlog {
        assert_eq!(next_revision(&mut watcher), written);
    }
    assert_eq!((handle.status().resets, handle.status().resyncs), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn turns_stale_while_bytes_keep_arriving() {
    let etcd = Remote::start().await;
    let source = || {
        etcd.source()
            .everything()
            .stale_after(Duration::from_secs(2))
    };
    let (handle, mut watcher) = follow(source).await;
    eventually("it is live", || is_live(&handle));
    etcd.link.set_pace(Pace::BytesPerSecond(2_000));
    let backlog = etcd.write(900).await;
    eventually("it is stale", || handle.source().status().is_behind());
    etcd.link.set_pace(Pace::Full);
    for written in backlog {
        assert_eq!(next_revision(&mut watcher), written);
    }
    eventually("it is live again", || is_live(&handle));
}

#[tokio::test(flavor = "multi_thread")]
async fn loads_its_first_state() {
    let etcd = Remote::start().await;
    etcd.write(2_000).await;
    etcd.link.set_pace(SLOW);
    let source = etcd.source().cache(SourceCache::Values);
    let (_hub, handle, driver) = source.connect().await.unwrap();
    tokio::spawn(driver.run());
    let (mirror, driver) = handle.mirror(Selector::all()).unwrap();
    tokio::spawn(driver.run());
    eventually("the mirror is loaded", || mirror.view().is_some());
    assert_eq!(mirror.view().unwrap().iter().count(), 2_000);
}

/// The responses to the source's probes wait behind the mirror's pages.
#[tokio::test(flavor = "multi_thread")]
async fn mirror_loads_without_a_reconnect() {
    let etcd = Remote::start().await;
    etcd.write(2_000).await;
    let (_hub, handle, driver) = connect_to_cluster(|| etcd.source()).await;
    tokio::spawn(driver.run());
    eventually("it is live", || is_live(&handle));
    etcd.link.set_pace(SLOW);
    let (mirror, driver) = handle.mirror(Selector::all()).unwrap();
    tokio::spawn(driver.run());
    eventually("the mirror is loaded", || mirror.view().is_some());
    assert_eq!(mirror.view().unwrap().iter().count(), 2_000);
    assert_eq!(handle.status().reconnects, 0);
}

/// The call's own timeout must end the read, and not the later keepalive of HTTP/2.
#[tokio::test(flavor = "multi_thread")]
async fn read_times_out_when_the_link_dies() {
    let etcd = Remote::start().await;
    etcd.write(200).await;
    etcd.link.deaf_after(100_000);
    let source = etcd.source().cache(SourceCache::Values);
    let failed = timeout(HANG, source.connect()).await.unwrap().unwrap_err();
    assert!(
        failed.to_string().contains("did not answer in time"),
        "{failed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn leaves_a_link_that_dies_within_a_backlog() {
    let mut etcd = Remote::start().await;
    let (handle, mut watcher) = etcd.follow_until_outage().await;
    let backlog = etcd.write(300).await;
    etcd.link.deaf_after(100_000);
    etcd.link.cut().await;
    timeout(HANG, etcd.link.wait_for_deaf()).await.unwrap();
    let attempts = || match handle.status().state {
        SourceState::Away { attempts, .. } => attempts,
        state => panic!("{state:?} without the backlog"),
    };
    let before = attempts();
    eventually("it gives the connection up", || attempts() > before);
    etcd.link.set_pace(Pace::Full);
    etcd.link.set_deaf(false);
    for written in backlog {
        assert_eq!(next_revision(&mut watcher), written);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn notices_a_restore_behind_a_backlog() {
    let mut etcd = Remote::start().await;
    let backup = etcd.cluster.save();
    let (mut handle, mut watcher) = etcd.follow_until_outage().await;
    etcd.cluster.restore(&backup);
    // The new history differs at the revision of the source's last event.
    let client = Client::connect(address(&etcd.cluster.endpoints()[0])).await;
    until_answered(async || client.put("other", "1").await).await;
    etcd.write(400).await;
    etcd.link.cut().await;
    timeout(HANG, handle.hub_changed()).await.expect("a reset");
    watcher
        .recv_timeout(HANG)
        .expect_err("no event of the new history");
    assert_eq!(handle.status().resets, 1);
}
