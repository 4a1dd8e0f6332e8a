//! A source that reconnects behind a backlog, through each chain of proxies.
//!
//! The servers differ in what a response's header names, and `etcd grpc-proxy` loses events if it shares a watch.

use std::any::Any;
use std::time::Duration;

use kvwatch_tests::etcd::{Client, EtcdProcess, ServerProcess, patient_source, until_answered};
use kvwatch_tests::eventually;
use kvwatch_tests::link::Link;

use super::grpc_proxy::{GrpcProxy, follow, next_revision};
use super::relay::{Answers, Relay};
use super::{address, put_all};

/// Two watches suffice: one before the outage, and one after it. A busy machine may cause a few reconnects.
const MAX_WATCHES: usize = 10;

#[derive(Clone, Copy)]
enum Store {
    Etcd,
    Ours,
}

#[derive(Clone, Copy)]
enum Proxy {
    Etcd,
    Ours,
}

/// A store behind its proxies. All of them report progress each second, so that a quiet source can catch up.
struct Chain {
    /// A client of the store itself.
    writer: Client,
    /// The URL of the outermost process.
    front: String,
    _processes: Vec<Box<dyn Any>>,
}

impl Chain {
    /// The first of the `proxies` is next to the store.
    async fn start(store: Store, proxies: &[Proxy]) -> Self {
        let server = env!("CARGO_BIN_EXE_server");
        let progress = ["--experimental-watch-progress-notify-interval=1s"];
        let mut processes: Vec<Box<dyn Any>> = Vec::new();
        let mut front;
        match store {
            Store::Etcd => {
                let etcd = EtcdProcess::start_with("http", &progress);
                front = etcd.url();
                processes.push(Box::new(etcd));
            }
            Store::Ours => {
                let ours = ServerProcess::start(server, &progress);
                front = format!("http://{}", ours.address());
                processes.push(Box::new(ours));
            }
        }
        let writer = Client::connect(address(&front)).await;
        until_answered(async || writer.revision().await).await;
        for proxy in proxies {
            match proxy {
                Proxy::Etcd => {
                    let proxy = GrpcProxy::start(address(&front)).await;
                    front = proxy.url();
                    processes.push(Box::new(proxy));
                }
                Proxy::Ours => {
                    let proxy = ServerProcess::start_proxy(server, &[front], &progress);
                    front = format!("http://{}", proxy.address());
                    processes.push(Box::new(proxy));
                }
            }
        }
        Self {
            writer,
            front,
            _processes: processes,
        }
    }

    async fn put(&self, key: &str) -> u64 {
        self.writer.put(key, "1").await.unwrap().cast_unsigned()
    }

    /// A new source of `k/` gets one event, and then misses `count` writes of `key`.
    async fn reconnect_behind(&self, key: &str, count: usize) {
        let relay = Relay::to(&self.front, Answers::Etcd).await;
        let mut link = Link::to(address(&relay.url())).await;
        // Stall checks could hide a stuck watch.
        let source = |url: &str| {
            patient_source([url])
                .prefix("k/")
                .backoff(Duration::ZERO, Duration::from_millis(100))
                .silence(Duration::from_secs(3600))
        };
        // This source stays connected, so `etcd grpc-proxy` has a current watch into which it can merge the other.
        let (current, _) = follow(|| source(&self.front)).await;
        let (late, mut watcher) = follow(|| source(&link.url())).await;
        let first = self.put("k/a").await;
        assert_eq!(next_revision(&mut watcher), first);

        link.refuse().await;
        let backlog = put_all(&self.writer, &vec![key.to_owned(); count]).await;
        let last = backlog[count - 1];
        eventually("the connected source is current", || {
            current.source().hub().revision() >= last
        });
        link.cut().await;

        if key.starts_with("k/") {
            for written in backlog {
                assert_eq!(next_revision(&mut watcher), written);
            }
        }
        // Until now, no later event has helped the source to get past the backlog.
        eventually("the source has caught up", || {
            assert!(relay.watches() <= MAX_WATCHES, "it keeps reopening");
            late.source().hub().revision() >= last
        });
        for _ in 0..2 * MAX_WATCHES {
            let written = self.put("k/a").await;
            assert_eq!(next_revision(&mut watcher), written);
        }
        assert!(relay.watches() <= MAX_WATCHES, "it keeps reopening");
        current.close();
        late.close();
    }
}

async fn catches_up(store: Store, proxies: &[Proxy]) {
    let chain = Chain::start(store, proxies).await;
    chain.reconnect_behind("other", 600).await;
    // etcd sends a backlog in batches of 1,000 revisions.
    chain.reconnect_behind("k/a", 2_500).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_alone() {
    catches_up(Store::Etcd, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_behind_its_proxy() {
    catches_up(Store::Etcd, &[Proxy::Etcd]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_behind_our_proxy() {
    catches_up(Store::Etcd, &[Proxy::Ours]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_behind_its_proxy_and_ours() {
    catches_up(Store::Etcd, &[Proxy::Etcd, Proxy::Ours]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_behind_our_proxy_and_its_own() {
    catches_up(Store::Etcd, &[Proxy::Ours, Proxy::Etcd]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn our_server_alone() {
    catches_up(Store::Ours, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn our_server_behind_etcds_proxy() {
    catches_up(Store::Ours, &[Proxy::Etcd]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn our_server_behind_our_proxy() {
    catches_up(Store::Ours, &[Proxy::Ours]).await;
}
