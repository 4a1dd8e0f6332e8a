//! A store whose `event` method reads values as records.

use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::{Builder, Change, EventRef, PrevValue};
use kvwatch_etcd::wire::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvwatch_etcd::wire::mvccpb::{Event, KeyValue};
use kvwatch_etcd::{Answer, Etcd, Operation, Query, Store, StoreError, record};

use crate::own_server::serve;

/// The revision of the change that each test publishes.
const REVISION: i64 = 10;

struct OfRecords {
    /// Whether the store encodes without building an event.
    encodes: bool,
}

impl Store for OfRecords {
    async fn read(&self, _: Query) -> Result<Answer, StoreError> {
        Err(StoreError::Unsupported)
    }

    async fn write(&self, _: Operation) -> Result<Answer, StoreError> {
        Err(StoreError::Unsupported)
    }

    fn event(&self, event: EventRef<'_>) -> Event {
        record::event(event)
    }

    fn encode_event(&self, event: EventRef<'_>, bytes: &mut Vec<u8>) {
        if self.encodes {
            record::encode_event(event, bytes);
        } else {
            prost::Message::encode(&self.event(event), bytes).unwrap();
        }
    }
}

/// The responses of several watches to one change. So many watches share their encoded events.
async fn responses(change: &Change) -> Vec<WatchResponse> {
    let mut responses = Vec::new();
    for encodes in [false, true] {
        let builder = Builder::new().start_revision(REVISION.cast_unsigned() - 1);
        let (mut publisher, hub) = builder.spawn().unwrap();
        let etcd = Etcd::builder(hub, Arc::new(OfRecords { encodes }));
        let (client, _serving) = serve(etcd, pending()).await;
        let mut streams = Vec::new();
        for _ in 0..5 {
            let request = WatchCreateRequest {
                key: "k".into(),
                prev_kv: true,
                ..WatchCreateRequest::default()
            };
            let mut stream = client.watch_with(request).await.unwrap();
            assert!(stream.next().await.unwrap().created);
            streams.push(stream);
        }
        publisher.publish(change.clone()).unwrap();
        for stream in &mut streams {
            responses.push(stream.next().await.unwrap());
        }
    }
    responses
}

fn record_at(mod_revision: i64) -> Bytes {
    record::encode(&KeyValue {
        value: "v".into(),
        mod_revision,
        ..KeyValue::default()
    })
}

#[tokio::test]
async fn plain_value_fails_every_watch() {
    // Text, bytes that give a negative revision, and a value that is shared as a block.
    let plain = [vec![b'x'; 50], vec![0xff; 50], vec![b'x'; 200_000]].map(Bytes::from);
    for value in plain.into_iter().chain([record_at(REVISION + 2)]) {
        for response in responses(&Change::put("k", value)).await {
            assert!(response.canceled && response.events.is_empty());
            assert!(response.cancel_reason.contains("record::plain_event"));
        }
    }
}

#[tokio::test]
async fn records_may_have_revisions_of_their_own() {
    for mod_revision in [0, 3, REVISION, REVISION + 1] {
        let prev = PrevValue::Value(record_at(900));
        let change = Change::put("k", record_at(mod_revision)).with_prev_value(prev);
        for mut response in responses(&change).await {
            let event = response.events.remove(0);
            assert_eq!(event.kv.unwrap().mod_revision, mod_revision);
            assert_eq!(event.prev_kv.unwrap().mod_revision, 900);
        }
    }
}
