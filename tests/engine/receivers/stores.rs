//! The sources whose receivers are checked.

use std::ops::Range;
use std::sync::Arc;

use kvwatch::{Builder, Hub, Revision};
use kvwatch_redb::redb::{Database, TableDefinition, backends::InMemoryBackend};
use kvwatch_redb::{Options, WatchedDatabase};
use kvwatch_sqlite::{Driver, Watched, rusqlite::Connection};
use kvwatch_tests::{HANG, put};

pub(super) const TABLE: TableDefinition<'_, &str, ()> = TableDefinition::new("t");

/// A source that shuts down when it is dropped.
pub(super) struct Store {
    pub(super) hub: Hub,
    write: Box<dyn FnMut(Vec<String>)>,
}

impl Store {
    fn new(hub: Hub, write: impl FnMut(Vec<String>) + 'static) -> Self {
        let write = Box::new(write);
        Self { hub, write }
    }

    /// Writes these keys in one transaction, and waits until it is dispatched.
    pub(super) fn commit(&mut self, keys: Range<u64>) -> Revision {
        let mut marker = self.hub.watch(kvwatch::Selector::all()).unwrap();
        (self.write)(keys.map(|key| format!("k{key:04}")).collect());
        let revision = marker.recv().unwrap().revision();
        self.hub.wait_for(revision, HANG).unwrap();
        revision
    }
}

pub(super) fn plain() -> Store {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    Store::new(hub, move |keys| {
        let changes = keys.iter().map(|key| put(key));
        publisher.publish_transaction(changes).unwrap();
    })
}

pub(super) fn redb(options: Options) -> (Store, Arc<WatchedDatabase>) {
    let file = Database::builder().create_with_backend(InMemoryBackend::new());
    let (database, hub) = WatchedDatabase::open(file.unwrap(), options).unwrap();
    let database = Arc::new(database);
    let writer = Arc::clone(&database);
    let store = Store::new(hub, move |keys| {
        let write = writer.begin_write().unwrap();
        let mut table = write.open_watched_table(TABLE).unwrap();
        for key in &keys {
            table.insert(key.as_str(), ()).unwrap();
        }
        drop(table);
        write.commit().unwrap();
    });
    (store, database)
}

pub(super) fn sqlite<R>(watch: impl FnOnce(&Driver) -> R) -> (Store, R) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.db");
    let writer = Connection::open(&path).unwrap();
    let schema = "PRAGMA journal_mode = WAL; CREATE TABLE t(k TEXT PRIMARY KEY)";
    writer.execute_batch(schema).unwrap();
    let watched = Watched::open(&path).unwrap().table("t").unwrap();
    let (hub, driver) = watched.spawn().unwrap();
    let receiver = watch(&driver);
    let owned = (driver, writer, directory);
    let store = Store::new(hub, move |keys| {
        let (_driver, writer, _directory) = &owned;
        let insert = format!("INSERT INTO t VALUES ('{}')", keys.join("'), ('"));
        writer.execute_batch(&insert).unwrap();
    });
    (store, receiver)
}

#[cfg(feature = "etcd")]
pub(super) fn etcd() -> (Store, kvwatch_etcd::source::SourceStateWatcher) {
    use kvwatch_etcd::source::SourceHandle;
    use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
    use kvwatch_etcd::wire::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
    use kvwatch_tests::etcd::{Local, patient_source};
    use tokio::runtime::Runtime;

    /// Closes the source while its runtime still runs.
    struct Running(SourceHandle, Local, Runtime);

    impl Drop for Running {
        fn drop(&mut self) {
            self.0.close();
            _ = self.0.hub().wait_for(Revision::MAX, HANG);
        }
    }

    let runtime = Runtime::new().unwrap();
    let local = runtime.block_on(Local::start(1000, |builder| builder));
    let source = patient_source([format!("http://{}", local.address())]).prefix("k");
    let (hub, source, driver) = runtime.block_on(source.connect()).unwrap();
    runtime.spawn(driver.run());
    let (mirror, driver) = source.mirror(kvwatch::Selector::all()).unwrap();
    runtime.spawn(driver.run());
    let receiver = mirror.watch_state(kvwatch::Selector::all()).unwrap();
    let client = runtime.block_on(local.client());
    let running = Running(source, local, runtime);
    let store = Store::new(hub, move |keys| {
        let put = |key: String| RequestOp {
            request: Some(Request::RequestPut(PutRequest {
                key: key.into(),
                ..PutRequest::default()
            })),
        };
        let transaction = TxnRequest {
            success: keys.into_iter().map(put).collect(),
            ..TxnRequest::default()
        };
        let Running(_, _local, runtime) = &running;
        runtime.block_on(client.kv().txn(transaction)).unwrap();
    });
    (store, receiver)
}
