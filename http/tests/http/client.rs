//! The client against the router.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use futures::executor::block_on;
use http::StatusCode;
use http::request::Parts;
use kvwatch::mirror::{MirrorError, Snapshot};
use kvwatch::subscription::FilePositions;
use kvwatch::{
    Builder, Change, EndReason, PrevValue, RecvTimeoutError, Selector, Subscription, WatchError,
    WatchOptions, Watcher,
};
use kvwatch_http::{ClientError, Feed, Grant};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use crate::server::{HANG, SOON, Server, Store, eventually, mirror_of, source};

#[track_caller]
fn assert_lags(watcher: &mut Watcher, expected: (u64, u64, bool)) {
    match watcher.recv_timeout(HANG) {
        Err(RecvTimeoutError::Lagged(lag)) => {
            assert_eq!((lag.first, lag.last, lag.heals), expected);
        }
        other => panic!("{other:?} is no lag"),
    }
}

#[test]
fn transactions_arrive_whole_and_unchanged() {
    let mut store = Store::start(Builder::new(), Snapshot::at(1 << 60));
    let server = Server::start(store.feed().public());
    let client = block_on(server.source().prev_value(true).connect()).unwrap();
    let options = WatchOptions::new().prev_value(true);
    let mut watcher = client.hub().watch_with(Selector::all(), options).unwrap();
    let bytes = (0..=255_u8).map(|byte| Change::put(vec![byte], vec![byte; 100]));
    let others = [
        Change::put("", "").with_prev_value(PrevValue::Absent),
        Change::delete("").with_prev_value(PrevValue::Value("".into())),
    ];
    let changes = Vec::from_iter(bytes.chain(others));
    store.commit(changes.clone());
    let batch = watcher.recv_batch_timeout(HANG).unwrap();
    assert_eq!(
        Vec::from_iter(batch.iter().map(|it| it.to_change())),
        changes
    );
    drop(batch);
    assert_eq!(watcher.bookmark(), store.hub.bookmark());
    assert!(
        mirror_of(&client)
            .view()
            .unwrap()
            .iter()
            .eq(&store.state().into_view())
    );
}

#[test]
fn follows_only_its_keys() {
    let mut store = Store::new();
    let keys = Selector::any((0..1_000).map(|nth| Selector::exact(format!("a/{nth}"))));
    let granted = keys.clone();
    let grant = move |_| std::future::ready(Ok(Grant::new(&granted)));
    let server = Server::start(store.feed().authorize(grant));
    let client = server.connect();
    assert_eq!(client.keys(), &keys);
    assert_eq!(
        client.hub().watch("b").unwrap_err(),
        WatchError::NotFollowed
    );
    store.put("a/7", "1");
    let mirror = mirror_of(&client);
    assert_eq!(mirror.wait_for(store.put("b", "2"), HANG).unwrap().len(), 1);
    let refused = server.source().keys("b").connect_blocking().unwrap_err();
    assert!(
        matches!(refused, ClientError::Refused { status: 403, .. }),
        "{refused}"
    );
}

#[test]
fn watchers_outlast_restarts_behind_a_relay() {
    let mut store = Store::new();
    let mut server = Server::start(store.feed().public());
    let relay = Server::start(Feed::relay(server.connect()).public());
    let client = relay.connect();
    let (mirror, mut watcher) = (mirror_of(&client), client.hub().watch("a").unwrap());
    let mut bookmarks = Vec::new();
    for _ in 0..3 {
        server.kill();
        store.restart(store.state());
        server.restart(store.feed().public());
        let revision = store.put("a", "1");
        let bookmark = store.hub.bookmark();
        assert_eq!(
            watcher.recv_timeout(HANG).unwrap().transaction_bookmark(),
            bookmark
        );
        assert_eq!(watcher.bookmark(), bookmark);
        assert_eq!(
            mirror.wait_for(revision, HANG).unwrap().bookmark(),
            bookmark
        );
        bookmarks.push(bookmark);
    }
    let resumed = client
        .hub()
        .watch_with("a", WatchOptions::new().after(bookmarks[0]));
    assert_eq!(resumed.unwrap().recv().unwrap().revision(), 2);
}

#[test]
fn bookmark_from_the_future_resets_no_relay() {
    let mut store = Store::new();
    let mut server = Server::start(store.feed().public());
    let client = server.connect();
    let mut watcher = client.hub().watch("a").unwrap();
    let relay = Server::start(Feed::relay(client).heartbeat(SOON).public());
    let stranger = relay.source().resume(["1-99".parse().unwrap()]);
    let stranger = stranger.connect_blocking().map(drop);
    server.kill();
    store.restart(store.state());
    server.restart(store.feed().public());
    store.put("a", "1");
    assert_eq!(watcher.recv_timeout(HANG).unwrap().revision(), 1);
    assert!(stranger.unwrap_err().to_string().contains("behind"));
}

