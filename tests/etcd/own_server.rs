//! What a server of your own needs of its hub, so that its clients miss nothing.

use std::future::pending;
use std::io::{self, Read, Seek};
use std::sync::Arc;

use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::source::{Sink, Source};
use kvwatch::{Builder, Change, EventRef, Mirror, Selector};
use kvwatch_etcd::wire::etcdserverpb::{StatusRequest, WatchCreateRequest};
use kvwatch_etcd::wire::mvccpb::Event;
use kvwatch_etcd::{
    Answer, Etcd, EtcdBuilder, HubStore, Operation, Query, Store, StoreError, record,
};
use kvwatch_tests::etcd::{Client, Etcdctl, Local, WatchStream, patient_source};
use kvwatch_tests::link::Link;
use kvwatch_tests::{HANG, eventually, put};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use tonic::{Code, Status};

pub(crate) struct WithWrites;

impl Store for WithWrites {
    async fn read(&self, _: Query) -> Result<Answer, StoreError> {
        Err(StoreError::Unsupported)
    }

    async fn write(&self, _: Operation) -> Result<Answer, StoreError> {
        Err(StoreError::Full)
    }

    fn event(&self, event: EventRef<'_>) -> Event {
        record::plain_event(event)
    }
}

/// Serves until `stop` completes.
pub(crate) async fn serve(
    etcd: EtcdBuilder<impl Store>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> (Client, JoinHandle<io::Result<usize>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::connect(&listener.local_addr().unwrap().to_string()).await;
    let without_tls = async |stream| Ok(stream);
    let serving = etcd.build().serve_on(listener, without_tls, stop, HANG);
    (client, tokio::spawn(serving))
}

/// The error of a server that is stopped at once.
async fn refusal(etcd: EtcdBuilder<impl Store>) -> Option<String> {
    let served = serve(etcd, async {}).await.1.await.unwrap();
    // This is the form that `main` prints.
    served.err().map(|error| format!("{error:?}"))
}

async fn assert_starts_over(etcd: EtcdBuilder<impl Store>) {
    let error = refusal(etcd).await.expect("it is refused");
    for line in [
        ".last_commit(revision)",
        ".start_revision(kvwatch_etcd::clock_revision()?)",
    ] {
        assert!(error.contains(line), "{error}");
    }
}

pub(crate) fn sink(builder: Builder) -> Sink {
    let read = |request: SnapshotRequest| io::Result::Ok(Snapshot::at(request.at_least()));
    let mut sink = Sink::new(builder.spawn().unwrap().0).reader(read);
    sink.live();
    sink
}

pub(crate) fn for_source(source: &Source) -> EtcdBuilder<HubStore> {
    Etcd::for_source(source.mirror(source.keys()).unwrap().0)
}

#[tokio::test]
async fn refuses_a_hub_without_a_start_revision() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    publisher.publish(put("k")).unwrap();
    assert_starts_over(Etcd::for_hub(hub.clone())).await;
    assert_starts_over(Etcd::builder(hub, Arc::new(WithWrites))).await;
    assert_starts_over(for_source(&sink(Builder::new()).source())).await;
    let copied = Builder::new().start_revision(7).same_limits();
    assert_starts_over(for_source(&sink(copied).source())).await;

    let new_store = sink(Builder::new().start_revision(0));
    assert_eq!(refusal(for_source(&new_store.source())).await, None);
}

#[tokio::test]
async fn own_tonic_server_refuses_the_watches() {
    for (builder, remedy) in [
        (Builder::new(), ".last_commit(revision)"),
        (Builder::new().start_revision(0), "at revision 1"),
    ] {
        let (_publisher, hub) = builder.spawn().unwrap();
        let local = Local::with_hub(hub).await;
        let request = WatchCreateRequest::default();
        let mut stream = local.client().await.watch_with(request).await.unwrap();
        assert!(stream.next().await.unwrap().canceled);
        let etcdctl = Etcdctl::new(local.address());
        let error = spawn_blocking(move || etcdctl.fail(&["watch", "k"]));
        let error = error.await.unwrap();
        assert!(error.contains(remedy), "{error}");
    }
}

#[tokio::test]
async fn refuses_a_store_with_writes_at_zero() {
    let (mut publisher, hub) = Builder::new().start_revision(0).spawn().unwrap();
    let etcd = || Etcd::builder(hub.clone(), Arc::new(WithWrites));
    let error = refusal(etcd()).await.expect("it is refused");
    assert!(error.contains("at revision 1"), "{error}");
    let node = etcd().read_barrier(HANG, async || Ok(()));
    assert_eq!(refusal(node).await, Some(error));
    publisher.publish_transaction([]).unwrap();
    assert_eq!(refusal(etcd()).await, None);
}

