//! The sizes that a server reports, and snapshots that are read slowly.

use std::time::Duration;

use kvwatch_etcd::wire::etcdserverpb::alarm_request::AlarmAction;
use kvwatch_etcd::wire::etcdserverpb::{
    AlarmRequest, CompactionRequest, DefragmentRequest, DeleteRangeRequest, SnapshotRequest,
    SnapshotResponse, StatusRequest,
};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, ServerProcess};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, Streaming};

use super::SERVER;

const MB: i64 = 1_000_000;

/// `dbSize` and `dbSizeInUse`.
async fn sizes(client: &Client) -> (i64, i64) {
    let status = client.maintenance().status(StatusRequest {}).await;
    let status = status.unwrap().into_inner();
    (status.db_size, status.db_size_in_use)
}

async fn defragment(client: &Client) {
    let mut maintenance = client.maintenance();
    maintenance.defragment(DefragmentRequest {}).await.unwrap();
}

#[tokio::test]
async fn sizes_show_what_a_defragmentation_frees() {
    let mut server = ServerProcess::start(SERVER, &[]);
    let client = Client::connect(server.address()).await;
    let value = "v".repeat(MB as usize);
    for _ in 0..20 {
        client.put("key", &value).await.unwrap();
    }
    let (size, used) = sizes(&client).await;
    assert!(
        20 * MB <= used && used <= size && size < 25 * MB,
        "{used} of {size}"
    );
    server.terminate();
    server.restart();
    let client = Client::connect(server.address()).await;
    let compaction = CompactionRequest {
        revision: 21,
        physical: true,
    };
    client.kv().compact(compaction).await.unwrap();
    let (size, used) = sizes(&client).await;
    assert!(used < 2 * MB && size > 10 * MB, "{used} of {size}");

    // Each fills half of its pages, which no defragmentation can change.
    for key in 0..500 {
        client
            .put(&format!("key{key}"), &value[..4200])
            .await
            .unwrap();
    }
    defragment(&client).await;
    let (size, used) = sizes(&client).await;
    assert!(size < 8 * MB && used > size * 8 / 10, "{used} of {size}");
}

/// Puts values until the quota of 30 MB refuses one.
async fn fill_quota(value_bytes: usize) -> (ServerProcess, Client) {
    let server = ServerProcess::start(SERVER, &["--quota-backend-bytes=30000000"]);
    let client = Client::connect(server.address()).await;
    let value = "v".repeat(value_bytes);
    let mut key = 0;
    while client.put(&format!("key{key}"), &value).await.is_ok() {
        key += 1;
    }
    (server, client)
}

#[tokio::test]
async fn sizes_stay_near_the_quota() {
    let (_server, client) = fill_quota(250_000).await;
    let (size, used) = sizes(&client).await;
    assert!(29 * MB <= used && size < 36 * MB, "{used} of {size}");
}

#[tokio::test]
async fn quota_bounds_a_file_of_half_empty_pages() {
    let (_server, client) = fill_quota(132_000).await;
    let (size, _) = sizes(&client).await;
    assert!(30 * MB < size && size < 40 * MB, "{size}");
    // Without a defragmentation, writes reuse the space that a compaction frees.
    let delete = DeleteRangeRequest {
        key: "key".into(),
        range_end: "kez".into(),
        ..DeleteRangeRequest::default()
    };
    client.kv().delete_range(delete).await.unwrap();
    let compaction = CompactionRequest {
        revision: client.revision().await.unwrap(),
        physical: true,
    };
    client.kv().compact(compaction).await.unwrap();
    let mut maintenance = client.maintenance();
    let alarms = maintenance.alarm(AlarmRequest::default()).await.unwrap();
    let alarm = &alarms.get_ref().alarms[0];
    let disarm = AlarmRequest {
        action: AlarmAction::Deactivate.into(),
        member_id: alarm.member_id,
        alarm: alarm.alarm,
    };
    maintenance.alarm(disarm).await.unwrap();
    for _ in 0..20 {
        client.put("key", &"v".repeat(132_000)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_snapshots_give_way_to_others() {
    third_snapshot_gets_through(HANG).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slowly_read_snapshots_give_way_to_others() {
    third_snapshot_gets_through(Duration::from_millis(400)).await;
}

/// Two clients pause before each part until the snapshot of a third one starts.
async fn third_snapshot_gets_through(pause: Duration) {
    let server = ServerProcess::start(SERVER, &[]);
    let connect = async || Client::connect(server.address()).await;
    let client = connect().await;
    // More than the buffers on the way take.
    for _ in 0..16 {
        client.put("key", &"v".repeat(MB as usize)).await.unwrap();
    }
    let begin = async || {
        let mut maintenance = connect().await.maintenance();
        maintenance
            .snapshot(SnapshotRequest {})
            .await
            .unwrap()
            .into_inner()
    };
    let (hurry, hurries) = watch::channel(false);
    let read = async |mut snapshot: Streaming<SnapshotResponse>| {
        let (mut hurries, mut remaining) = (hurries.clone(), None);
        loop {
            drop(timeout(pause, hurries.wait_for(|hurries| *hurries)).await);
            match snapshot.message().await {
                Ok(Some(part)) => remaining = Some(part.remaining_bytes),
                Ok(None) => return Ok(remaining),
                Err(refused) => return Err(refused.code()),
            }
        }
    };
    let third = async {
        let third = timeout(HANG, begin()).await;
        hurry.send_replace(true);
        read(third.expect("the third snapshot starts")).await
    };
    let (first, second) = (begin().await, begin().await);
    let ends = tokio::join!(third, read(first), read(second));
    // A snapshot that was cancelled never looks complete.
    let (whole, cancelled) = (Ok(Some(0)), Err(Code::ResourceExhausted));
    assert!(
        [(whole, whole, cancelled), (whole, cancelled, whole)].contains(&ends),
        "{ends:?}"
    );
}
