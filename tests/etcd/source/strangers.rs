//! Something else than etcd answers at a member's address.

use std::time::Duration;

use kvwatch::Selector;
use kvwatch_etcd::source::{ConnectError, SourceState};
use kvwatch_tests::etcd::{Client, Cluster, patient_source};
use kvwatch_tests::link::Link;
use kvwatch_tests::{HANG, eventually};
use tonic::Code;

use super::address;
use super::relay::{Answers, Relay};

#[tokio::test(flavor = "multi_thread")]
async fn goes_on_after_a_stranger_has_answered() {
    for cluster in Cluster::of_each_version() {
        let client = Client::connect(address(&cluster.endpoints()[0])).await;
        let relay = Relay::to(&cluster.endpoints()[0], Answers::Etcd).await;
        let mut link = Link::to(address(&relay.url())).await;
        let source = || patient_source([link.url()]).prefix("k/");
        let source = source().backoff(Duration::ZERO, Duration::from_millis(50));
        let (hub, handle, driver) = source.connect().await.unwrap();
        let driving = tokio::spawn(driver.run());
        let mut watcher = hub.watch(Selector::all()).unwrap();
        for stranger in [Answers::NotFound, Answers::OtherService] {
            relay.set(stranger);
            link.cut().await;
            eventually("it was refused several times", || {
                matches!(handle.status().state, SourceState::Away { attempts, .. } if attempts > 2)
                    || driving.is_finished()
            });
            relay.set(Answers::Etcd);
            let written = client.put("k/a", "1").await.unwrap().cast_unsigned();
            let event = watcher.recv_timeout(HANG).unwrap();
            assert_eq!(event.revision(), written, "after {stranger:?}");
        }
        // A program that starts then can tell it from a refusal of etcd.
        relay.set(Answers::NotFound);
        let refused = patient_source([relay.url()]).prefix("k/").connect().await;
        let Err(ConnectError::Failed { status, .. }) = refused else {
            panic!("it is no etcd");
        };
        assert_eq!(status.code(), Code::Unavailable, "{status}");
    }
}
