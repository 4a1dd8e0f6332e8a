//! The sizes that a server reports, and snapshots that nobody reads.

use kvwatch_etcd::wire::etcdserverpb::{
    CompactionRequest, DefragmentRequest, SnapshotRequest, StatusRequest,
};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, ServerProcess};
use tonic::{Code, Status};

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

#[tokio::test]
async fn sizes_stay_near_the_quota() {
    let server = ServerProcess::start(SERVER, &["--quota-backend-bytes=30000000"]);
    let client = Client::connect(server.address()).await;
    let value = "v".repeat(250_000);
    let mut key = 0;
    while client.put(&format!("key{key}"), &value).await.is_ok() {
        key += 1;
    }
    let (size, used) = sizes(&client).await;
    assert!(29 * MB <= used && size < 36 * MB, "{used} of {size}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_snapshots_give_way_to_others() {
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
    let mut snapshots = vec![begin().await, begin().await];
    let third = tokio::time::timeout(HANG, begin()).await;
    snapshots.insert(0, third.expect("the third snapshot starts"));
    let mut ends = Vec::new();
    for mut snapshot in snapshots {
        let end = async {
            let mut remaining = None;
            while let Some(part) = snapshot.message().await? {
                remaining = Some(part.remaining_bytes);
            }
            Ok::<_, Status>(remaining)
        };
        ends.push(end.await.map_err(|refused| refused.code()));
    }
    // A snapshot that was cancelled never looks complete.
    let (whole, cancelled) = (Ok(Some(0)), Err(Code::ResourceExhausted));
    assert!(ends[0] == whole && ends.contains(&cancelled), "{ends:?}");
    assert!(ends.iter().all(|end| [whole, cancelled].contains(end)));
}
