//! A client that receives an event can read the store at the event's revision at once.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;

use kvwatch::{Selector, WatchOptions, Watcher};
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::response_op::Response;
use kvwatch_etcd::wire::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use kvwatch_etcd::wire::mvccpb::{Event, KeyValue};
use kvwatch_etcd::{Etcd, record};
use kvwatch_server::{Store, StoreOptions};
use kvwatch_tests::eventually;
use tokio::runtime::Handle;

/// What the store has at the revision of an event.
struct Found {
    by_range: Vec<KeyValue>,
    by_txn: Vec<KeyValue>,
    /// The first event of a watch that starts there.
    by_watch: Event,
}

/// Reads the store while the publisher wakes a watcher: no client receives the event sooner.
struct ReadOnWake {
    store: Arc<Store>,
    etcd: Etcd<Store>,
    runtime: Handle,
    /// Whether the test polls the watcher. A wake is then a yield, and announces no event.
    is_polling: AtomicBool,
    /// The revision of the next event.
    revision: AtomicI64,
    found: Mutex<Option<thread::Result<Found>>>,
}

impl Wake for ReadOnWake {
    fn wake(self: Arc<Self>) {
        if self.is_polling.load(Ordering::SeqCst) {
            return;
        }
        let reader = Arc::clone(&self);
        let reading = thread::spawn(move || reader.runtime.block_on(reader.read()));
        *self.found.lock().unwrap() = Some(reading.join());
    }
}

impl ReadOnWake {
    async fn read(&self) -> Found {
        let revision = self.revision.load(Ordering::SeqCst);
        let range = RangeRequest {
            key: "key".into(),
            revision,
            ..RangeRequest::default()
        };
        let txn = TxnRequest {
            success: vec![RequestOp {
                request: Some(Request::RequestRange(range.clone())),
            }],
            ..TxnRequest::default()
        };
        let by_range = Kv::range(&self.etcd, tonic::Request::new(range)).await;
        let by_txn = Kv::txn(&self.etcd, tonic::Request::new(txn)).await;
        let response = by_txn.unwrap().into_inner().responses.remove(0).response;
        let Some(Response::ResponseRange(by_txn)) = response else {
            panic!("a range is answered with {response:?}");
        };
        let mut watcher = watch(&self.store, revision);
        Found {
            by_range: by_range.unwrap().into_inner().kvs,
            by_txn: by_txn.kvs,
            by_watch: record::event(watcher.try_recv().unwrap().as_ref()),
        }
    }
}

fn watch(store: &Store, start: i64) -> Watcher {
    let options = WatchOptions::new().prev_value(true);
    let options = options.start_revision(start.cast_unsigned());
    store.hub().watch_with(Selector::all(), options).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_at_an_events_revision_have_the_event() {
    let folder = tempfile::tempdir().unwrap();
    // Without a history in memory, a watch from the past reads the file.
    let mut options = StoreOptions::default();
    options.history = 0;
    let store = Arc::new(Store::open(folder.path(), &options).unwrap());
    let reader = Arc::new(ReadOnWake {
        store: Arc::clone(&store),
        etcd: Etcd::builder(store.hub(), Arc::clone(&store)).build(),
        runtime: Handle::current(),
        is_polling: AtomicBool::new(false),
        revision: AtomicI64::new(0),
        found: Mutex::default(),
    });
    let waker = Waker::from(Arc::clone(&reader));
    let mut watcher = watch(&store, 2);
    for revision in 2..50 {
        reader.revision.store(revision, Ordering::SeqCst);
        reader.is_polling.store(true, Ordering::SeqCst);
        // The first poll may only yield.
        for _ in 0..2 {
            let polled = watcher.poll_recv(&mut Context::from_waker(&waker));
            assert!(polled.is_pending());
        }
        reader.is_polling.store(false, Ordering::SeqCst);
        let put = PutRequest {
            key: "key".into(),
            value: format!("{revision}").into(),
            ..PutRequest::default()
        };
        let answer = Kv::put(&reader.etcd, tonic::Request::new(put)).await;
        assert_eq!(
            answer.unwrap().into_inner().header.unwrap().revision,
            revision
        );
        eventually("the watcher is woken", || {
            reader.found.lock().unwrap().is_some()
        });
        let found = reader.found.lock().unwrap().take().unwrap();
        let found = found.expect("the store has the revision");
        let Poll::Ready(event) = watcher.poll_recv(&mut Context::from_waker(Waker::noop())) else {
            panic!("the watcher was woken without an event");
        };
        let event = record::event(event.unwrap().as_ref());
        assert_eq!(event.prev_kv.is_some(), revision > 2);
        assert_eq!(found.by_range, event.kv.as_slice());
        assert_eq!(found.by_txn, event.kv.as_slice());
        assert_eq!(found.by_watch, event);
    }
}
