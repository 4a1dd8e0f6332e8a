//! A source whose connection breaks while a large transaction is on its way.

use std::time::Duration;

use kvwatch::{Selector, Watcher};
use kvwatch_etcd::wire::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kvwatch_etcd::wire::etcdserverpb::{Compare, TxnRequest};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, Cluster, Writer, patient_source, put_in_txn, until_answered};
use kvwatch_tests::link::Link;

use super::{address, connect_to_cluster};

/// The most changes that etcd takes in one transaction, and the size of each value.
const CHANGES: usize = 128;
const VALUE: usize = 100 * 1024;

/// The parts of a transaction after which the link is cut, one by one.
const PARTS: usize = 8;

/// So an election seldom begins while the members are busy with a transaction.
const PATIENT: &str = "--election-timeout=2000";

fn key(number: usize) -> String {
    format!("k/{number:03}")
}

/// Puts every key in one transaction. `last` is the revision of the one before, or 0. Returns the revision.
async fn put_large(client: &Client, last: u64) -> u64 {
    let put = |number| put_in_txn(key(number), vec![b'v'; VALUE]);
    // It happens once, however often it is sent. Nobody else writes, so each answer has its revision.
    let is_next = Compare {
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(last.cast_signed())),
        key: key(0).into(),
        ..Compare::default()
    };
    let transaction = TxnRequest {
        compare: vec![is_next],
        success: (0..CHANGES).map(put).collect(),
        ..TxnRequest::default()
    };
    let written = until_answered(async || client.kv().txn(transaction.clone()).await).await;
    let header = written.into_inner().header.unwrap();
    header.revision.cast_unsigned()
}

/// Receives a transaction, which must be whole and the next.
fn receive(watcher: &mut Watcher, revision: u64) {
    for number in 0..CHANGES {
        let event = watcher.recv_timeout(HANG).unwrap();
        let expected = (revision, key(number), VALUE);
        let value = event.value().unwrap().len();
        assert_eq!((event.revision(), event.key().to_string(), value), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn atomic_a_transaction_that_is_cut_between_its_fragments_arrives_whole() {
    // The source watches a member that sends fragments of 1.5 MiB. The other takes large transactions.
    let cluster = Cluster::start_with(&[&[PATIENT], &[PATIENT, "--max-request-bytes=1048576"]]);
    let endpoints = cluster.endpoints();
    // Then there is a leader, and both follow it.
    Writer::new(endpoints.clone(), 1).put("outside").await;
    let client = Client::connect(address(&endpoints[0])).await;
    let link = Link::to(address(&endpoints[1])).await;
    let source = || {
        patient_source([link.url()])
            .prefix("k/")
            .backoff(Duration::ZERO, Duration::ZERO)
            .message_bytes(16 * 1024 * 1024)
    };
    let (hub, handle, driver) = connect_to_cluster(source).await;
    let mut watcher = hub.watch(Selector::all()).unwrap();
    // The source asks for fragments once a response was too large for it, as these are together.
    let first = put_large(&client, 0).await;
    let mut last = put_large(&client, first).await;
    let _driving = tokio::spawn(driver.run());
    for revision in [first, last] {
        receive(&mut watcher, revision);
    }
    let before = handle.status().reconnects;
    for part in 0..PARTS {
        link.cut_after((2 * part + 1) * CHANGES * VALUE / (2 * PARTS));
        last = put_large(&client, last).await;
        receive(&mut watcher, last);
    }
    // A program that has an event finds a status that covers it.
    assert!(handle.status().reconnects >= before + PARTS as u64);
    assert_eq!((handle.status().resets, handle.status().resyncs), (0, 0));
}
