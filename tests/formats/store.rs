//! The folders of two servers with the same content. One was stopped in order, the other was killed.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use kvwatch::{Selector, WatchOptions};
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
use kvwatch_etcd::wire::etcdserverpb::lease_server::Lease as _;
use kvwatch_etcd::wire::etcdserverpb::{LeaseTimeToLiveRequest, PutRequest, RangeRequest};
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_etcd::{Etcd, record};
use kvwatch_server::{Store, StoreOptions, scrub};
use tonic::Request;

use crate::FIRST;

/// The first revision that is not compacted.
const OLDEST: u64 = 4;
const LEASE: i64 = 7;

fn open(folder: &Path) -> (Arc<Store>, Etcd<Store>) {
    let store = Arc::new(Store::open(folder, &StoreOptions::default()).unwrap());
    let etcd = Etcd::builder(store.hub(), Arc::clone(&store)).build();
    (store, etcd)
}

async fn range(etcd: &Etcd<Store>, revision: u64) -> Result<Vec<KeyValue>, String> {
    let everything = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision: revision.cast_signed(),
        ..RangeRequest::default()
    };
    let answer = etcd.range(Request::new(everything)).await;
    let answer = answer.map_err(|refused| refused.message().to_owned())?;
    Ok(answer.into_inner().kvs)
}

fn describe(kv: &KeyValue) -> String {
    let (key, value) = (kv.key.escape_ascii(), kv.value.escape_ascii());
    let (created, version, lease) = (kv.create_revision, kv.version, kv.lease);
    format!("{key}={value} (created {created}, version {version}, lease {lease})")
}

/// Everything that clients can read: each state, each event, and the lease.
async fn contents(folder: &Path) -> String {
    let (store, etcd) = open(folder);
    let hub = store.hub();
    let mut text = String::new();
    for revision in 1..=hub.revision() {
        writeln!(text, "state {revision}").unwrap();
        match range(&etcd, revision).await {
            Ok(kvs) => kvs
                .iter()
                .for_each(|kv| writeln!(text, "  {}", describe(kv)).unwrap()),
            Err(refused) => writeln!(text, "  {refused}").unwrap(),
        }
    }
    let all = WatchOptions::new().start_revision(OLDEST).prev_value(true);
    let mut watcher = hub.watch_with(Selector::all(), all).unwrap();
    while watcher.progress() < hub.revision() {
        let event = record::event(watcher.recv().unwrap().as_ref());
        let kv = event.kv.unwrap();
        let prev = event.prev_kv.as_ref().map(describe);
        let (revision, now) = (kv.mod_revision, describe(&kv));
        writeln!(text, "event {revision}: {now}, before {prev:?}").unwrap();
    }
    let lease = LeaseTimeToLiveRequest {
        id: LEASE,
        keys: true,
    };
    let lease = etcd.lease_time_to_live(Request::new(lease)).await.unwrap();
    let lease = lease.into_inner();
    writeln!(text, "lease of {}: {:?}", lease.granted_ttl, lease.keys).unwrap();
    text
}

async fn check(name: &str, cluster_id: u64) {
    let data = FIRST.data();
    let folder = data.path().join(name);
    let expected = fs::read_to_string(FIRST.path("store.expected.txt")).unwrap();
    for _ in 0..3 {
        let contents = contents(&folder).await;
        assert!(contents == expected, "{name} has this:\n{contents}");
    }
    let (store, etcd) = open(&folder);
    assert_eq!(store.cluster_id(), cluster_id);
    let put = PutRequest {
        key: "new".into(),
        ..PutRequest::default()
    };
    etcd.put(Request::new(put)).await.unwrap();
    drop((store, etcd));

    let (store, etcd) = open(&folder);
    assert_eq!(store.hub().revision(), 13);
    assert_eq!(range(&etcd, 13).await.unwrap().len(), 5);
    drop((store, etcd));
    assert_eq!(scrub(&folder).unwrap().damaged, 0);
}

#[tokio::test]
async fn stopped_server() {
    check("store-stopped", 0x18f3_fb55_72b3_7a11).await;
}

#[tokio::test]
async fn killed_server() {
    check("store-killed", 0x18f3_fb55_75af_6b8d).await;
}
