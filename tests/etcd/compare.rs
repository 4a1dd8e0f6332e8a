//! etcd and our server receive the same calls and give the same answers; and so does a proxy in front of
//! another etcd.
//!
//! The table in `kvwatch_tests::etcd::compare` lists what may differ, and why.

use std::ops::Range;

use kvwatch_tests::etcd::compare::Pair;
use kvwatch_tests::etcd::{Client, EtcdProcess, ServerProcess};
use kvwatch_tests::scaled;

/// Sequences of about twenty calls in each test. Every other sequence has a watch stream.
const SEQUENCES: u64 = 150;
/// Through a proxy each takes longer.
const PROXY_SEQUENCES: u64 = 75;

/// Runs these sequences on a pair of servers.
async fn compare(seeds: Range<u64>, mut pair: Pair) {
    for seed in seeds {
        if let Err(difference) = pair.run(seed, 20).await {
            panic!("{difference}");
        }
    }
}

fn part(nth: u64, count: u64) -> Range<u64> {
    nth * count..nth * count + scaled(count)
}

async fn compare_server(nth: u64) {
    let ours = ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]);
    let etcd = EtcdProcess::start();
    let clients = [ours.address(), etcd.address()].map(Client::connect);
    let [ours, etcd] = clients;
    compare(part(nth, SEQUENCES), Pair::new(ours.await, etcd.await)).await;
}

async fn compare_proxy(nth: u64) {
    let [upstream, etcd] = [EtcdProcess::start(), EtcdProcess::start()];
    let program = env!("CARGO_BIN_EXE_server");
    let proxy = ServerProcess::start_proxy(program, &[upstream.url()], &["--exact-start"]);
    let proxy_client = Client::connect(proxy.address()).await;
    let etcd_client = Client::connect(etcd.address()).await;
    compare(
        part(nth, PROXY_SEQUENCES),
        Pair::with_proxy(proxy_client, etcd_client),
    )
    .await;
}

/// etcd spends most of its time waiting for the disk, so the parts run side by side.
macro_rules! parts {
    ($($name:ident = $compare:ident($nth:literal)),* $(,)?) => {
        $(#[tokio::test]
        async fn $name() {
            $compare($nth).await;
        })*
    };
}

parts! {
    generated_sequences_are_answered_as_etcd_answers_them_1 = compare_server(0),
    generated_sequences_are_answered_as_etcd_answers_them_2 = compare_server(1),
    generated_sequences_are_answered_as_etcd_answers_them_3 = compare_server(2),
    generated_sequences_are_answered_as_etcd_answers_them_4 = compare_server(3),
    generated_sequences_are_answered_by_a_proxy_as_by_etcd_1 = compare_proxy(0),
    generated_sequences_are_answered_by_a_proxy_as_by_etcd_2 = compare_proxy(1),
    generated_sequences_are_answered_by_a_proxy_as_by_etcd_3 = compare_proxy(2),
    generated_sequences_are_answered_by_a_proxy_as_by_etcd_4 = compare_proxy(3),
    generated_sequences_are_answered_by_a_proxy_as_by_etcd_5 = compare_proxy(4),
    generated_sequences_are_answered_by_a_proxy_as_by_etcd_6 = compare_proxy(5),
    generated_sequences_are_answered_by_a_proxy_as_by_etcd_7 = compare_proxy(6),
    generated_sequences_are_answered_by_a_proxy_as_by_etcd_8 = compare_proxy(7),
}
