//! The honest load of a large cluster: lists, streams of ranges, and thousands of watches.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures::StreamExt as _;
use futures::executor::block_on;
use futures::future::join_all;
use kvwatch_etcd::wire::etcdserverpb::kv_client::KvClient;
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
use kvwatch_etcd::wire::etcdserverpb::range_request::SortOrder;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request as Operation;
use kvwatch_etcd::wire::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, WatchCreateRequest,
};
use kvwatch_etcd::{Etcd, Limits, RequestError};
use kvwatch_tests::etcd::{Client, Etcdctl, Local, ServerProcess, put_in_txn};
use kvwatch_tests::{HANG, eventually};
use prost::Message as _;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::permissions::add_users;

const PROGRAM: &str = env!("CARGO_BIN_EXE_server");

fn key(number: usize) -> String {
    format!("k{number:04}")
}

fn all() -> RangeRequest {
    RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..RangeRequest::default()
    }
}

fn kv(client: &Client) -> KvClient<Channel> {
    client.kv().max_decoding_message_size(usize::MAX)
}

/// Puts keys in transactions of about a megabyte.
async fn fill(client: &Client, keys: usize, bytes: usize) {
    let numbers = Vec::from_iter(0..keys);
    for chunk in numbers.chunks((1_000_000 / bytes).min(100)) {
        let puts = chunk
            .iter()
            .map(|number| put_in_txn(key(*number), vec![7; bytes]));
        let request = TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        };
        client.kv().txn(request).await.unwrap();
    }
}

/// Returns the merged messages of a stream. The client takes none above 4 MiB.
async fn stream(client: &Client, request: RangeRequest) -> Result<RangeResponse, Status> {
    let mut messages = client.kv().range_stream(request).await?.into_inner();
    let mut merged = RangeResponse::default();
    while let Some(message) = messages.message().await? {
        assert_eq!((merged.header, merged.count, merged.more), (None, 0, false));
        merged
            .merge(&message.range_response.unwrap().encode_to_vec()[..])
            .unwrap();
    }
    Ok(merged)
}

#[tokio::test]
async fn default_server_lists_more_than_its_budget() {
    let server = ServerProcess::start(PROGRAM, &[]);
    let client = Client::connect(server.address()).await;
    fill(&client, 2800, 100_000).await;
    let list = kv(&client).range(all()).await.unwrap().into_inner();
    assert_eq!(list.kvs.len(), 2800);
}

#[tokio::test]
async fn reads_wait_for_each_other() {
    let mut limits = Limits::default();
    limits.answer_bytes_in_total = 5_000_000;
    let local = Local::start(1000, |builder| builder.limits(limits)).await;
    fill(&local.client().await, 40, 100_000).await;
    let reads = (0..12).map(async |nth| {
        let mut kv = kv(&local.client().await);
        if nth % 2 == 0 {
            return kv.range(all()).await.unwrap().get_ref().encoded_len();
        }
        let request = Some(Operation::RequestRange(all()));
        let txn = TxnRequest {
            success: vec![RequestOp { request }],
            ..TxnRequest::default()
        };
        kv.txn(txn).await.unwrap().get_ref().encoded_len()
    });
    assert!(join_all(reads).await.iter().all(|bytes| *bytes > 4_000_000));
}

#[tokio::test]
async fn a_read_that_nobody_polls_blocks_no_other() {
    let mut limits = Limits::default();
    limits.answer_bytes_in_total = 5_000_000;
    let local = Local::start(1000, |builder| builder).await;
    fill(&local.client().await, 40, 100_000).await;
    let etcd = Etcd::builder(local.store.hub(), Arc::clone(&local.store))
        .limits(limits)
        .build();
    let first = etcd.range(Request::new(all())).await.unwrap();
    let mut forgotten = etcd.range(Request::new(all()));
    let _pending = timeout(Duration::from_millis(500), &mut forgotten).await;
    drop(first);
    // It is served or refused, whichever read comes first.
    assert!(timeout(HANG, etcd.range(Request::new(all()))).await.is_ok());
}

#[tokio::test]
async fn a_read_outside_tokio_does_not_wait() {
    let mut limits = Limits::default();
    limits.answer_bytes_in_total = 50_000;
    let local = Local::start(1000, |builder| builder).await;
    fill(&local.client().await, 1, 100_000).await;
    let etcd = Etcd::builder(local.store.hub(), Arc::clone(&local.store))
        .limits(limits)
        .build();
    let request = Request::new(RangeRequest {
        key: key(0).into(),
        ..RangeRequest::default()
    });
    let read = thread::spawn(move || block_on(etcd.range(request)));
    let refusal = read.join().unwrap().unwrap_err();
    assert_eq!(refusal.message(), RequestError::TooManyRequests.message());
}