#[test]
fn missed_changes_are_a_lag() {
    let mut store = Store::new();
    let mut server = Server::start(store.feed().public());
    let client = server.connect();
    let (mirror, mut watcher) = (mirror_of(&client), client.hub().watch("a").unwrap());
    server.kill();
    eventually(|| matches!(client.error(), Some(ClientError::Unreachable { .. })));
    store.put("a", "1");
    store.restart(store.state());
    server.restart(store.feed().public());
    assert_lags(&mut watcher, (1, 1, false));
    assert_eq!(mirror.wait_for(1, HANG).unwrap().get("a").unwrap(), "1");
    assert_eq!(client.error(), None);
}

#[test]
fn lags_heal_with_or_without_a_change() {
    let mut store = Store::new();
    let server = Server::start(store.feed().public());
    let client = server.source().keys("a").connect_blocking().unwrap();
    let mut watcher = client.hub().watch("a").unwrap();
    store.put("b", "1");
    store.publisher.resync(5, [Change::put("b", "5")]).unwrap();
    assert_lags(&mut watcher, (2, 4, true));
    store.publisher.resync(9, [Change::put("a", "9")]).unwrap();
    assert_lags(&mut watcher, (6, 8, true));
    assert_eq!(watcher.recv_timeout(HANG).unwrap().revision(), 9);
}

#[test]
fn restore_replaces_the_hub_behind_a_relay() {
    let mut store = Store::new();
    let mut server = Server::start(store.feed().public());
    let relay = Server::start(Feed::relay(server.connect()).public());
    let client = relay.connect();
    let (old, backup) = (client.hub(), store.state());
    let mut watcher = old.watch("a").unwrap();
    store.put("a", "lost");
    watcher.recv_timeout(HANG).unwrap();
    server.kill();
    store.restart(backup);
    store.put("a", "restored");
    server.restart(store.feed().public());
    let reset = RecvTimeoutError::Closed(EndReason::SourceReset);
    assert_eq!(watcher.recv_timeout(HANG), Err(reset));
    let new = block_on(client.hub_after(&old)).unwrap();
    let refused = new.watch_with("a", WatchOptions::new().after(watcher.bookmark()));
    assert!(
        matches!(refused, Err(WatchError::RolledBack { .. })),
        "{refused:?}"
    );
    assert_eq!(
        mirror_of(&client).view().unwrap().get("a").unwrap(),
        "restored"
    );
}

#[test]
fn mirror_refuses_the_state_of_another_history() {
    let mut store = Store::new();
    store.put("a", "lost");
    let mut server = Server::start(store.feed().public());
    let client = server
        .source()
        .backoff(4 * HANG, 4 * HANG)
        .connect_blocking()
        .unwrap();
    store.restart(Snapshot::at(0));
    store.put("a", "restored");
    server.restart(store.feed().public());
    let step = client.mirror("a").unwrap().1.step();
    assert!(
        matches!(step, Err(MirrorError::Read(ClientError::State { .. }))),
        "{step:?}"
    );
}

#[test]
fn subscription_resumes_in_a_new_client() {
    let (mut store, directory) = (Store::new(), tempfile::tempdir().unwrap());
    let server = Server::start(store.feed().public());
    let subscribe = |hub| {
        let positions = FilePositions::open(directory.path()).unwrap();
        Subscription::open(&hub, "mailer", "job", WatchOptions::new(), positions).unwrap()
    };
    let client = server.connect();
    let mut jobs = subscribe(client.hub());
    store.put("job", "1");
    store.put("job", "2");
    let position = jobs.recv_timeout(HANG).unwrap().transaction_bookmark();
    jobs.ack().unwrap();
    drop((jobs, client));
    store.put("job", "3");
    let bookmarks = ["f-0".parse().unwrap(), store.hub.bookmark(), position];
    let client = server
        .source()
        .resume(bookmarks)
        .connect_blocking()
        .unwrap();
    let mut jobs = subscribe(client.hub());
    assert_eq!(
        [(); 2].map(|()| jobs.recv_timeout(HANG).unwrap().revision()),
        [2, 3]
    );
}

