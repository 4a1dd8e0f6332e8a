//! `Etcd::serve`: every service on one address, until the hub ends.

use std::io::{self, ErrorKind};
use std::time::Duration;

use kvwatch::{Builder, Change};
use kvwatch_etcd::wire::etcdserverpb::{
    AuthenticateRequest, MemberListRequest, StatusRequest, WatchCreateRequest,
};
use kvwatch_etcd::{Etcd, EtcdBuilder, HubStore, User};
use kvwatch_tests::etcd::{Client, PausedClock, RawConnection, WatchStream, free_port};
use kvwatch_tests::{HANG, put};
use tokio::net::TcpStream;
use tokio::task::{self, JoinHandle};
use tonic::Code;

async fn serve(etcd: EtcdBuilder<HubStore>) -> (JoinHandle<io::Result<()>>, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let serving = tokio::spawn(etcd.build().serve(address.clone()));
    while TcpStream::connect(&address).await.is_err() {
        assert!(!serving.is_finished());
        task::yield_now().await;
    }
    (serving, address)
}

async fn watch(client: &Client, start_revision: i64) -> WatchStream {
    let request = WatchCreateRequest {
        key: "k".into(),
        start_revision,
        ..WatchCreateRequest::default()
    };
    let mut stream = client.watch_with(request).await.unwrap();
    let first = stream.next().await.unwrap();
    assert!(first.created && !first.canceled, "{first:?}");
    stream
}

#[tokio::test]
async fn logins_and_other_services_are_mounted() {
    let (_publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let root = User::new("root", "secret").allow_all();
    let (_serving, address) = serve(Etcd::for_hub(hub).user(root)).await;
    let client = Client::connect(&address).await;
    let login = AuthenticateRequest {
        name: "root".into(),
        password: "secret".into(),
    };
    let login = client.auth().authenticate(login).await.unwrap();
    let client = client.with_token(&login.get_ref().token);
    watch(&client, 0).await;
    let members = client.request(MemberListRequest::default());
    client.cluster().member_list(members).await.unwrap();
    client
        .maintenance()
        .status(client.request(StatusRequest {}))
        .await
        .unwrap();
}

#[tokio::test]
async fn stop_delivers_everything_published() {
    let (mut publisher, hub) = Builder::new()
        .start_revision(1)
        .sparse_revisions(true)
        .spawn()
        .unwrap();
    let (serving, address) = serve(Etcd::for_hub(hub)).await;
    publisher.publish_transactions([(10, [put("k")])]).unwrap();
    // As after a reconnect, the watch starts at a revision that the store skips.
    let mut stream = watch(&Client::connect(&address).await, 11).await;
    publisher.publish_transactions([(20, [put("k")])]).unwrap();
    drop(publisher);
    let events = stream.next().await.unwrap().events;
    assert_eq!(events[0].kv.as_ref().unwrap().mod_revision, 20);
    assert_eq!(stream.next().await.unwrap_err().code(), Code::Unavailable);
    serving.await.unwrap().unwrap();
}

#[tokio::test]
async fn stalled_clients_prevent_no_stop() {
    let (mut publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let (serving, address) = serve(Etcd::for_hub(hub)).await;
    let _silent = TcpStream::connect(&address).await.unwrap();
    let _unread = watch(&Client::connect(&address).await, 0).await;
    for _ in 0..20 {
        publisher
            .publish(Change::put("k", vec![0; 1 << 20]))
            .unwrap();
    }
    drop(publisher);
    serving.await.unwrap().unwrap();
}

#[tokio::test]
async fn dropped_future_frees_its_watchers() {
    let (_publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let (serving, address) = serve(Etcd::for_hub(hub.clone())).await;
    let second = Etcd::for_hub(hub.clone()).build().serve(&address).await;
    assert_eq!(second.unwrap_err().kind(), ErrorKind::AddrInUse);
    let mut stream = watch(&Client::connect(&address).await, 0).await;
    serving.abort();
    stream.next().await.unwrap_err();
    hub.unwatched().await;
}

#[tokio::test]
async fn only_a_failed_engine_is_an_error() {
    let (_publisher, hub, dispatcher) = Builder::new().start_revision(1).build().unwrap();
    let (serving, _) = serve(Etcd::for_hub(hub)).await;
    drop(dispatcher);
    let error = serving.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("the dispatcher failed"));

    let (publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let (serving, _) = serve(Etcd::for_hub(hub)).await;
    publisher.reset(HANG).unwrap();
    serving.await.unwrap().unwrap();
}

#[tokio::test]
async fn unused_connection_is_told_before_it_closes() {
    let (_publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let (_serving, address) = serve(Etcd::for_hub(hub)).await;
    let clock = PausedClock::new();
    let client = Client::connect(&address).await;
    let mut silent = RawConnection::open(&address);
    let greeted = task::spawn_blocking(move || (silent.setting(0), silent));
    let (_, mut silent) = greeted.await.unwrap();
    clock.advance(Duration::from_secs(31)).await;
    // tonic cancels a request that meets the end of its connection, and then connects again.
    let status = async || client.maintenance().status(StatusRequest {}).await;
    if status().await.is_err() {
        status().await.unwrap();
    }
    clock.advance(Duration::from_secs(2)).await;
    assert!(
        task::spawn_blocking(move || silent.is_closed())
            .await
            .unwrap()
    );
}