#[tokio::test]
async fn a_stream_adds_up_to_its_range() {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    fill(&client, 60, 100_000).await;
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..100 {
        let ends = [
            key(rng.usize(..70)),
            "\0".to_owned(),
            "l".to_owned(),
            String::new(),
        ];
        let request = RangeRequest {
            key: key(rng.usize(..20)).into(),
            range_end: rng.choice(ends).unwrap().into(),
            // A page has 10 keys.
            limit: rng.choice([-1, 0, 0, 1, 9, 10, 11, 20, 59, 60]).unwrap(),
            revision: rng.i64(-1..8),
            keys_only: rng.u8(..8) == 0,
            count_only: rng.u8(..8) == 0,
            ..RangeRequest::default()
        };
        let expected = kv(&client)
            .range(request.clone())
            .await
            .unwrap()
            .into_inner();
        assert!(
            stream(&client, request.clone()).await.unwrap() == expected,
            "{request:?}"
        );
    }
    let mut sorted = all();
    sorted.set_sort_order(SortOrder::Descend);
    assert_eq!(
        stream(&client, sorted).await.unwrap_err().code(),
        Code::Unimplemented
    );
}

#[tokio::test]
async fn a_stream_needs_only_a_page_of_budget() {
    let mut limits = Limits::default();
    limits.answer_bytes_in_total = 300_000;
    let local = Local::start(1000, |builder| builder.limits(limits)).await;
    let client = local.client().await;
    fill(&client, 60, 50_000).await;
    client.put(&key(1), &"v".repeat(280_000)).await.unwrap();
    let streams = join_all((0..5).map(|_| stream(&client, all()))).await;
    assert!(
        streams
            .into_iter()
            .all(|merged| merged.unwrap().kvs.len() == 60)
    );
}

#[tokio::test]
async fn a_stream_keeps_its_revision_but_no_view() {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    fill(&client, 30, 100_000).await;
    let before = client.revision().await.unwrap();
    let etcd = Etcd::builder(local.store.hub(), Arc::clone(&local.store)).build();
    let open = async || {
        etcd.range_stream(Request::new(all()))
            .await
            .unwrap()
            .into_inner()
    };
    let early = open().await;
    let late = open().await;
    let delete = DeleteRangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..DeleteRangeRequest::default()
    };
    client.kv().delete_range(delete).await.unwrap();
    let pages: Vec<_> = early
        .map(|message| message.unwrap().range_response.unwrap())
        .collect()
        .await;
    let last = pages.last().unwrap();
    assert_eq!(
        (pages.len(), last.count, last.header.unwrap().revision),
        (3, 30, before)
    );

    // A view would still have the keys.
    let compaction = CompactionRequest {
        revision: before + 1,
        physical: true,
    };
    client.kv().compact(compaction).await.unwrap();
    let errors: Vec<_> = late
        .map(|message| message.err().map(|status| status.message().to_owned()))
        .collect()
        .await;
    assert_eq!(
        errors,
        [None, Some(RequestError::Compacted.message().to_owned())]
    );
}

#[tokio::test]
async fn a_stream_needs_permission_and_passes_a_proxy() {
    let server = ServerProcess::start(PROGRAM, &[]);
    let client = Client::connect(server.address()).await;
    fill(&client, 30, 100_000).await;
    let proxy = ServerProcess::start_proxy(PROGRAM, &[format!("http://{}", server.address())], &[]);
    let merged = stream(&Client::connect(proxy.address()).await, all()).await;
    assert_eq!(merged.unwrap().kvs.len(), 30);
    add_users(&Etcdctl::new(server.address()));
    let refused = stream(&client, all()).await.unwrap_err();
    assert_eq!(refused.message(), RequestError::UserEmpty.message());
}

