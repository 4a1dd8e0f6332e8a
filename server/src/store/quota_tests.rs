//! A store at its quota.

use std::sync::Arc;

use kvwatch_etcd::wire::etcdserverpb::alarm_request::AlarmAction;
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
use kvwatch_etcd::wire::etcdserverpb::maintenance_server::Maintenance as _;
use kvwatch_etcd::wire::etcdserverpb::{AlarmRequest, AlarmType, DeleteRangeRequest, PutRequest};
use kvwatch_etcd::{Etcd, Identity, Limits, Store as _};
use tonic::Request;

use super::faults::compact;
use super::{Store, StoreOptions};

/// Puts at most `most` values that leave their pages half empty, and returns how many fit.
async fn fill(etcd: &Etcd<Store>, most: usize) -> usize {
    for nth in 0..most {
        let put = PutRequest {
            key: format!("key{nth}").into(),
            value: vec![b'v'; 132_000].into(),
            ..PutRequest::default()
        };
        if etcd.put(Request::new(put)).await.is_err() {
            return nth;
        }
    }
    most
}

#[tokio::test]
async fn compaction_makes_room_without_a_defragmentation() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(Store::open(folder.path(), &StoreOptions::default()).unwrap());
    let mut limits = Limits::default();
    limits.store_bytes = 30_000_000;
    let etcd = Etcd::builder(store.hub(), Arc::clone(&store));
    let etcd = etcd.limits(limits).build();
    fill(&etcd, usize::MAX).await;
    let delete = DeleteRangeRequest {
        key: "key".into(),
        range_end: "kez".into(),
        ..DeleteRangeRequest::default()
    };
    etcd.delete_range(Request::new(delete)).await.unwrap();
    compact(&store, store.hub().revision().cast_signed()).await;
    let disarm = AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: Identity::default().member_id,
        alarm: AlarmType::Nospace.into(),
    };
    etcd.alarm(Request::new(disarm)).await.unwrap();
    // More than the journal holds, so the pages reach the file.
    assert_eq!(fill(&etcd, 90).await, 90, "{:?}", store.size());
}
