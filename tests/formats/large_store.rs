//! Killed stores with many keys. These tests do what `server/check_samples.py` in each archive does.

use std::fs;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use futures::{StreamExt, stream};
use kvwatch_etcd::wire::etcdserverpb::auth_client::AuthClient;
use kvwatch_etcd::wire::etcdserverpb::kv_client::KvClient;
use kvwatch_etcd::wire::etcdserverpb::lease_client::LeaseClient;
use kvwatch_etcd::wire::etcdserverpb::watch_client::WatchClient;
use kvwatch_etcd::wire::etcdserverpb::watch_request::RequestUnion;
use kvwatch_etcd::wire::etcdserverpb::{
    AuthRoleListRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, RangeRequest,
    WatchCreateRequest, WatchRequest,
};
use kvwatch_etcd::wire::mvccpb::KeyValue;
use ring::digest::{Context, SHA256};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::serving::{ALL, served};
use crate::{FIFTH, FOURTH, Release};

const LEASE: i64 = 7001;

fn line(kv: &KeyValue) -> String {
    let key = BASE64_STANDARD.encode(&kv.key);
    let value = BASE64_STANDARD.encode(&kv.value);
    format!(
        "{key} {value} {} {} {} {}\n",
        kv.create_revision, kv.mod_revision, kv.version, kv.lease
    )
}

fn hex(digest: Context) -> String {
    digest
        .finish()
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

fn all_keys(revision: i64) -> RangeRequest {
    RangeRequest {
        key: ALL.into(),
        range_end: ALL.into(),
        revision,
        ..RangeRequest::default()
    }
}

/// Returns the store's newest revision, and its number of keys at `revision`.
async fn count(channel: &Channel, revision: i64) -> Result<(i64, i64), Status> {
    let request = RangeRequest {
        count_only: true,
        ..all_keys(revision)
    };
    let response = KvClient::new(channel.clone())
        .range(request)
        .await?
        .into_inner();
    Ok((response.header.unwrap().revision, response.count))
}

/// Returns the number of keys as the server counts them and as it lists them, and their digest.
async fn keys(channel: &Channel, revision: i64) -> Value {
    let (_, counted) = count(channel, revision).await.unwrap();
    let mut client = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let listed = client
        .range(all_keys(revision))
        .await
        .unwrap()
        .into_inner()
        .kvs;
    let mut digest = Context::new(&SHA256);
    for kv in &listed {
        digest.update(line(kv).as_bytes());
    }
    json!([counted, listed.len(), hex(digest)])
}

/// Returns the number of events since the compaction, and their digest with previous values.
async fn events(channel: &Channel, compacted: i64, last: i64) -> Value {
    let request_union = Some(RequestUnion::CreateRequest(WatchCreateRequest {
        key: ALL.into(),
        range_end: ALL.into(),
        start_revision: compacted + 1,
        prev_kv: true,
        ..WatchCreateRequest::default()
    }));
    let requests = stream::iter([WatchRequest { request_union }]).chain(stream::pending());
    let mut client = WatchClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(requests).await.unwrap().into_inner();
    let mut digest = Context::new(&SHA256);
    let mut count = 0;
    let mut reached = 0;
    while reached < last {
        let response = responses.message().await.unwrap().unwrap();
        assert!(!response.canceled, "{response:?}");
        count += response.events.len();
        for event in response.events {
            let kv = event.kv.as_ref().unwrap();
            let before = event.prev_kv.as_ref().map_or("\n".into(), line);
            let kind = event.r#type().as_str_name();
            digest.update(format!("{kind} {}{before}", line(kv)).as_bytes());
            reached = kv.mod_revision;
        }
    }
    json!([count, hex(digest)])
}

/// Reads the parts of the store that `expected` describes.
async fn observe(channel: &Channel, expected: &Value) -> Value {
    let compacted = expected["compacted"].as_i64().unwrap();
    let (revision, _) = count(channel, 0).await.unwrap();
    let refusal = count(channel, compacted - 1).await.unwrap_err();
    assert_eq!(refusal.code(), Code::OutOfRange);
    let request = LeaseTimeToLiveRequest {
        id: LEASE,
        keys: true,
    };
    let lease = LeaseClient::new(channel.clone())
        .lease_time_to_live(request)
        .await
        .unwrap()
        .into_inner();
    let mut seen = json!({
        "revision": revision,
        "compacted": compacted,
        "keys": keys(channel, 0).await,
        "keys at the compaction": keys(channel, compacted).await,
        "events since the compaction": events(channel, compacted, revision).await,
        "lease": [lease.id, lease.granted_ttl, lease.keys.len()],
    });
    if expected.get("roles").is_some() {
        let mut auth = AuthClient::new(channel.clone());
        let list = auth.role_list(AuthRoleListRequest {}).await.unwrap();
        seen["roles"] = json!(list.into_inner().roles);
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn opens_killed_store_of_format_3() {
    check(&FOURTH, "server/killed-format-3.tar.gz").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn opens_store_killed_in_compaction_and_defragmentation() {
    check(&FIFTH, "server/killed-in-upkeep.tar.gz").await;
}

async fn check(release: &Release, archive: &str) {
    let data = release.data();
    let expected = fs::read(data.path().join("server/expected.json")).unwrap();
    let expected: Value = serde_json::from_slice(&expected).unwrap();
    let store = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(data.path().join(archive));
    assert!(tar.current_dir(&store).status().unwrap().success());

    served(store.path(), None, async |channel| {
        assert_eq!(
            observe(&channel, &expected).await,
            expected,
            "after the kill"
        );
        assert!(!store.path().join("kvwatch.redb.copy").exists());
    })
    .await;
    served(store.path(), None, async |channel| {
        assert_eq!(
            observe(&channel, &expected).await,
            expected,
            "after a graceful stop"
        );
        let mut leases = LeaseClient::new(channel.clone());
        leases
            .lease_revoke(LeaseRevokeRequest { id: LEASE })
            .await
            .unwrap();
        let number = |path| expected.pointer(path).unwrap().as_i64().unwrap();
        let left = number("/keys/0") - number("/lease/2");
        assert_eq!(
            count(&channel, 0).await.unwrap(),
            (number("/revision") + 1, left)
        );
    })
    .await;
}