#[tokio::test]
async fn pages_count_the_keys_of_their_revision() {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    let mut rng = fastrand::Rng::with_seed(1);
    fill(&client, 2500, 1).await;
    let first = client.revision().await.unwrap();
    for _ in 0..200 {
        let start = rng.usize(..3000);
        if rng.bool() {
            client.put(&key(start), "new").await.unwrap();
        } else {
            let delete = DeleteRangeRequest {
                key: key(start).into(),
                range_end: key(start + rng.usize(1..5)).into(),
                ..DeleteRangeRequest::default()
            };
            client.kv().delete_range(delete).await.unwrap();
        }
    }
    let last = client.revision().await.unwrap();
    let revision = first + 50;
    client
        .kv()
        .compact(CompactionRequest {
            revision,
            physical: true,
        })
        .await
        .unwrap();
    for revision in revision..=last {
        let whole = RangeRequest {
            key: key(rng.usize(..2500)).into(),
            revision,
            ..all()
        };
        let page = RangeRequest {
            limit: 1,
            ..whole.clone()
        };
        let keys = client
            .kv()
            .range(whole)
            .await
            .unwrap()
            .into_inner()
            .kvs
            .len();
        assert_eq!(
            client.kv().range(page).await.unwrap().get_ref().count,
            keys as i64,
            "{revision}"
        );
    }
}

#[tokio::test]
async fn default_server_admits_thousands_of_watches_per_stream() {
    let server = ServerProcess::start(PROGRAM, &[]);
    let client = Client::connect(server.address()).await;
    let mut watches = client.watch().await.unwrap();
    for number in 0..5000 {
        watches.create(WatchCreateRequest {
            key: key(number).into(),
            ..WatchCreateRequest::default()
        });
    }
    for _ in 0..5000 {
        assert_eq!(watches.next().await.unwrap().cancel_reason, "");
    }
    client.put(&key(4999), &"v".repeat(100_000)).await.unwrap();
    assert_eq!(watches.next().await.unwrap().watch_id, 4999);
}

#[tokio::test]
async fn leaked_watches_lock_no_other_client_out() {
    let server = ServerProcess::start(PROGRAM, &[]);
    let create = || WatchCreateRequest {
        key: "k".into(),
        ..WatchCreateRequest::default()
    };
    let careless = Client::connect(server.address()).await;
    let mut leaked = careless.watch().await.unwrap();
    for _ in 0..100 {
        (0..1000).for_each(|_| leaked.create(create()));
        for _ in 0..1000 {
            assert_eq!(leaked.next().await.unwrap().cancel_reason, "");
        }
    }
    for (client, is_refused) in [
        (careless, true),
        (Client::connect(server.address()).await, false),
    ] {
        let mut stream = client.watch_with(create()).await.unwrap();
        assert_eq!(stream.next().await.unwrap().canceled, is_refused);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_leave_no_memory_and_refuse_no_write() {
    let server = ServerProcess::start(PROGRAM, &[]);
    let client = Client::connect(server.address()).await;
    fill(&client, 200, 100_000).await;
    let put = PutRequest {
        key: "other".into(),
        value: vec![7; 500_000].into(),
        prev_kv: true,
        ..PutRequest::default()
    };
    let before = server.memory("VmRSS");
    let lists = (0..40).map(async |_| {
        let list = kv(&Client::connect(server.address()).await)
            .range(all())
            .await;
        // A busy client can look stalled.
        assert!(
            list.err()
                .is_none_or(|status| status.code() == Code::ResourceExhausted)
        );
    });
    let writes = async {
        for _ in 0..30 {
            client.kv().put(put.clone()).await.unwrap();
        }
    };
    tokio::join!(join_all(lists), writes);
    eventually("the memory is returned", || {
        server.memory("VmRSS") < before + (100 << 20)
    });
}

#[tokio::test]
async fn each_kind_of_write_gets_the_reserve() {
    let mut limits = Limits::default();
    // No value fits without the reserve.
    limits.answer_bytes_in_total = 50_000;
    limits.answer_bytes_for_writes = 5_000_000;
    let local = Local::start(1000, |builder| builder.limits(limits)).await;
    let client = local.client().await;
    fill(&client, 2, 500_000).await;
    client.kv().range(all()).await.unwrap_err();
    let request = Some(Operation::RequestRange(all()));
    let txn = TxnRequest {
        success: vec![put_in_txn("other", ""), RequestOp { request }],
        ..TxnRequest::default()
    };
    client.kv().txn(txn).await.unwrap();
    let put = PutRequest {
        key: key(0).into(),
        prev_kv: true,
        ..PutRequest::default()
    };
    client.kv().put(put).await.unwrap();
    let delete = DeleteRangeRequest {
        key: key(1).into(),
        prev_kv: true,
        ..DeleteRangeRequest::default()
    };
    client.kv().delete_range(delete).await.unwrap();
}
