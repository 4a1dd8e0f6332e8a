//! A store that has only what the trait requires.

use std::sync::Arc;

use kvwatch::EventRef;
use kvwatch_etcd::wire::etcdserverpb::{DeleteRangeRequest, StatusRequest, WatchCreateRequest};
use kvwatch_etcd::wire::mvccpb::{Event, KeyValue, event::EventType};
use kvwatch_etcd::{Answer, Leases, Operation, Query, Size, StoreError};
use kvwatch_server::Store;
use kvwatch_tests::etcd::Local;

struct Plain(Arc<Store>);

impl kvwatch_etcd::Store for Plain {
    async fn read(&self, query: Query) -> Result<Answer, StoreError> {
        self.0.read(query).await
    }

    async fn write(&self, operation: Operation) -> Result<Answer, StoreError> {
        self.0.write(operation).await
    }

    fn event(&self, event: EventRef<'_>) -> Event {
        self.0.event(event)
    }

    fn leases(&self) -> &Leases {
        self.0.leases()
    }

    fn size(&self) -> Size {
        Size {
            allocated: 300,
            used: 200,
        }
    }
}

#[tokio::test]
async fn a_store_without_the_optional_methods_is_served() {
    let local = Local::with_store(Plain).await;
    let client = local.client().await;
    let with_prev = WatchCreateRequest {
        key: "a".into(),
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(with_prev).await.unwrap();
    assert!(watch.next().await.unwrap().created);
    client.put("a", "1").await.unwrap();
    let delete = DeleteRangeRequest {
        key: "a".into(),
        ..DeleteRangeRequest::default()
    };
    client.kv().delete_range(delete).await.unwrap();
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(watch.next().await.unwrap().events);
    }
    let put = KeyValue {
        key: "a".into(),
        value: "1".into(),
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        lease: 0,
    };
    let deleted = KeyValue {
        key: "a".into(),
        mod_revision: 3,
        ..KeyValue::default()
    };
    let event = |kind: EventType, kv: &KeyValue, prev_kv: Option<&KeyValue>| Event {
        r#type: kind.into(),
        kv: Some(kv.clone()),
        prev_kv: prev_kv.cloned(),
    };
    let expected = [
        event(EventType::Put, &put, None),
        event(EventType::Delete, &deleted, Some(&put)),
    ];
    assert_eq!(events, expected);

    let status = client.maintenance().status(StatusRequest {}).await;
    let status = status.unwrap().into_inner();
    assert_eq!((status.db_size, status.db_size_in_use), (300, 200));
    assert_eq!((status.raft_index, status.raft_applied_index), (3, 3));
    assert_eq!((status.leader, status.raft_term), (1, 1));
    assert!(status.errors.is_empty() && !status.is_learner);
}
