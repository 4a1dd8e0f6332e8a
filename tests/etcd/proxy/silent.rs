//! A member behind a proxy that is silent: connections to it open and stay open, and nothing comes.

use std::time::Duration;

use futures::future::join_all;
use kvwatch_etcd::wire::etcdserverpb::WatchCreateRequest;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, EtcdProcess, ServerProcess, until_answered};
use kvwatch_tests::link::Link;
use tokio::time::{sleep, timeout};

use super::proxy;

/// A proxy gives each connection one of its members. With so many, both have some.
const CLIENTS: usize = 16;

/// A proxy in front of two members, of which one is behind a link, and its clients.
async fn start(etcd: &EtcdProcess, link: &Link) -> (ServerProcess, Vec<Client>) {
    let proxy = proxy(&[link.url(), etcd.url()], &[]);
    let clients = (0..CLIENTS).map(|_| Client::connect(proxy.address()));
    let clients = join_all(clients).await;
    (proxy, clients)
}

#[tokio::test(flavor = "multi_thread")]
async fn reliable_watches_are_created_while_a_member_is_silent() {
    let etcd = EtcdProcess::start();
    let link = Link::to(etcd.address()).await;
    let (_proxy, clients) = start(&etcd, &link).await;
    let written = clients[0].put("a", "1").await.unwrap();
    let request = WatchCreateRequest {
        key: "a".into(),
        start_revision: written,
        ..WatchCreateRequest::default()
    };
    let opening = clients
        .iter()
        .map(|client| client.watch_with(request.clone()));
    let mut streams = join_all(opening).await;
    for stream in streams.iter_mut().flatten() {
        assert!(stream.next().await.unwrap().created);
        assert_eq!(stream.next().await.unwrap().events.len(), 1);
    }
    link.set_deaf(true);
    // What the member has said before counts for a second.
    sleep(Duration::from_millis(1_100)).await;
    let creating = streams.into_iter().map(async |stream| {
        let mut stream = stream.unwrap();
        stream.create(request.clone());
        let created = stream.next().await?.created;
        stream
            .next()
            .await
            .map(|response| (created, response.events.len()))
    });
    for created in join_all(creating).await {
        assert_eq!(created.unwrap(), (true, 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reliable_calls_leave_a_silent_member() {
    let etcd = EtcdProcess::start();
    let link = Link::to(etcd.address()).await;
    let (_proxy, clients) = start(&etcd, &link).await;
    join_all(clients.iter().map(Client::revision)).await;
    link.set_deaf(true);
    let calls = clients
        .iter()
        .map(|client| until_answered(async || client.revision().await));
    let answered = timeout(HANG, join_all(calls)).await;
    answered.expect("the other member answers");
}