#[test]
fn renews_an_expired_token() {
    let mut store = Store::new();
    let accepted = Arc::new(AtomicU32::new(0));
    let next = Arc::clone(&accepted);
    let server = Server::start(store.feed().authorize(move |request: Parts| {
        let expected = format!("Bearer {}", next.load(Ordering::SeqCst));
        let is_valid = request.headers["authorization"] == expected;
        next.fetch_add(is_valid.into(), Ordering::SeqCst);
        let grant = is_valid.then(|| Grant::new("a").expires_in(10 * SOON));
        std::future::ready(grant.ok_or(StatusCode::UNAUTHORIZED))
    }));
    let refused = server
        .source()
        .token("wrong")
        .connect_blocking()
        .unwrap_err();
    assert!(
        matches!(refused, ClientError::Refused { status: 401, .. }),
        "{refused}"
    );
    let issued = AtomicU32::new(0);
    let fetch = move || Ok(format!("{}\r\n", issued.fetch_add(1, Ordering::SeqCst)));
    let client = server
        .source()
        .token_from(fetch)
        .connect_blocking()
        .unwrap();
    let mut watcher = client.hub().watch("a").unwrap();
    eventually(|| accepted.load(Ordering::SeqCst) >= 3);
    let revision = store.put("a", "1");
    assert_eq!(watcher.recv_timeout(HANG).unwrap().revision(), revision);
}

#[test]
fn dropping_ends_the_hub_and_the_stream() {
    let store = Store::new();
    let server = Server::start(store.feed().heartbeat(2 * HANG).public());
    let client = server.connect();
    let mut watcher = client.hub().watch("a").unwrap();
    assert_eq!(store.hub.stats().watchers.total, 2);
    drop(client);
    let closed = RecvTimeoutError::Closed(EndReason::ShutDown);
    assert_eq!(watcher.recv_timeout(HANG), Err(closed));
    eventually(|| store.hub.stats().watchers.total == 1);

    let client = server.connect();
    client.close();
    assert!(block_on(client.hub_after(&client.hub())).is_none());
    assert_eq!(client.error(), Some(ClientError::Closed));
}

#[test]
fn bounds_transactions_and_states() {
    let mut store = Store::new();
    let server = Server::start(store.feed().public());
    let source = server
        .source()
        .transaction_bytes(20_000)
        .state_bytes(20_000);
    let client = source.connect_blocking().unwrap();
    let mut watcher = client.hub().watch(Selector::all()).unwrap();
    store.commit((0..500).map(|nth| Change::put(nth.to_string(), "")));
    assert_lags(&mut watcher, (1, 1, false));
    let step = client.mirror(Selector::all()).unwrap().1.step();
    assert!(
        matches!(step, Err(MirrorError::Read(ClientError::State { .. }))),
        "{step:?}"
    );
    store.put("a", &"x".repeat(2 << 20));
    assert_lags(&mut watcher, (2, 2, false));
    store.put("a", "small");
    assert_eq!(watcher.recv_timeout(HANG).unwrap().revision(), 3);
}

#[test]
fn verifies_the_certificate_of_the_server() {
    let mut store = Store::new();
    let server = Server::start(store.feed().public());
    let certify = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let own = certify();
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    #[allow(deprecated, reason = "the test needs no choice of provider")]
    let config = ServerConfig::builder().with_no_client_auth();
    let config = config
        .with_single_cert(vec![own.cert.der().clone()], key)
        .unwrap();
    let (acceptor, upstream) = (TlsAcceptor::from(Arc::new(config)), server.address());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let listener = runtime
        .block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))
        .unwrap();
    let port = listener.local_addr().unwrap().port();
    runtime.spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            if let Ok(mut socket) = acceptor.accept(socket).await {
                let mut plain = tokio::net::TcpStream::connect(upstream).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut socket, &mut plain).await;
            }
        }
    });
    let to = |host| source(format!("https://{host}:{port}"));
    for untrusted in [
        to("localhost"),
        to("localhost").ca_certificates(certify().cert.pem()),
        to("localhost").ca_certificates("no PEM"),
        to("127.0.0.1").ca_certificates(own.cert.pem()),
    ] {
        let error = untrusted.connect_blocking().unwrap_err();
        assert!(matches!(error, ClientError::Tls { .. }), "{error}");
    }
    let plain = server.source().ca_certificates(own.cert.pem());
    let error = plain.connect_blocking().unwrap_err();
    assert!(matches!(error, ClientError::Url { .. }), "{error}");
    let pem = format!("\u{feff}{}", own.cert.pem().replace('\n', "\r\n"));
    let client = to("localhost")
        .ca_certificates(pem)
        .connect_blocking()
        .unwrap();
    let mut watcher = client.hub().watch("a").unwrap();
    store.put("a", "1");
    assert_eq!(watcher.recv_timeout(HANG).unwrap().value().unwrap(), "1");
}
