//! What a source holds after many connections.

use std::time::Duration;

use kvwatch::{Builder, Selector};
use kvwatch_tests::etcd::{Client, Cluster, patient_source};
use kvwatch_tests::link::Link;
use kvwatch_tests::{HANG, eventually};
use tokio::runtime::{Handle, Runtime};

use super::{ALONE, HEAP};

/// Revisions after which the history and what the source knows of etcd's last revisions grow no more.
const FULL: u64 = 1_100;

/// The buffers of a connection depend on what it has carried.
const BUFFERS: usize = 64 * 1024;

/// What this process holds.
#[derive(Clone, Copy, Debug)]
struct Held {
    descriptors: usize,
    tasks: usize,
    bytes: usize,
}

impl Held {
    fn now() -> Self {
        let open = std::fs::read_dir("/proc/self/fd").expect("Linux lists them");
        Self {
            descriptors: open.count(),
            tasks: Handle::current().metrics().num_alive_tasks(),
            bytes: HEAP.allocated(),
        }
    }

    fn is_within(self, before: Self) -> bool {
        self.descriptors <= before.descriptors
            && self.tasks <= before.tasks
            && self.bytes <= before.bytes + BUFFERS
    }
}

/// `LINK_CUTS` raises the number of cuts.
#[test]
fn clean_a_thousand_connections_of_a_source_leave_nothing_behind() {
    let _alone = ALONE.lock();
    let cuts = std::env::var("LINK_CUTS").map_or(60, |text| text.parse().expect("a number"));
    Runtime::new().unwrap().block_on(cut(cuts));
}

async fn cut(cuts: u64) {
    let cluster = Cluster::start(1);
    let member = cluster.endpoints()[0].replace("http://", "");
    let client = Client::connect(&member).await;
    client.put("k/a", "0").await.unwrap();
    let mut link = Link::to(&member).await;
    let source = patient_source([link.url()]).everything();
    let source = source.backoff(Duration::ZERO, Duration::ZERO);
    let source = source.builder(|| Builder::new().history_events(100));
    let (hub, handle, driver) = source.connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let mut watcher = hub.watch(Selector::all()).unwrap();
    let mut write = async || {
        let revision = client.put("k/a", "1").await.unwrap().cast_unsigned();
        let event = watcher.recv_timeout(HANG).unwrap();
        assert_eq!(event.revision(), revision, "no event is lost or repeated");
    };
    for _ in 0..FULL {
        write().await;
    }
    link.cut().await;
    write().await;
    let before = Held::now();
    for _ in 0..cuts {
        link.cut().await;
        write().await;
    }
    eventually("the connections leave nothing behind", || {
        Held::now().is_within(before)
    });
    println!("{cuts} cuts: {before:?} before, {:?} after", Held::now());
    // A cut may come before the watch is open again.
    assert!(
        handle.status().reconnects >= cuts / 2,
        "{:?}",
        handle.status()
    );
}
