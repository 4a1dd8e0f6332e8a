//! The age of a source.

use std::time::{Duration, Instant};

use kvwatch::source::{Source, Status};
use kvwatch_tests::etcd::{Client, EtcdProcess, ServerProcess, patient_source};
use kvwatch_tests::link::Link;
use kvwatch_tests::{HANG, eventually};

const BOUND: Duration = Duration::from_secs(2);

fn is_proven_since(source: &Source, time: Instant) -> bool {
    let elapsed = time.elapsed();
    source
        .freshness()
        .is_some_and(|proof| proof.age() < elapsed)
}

#[tokio::test(flavor = "multi_thread")]
async fn quiet_range_is_proven_until_the_link_stalls() {
    let server = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]);
    let client = Client::connect(server.address()).await;
    let link = Link::to(server.address()).await;
    let options = patient_source([link.url()]).prefix("k/").silence(10 * HANG);
    let (hub, handle, driver) = options.stale_after(BOUND).connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let source = handle.source();
    client.put("other", "1").await.unwrap();
    let written = Instant::now();
    eventually("a later proof", || is_proven_since(&source, written));

    link.set_deaf(true);
    let missed = client.put("k/a", "1").await.unwrap().cast_unsigned();
    assert!(source.status_after(&Status::Live, HANG).is_behind());
    link.set_deaf(false);
    eventually("it catches up", || {
        source.status().is_live() && hub.revision() == missed
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn old_etcd_needs_a_fence_for_proofs() {
    let etcd = EtcdProcess::start();
    let client = Client::connect(etcd.address()).await;
    let options = || patient_source([etcd.url()]).prefix("k/").silence(BOUND / 2);
    let (_hub, plain, driver) = options().connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    eventually("it is live", || plain.source().status().is_live());
    assert_eq!(plain.source().freshness(), None);

    let (_hub, fenced, driver) = options().fence("k/fence").connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    client.put("other", "1").await.unwrap();
    let written = Instant::now();
    eventually("a later proof", || {
        is_proven_since(&fenced.source(), written)
    });
}