/// Requests a watch "from now on", and returns once the server has logged that it waits.
async fn waiting_watch(client: &Client) -> JoinHandle<Result<WatchStream, Status>> {
    let mut log = Arc::new(tempfile::tempfile().unwrap());
    // With only one subscriber, tracing would let another test's thread disable the line for all.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let logger = tracing_subscriber::fmt().with_writer(Arc::clone(&log));
    let _logging = tracing::subscriber::set_default(logger.finish());
    let request = WatchCreateRequest {
        key: "k".into(),
        ..WatchCreateRequest::default()
    };
    let watching = client.clone();
    let watching = tokio::spawn(async move { watching.watch_with(request).await });
    let mut text = String::new();
    while !text.contains("waits for the hub's first revision") {
        assert!(!watching.is_finished(), "a watch has begun at revision 0");
        // Other requests do not wait.
        client.maintenance().status(StatusRequest {}).await.unwrap();
        log.rewind().unwrap();
        log.read_to_string(&mut text).unwrap();
    }
    watching
}

#[tokio::test]
async fn watch_waits_for_the_first_revision() {
    let (mut publisher, hub) = Builder::new().start_revision(0).spawn().unwrap();
    let (client, _serving) = serve(Etcd::for_hub(hub), pending()).await;
    let watching = waiting_watch(&client).await;
    publisher.publish(put("k")).unwrap();
    let mut stream = watching.await.unwrap().unwrap();
    let created = stream.next().await.unwrap();
    assert!(created.created && !created.canceled);
    assert_eq!(created.header.unwrap().revision, 1);
    let event = stream.next().await.unwrap().events.remove(0);
    assert_eq!(event.kv.unwrap().mod_revision, 1);
}

#[tokio::test]
async fn stop_ends_the_wait_for_a_revision() {
    for ends_hub in [false, true] {
        let sink = sink(Builder::new().start_revision(0));
        let (mirror, _driver) = sink.source().mirror(Selector::all()).unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = async { _ = stopped.await };
        let (client, serving) = serve(Etcd::for_source(mirror), stopped).await;
        let watching = waiting_watch(&client).await;
        if ends_hub {
            drop(sink);
        } else {
            drop(stop);
        }
        let ended = timeout(HANG, watching).await.unwrap().unwrap();
        assert_eq!(ended.err().unwrap().code(), Code::Unavailable);
        assert_eq!(serving.await.unwrap().unwrap(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn source_follows_a_restart_without_a_write() {
    let start = async |revision, value: &'static str| {
        let (publisher, hub) = Builder::new().start_revision(revision).spawn().unwrap();
        let read = move |_| {
            let mut snapshot = Snapshot::at(revision);
            snapshot.insert("k", value);
            io::Result::Ok(snapshot)
        };
        let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
        tokio::spawn(async move { driver.run_async().await });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let etcd = Etcd::for_mirror(mirror).build();
        tokio::spawn(etcd.serve_on(listener, async |stream| Ok(stream), pending(), HANG));
        (publisher, address)
    };
    let (mut first, address) = start(10, "old").await;
    let mut link = Link::to(&address).await;
    let source = patient_source([format!("http://{}", link.address())]).everything();
    let (_hub, handle, driver) = source.connect().await.unwrap();
    tokio::spawn(driver.run());
    let (mirror, driver) = handle.mirror(Selector::all()).unwrap();
    tokio::spawn(driver.run());
    let has = |value: &str| {
        mirror
            .view()
            .is_some_and(|view| view.get("k").unwrap() == value)
    };
    eventually("the mirror has loaded", || has("old"));
    // The source resumes its watch at this event.
    first.publish(Change::put("k", "last")).unwrap();
    eventually("the source watches", || has("last"));

    let (mut second, address) = start(1000, "new").await;
    link.refuse().await;
    link.redirect(&address).await;
    eventually("the mirror has the new state", || has("new"));
    second.publish(Change::put("k", "later")).unwrap();
    eventually("the source watches again", || has("later"));
}

#[cfg(feature = "sources")]
#[tokio::test]
async fn serves_sqlite_only_with_its_change_log() {
    use kvwatch_sqlite::{ReadOnly, Watched, rusqlite::Connection};

    let rekeyed = |source: &Source| {
        let (mirror, driver) = source.mirror(source.keys()).unwrap();
        std::thread::spawn(|| driver.run());
        let by_owner = kvwatch_rows::Rekey::new().table("t", ["owner"]);
        by_owner.spawn(mirror).unwrap()
    };
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.db");
    let schema = "CREATE TABLE t(id INTEGER PRIMARY KEY, owner)";
    let connection = Connection::open(&path).unwrap();
    connection.execute_batch(schema).unwrap();

    let read_only = ReadOnly::open(&path).unwrap().table("t").unwrap();
    let ignored = Builder::new().start_revision(7);
    let (hub, driver) = read_only.engine(ignored).spawn().unwrap();
    assert_starts_over(Etcd::for_hub(hub)).await;
    assert_starts_over(for_source(&driver.source())).await;
    assert_starts_over(for_source(&rekeyed(&driver.source()))).await;
    drop(driver);

    let watched = Watched::open(&path).unwrap().table("t").unwrap();
    let (hub, driver) = watched.spawn().unwrap();
    assert_eq!(refusal(Etcd::for_hub(hub)).await, None);
    assert_eq!(refusal(for_source(&driver.source())).await, None);
    assert_eq!(refusal(for_source(&rekeyed(&driver.source()))).await, None);
}
