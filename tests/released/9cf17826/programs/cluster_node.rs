//! A node of a cluster states its peers, and makes its reads wait for a barrier.

use std::error::Error;
use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::{Builder, Change, Mirror, Selector};
use kvwatch_etcd::wire::etcdserverpb::cluster_client::ClusterClient;
use kvwatch_etcd::wire::etcdserverpb::kv_client::KvClient;
use kvwatch_etcd::wire::etcdserverpb::maintenance_client::MaintenanceClient;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{
    Member, MemberListRequest, MemberRemoveRequest, RangeRequest, RequestOp, StatusRequest, TxnRequest,
};
use kvwatch_etcd::{Etcd, Identity};
use tokio::net::TcpListener;
use tonic::transport::{Channel, Endpoint};

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// What the barrier does at its next call.
#[derive(Clone, Copy)]
enum Leader {
    HasCommitted(u64),
    Refuses,
    IsSilent,
}

fn member(id: u64) -> Member {
    Member {
        id,
        name: format!("node-{id}"),
        client_ur_ls: vec![format!("http://node-{id}.example:2379")],
        is_learner: id == 4,
        ..Member::default()
    }
}

async fn members(channel: &Channel) -> String {
    match ClusterClient::new(channel.clone()).member_list(MemberListRequest::default()).await {
        Ok(list) => {
            let describe = |it: Member| format!("{} {} {}", it.name, it.client_ur_ls.join(" "), it.is_learner);
            Vec::from_iter(list.into_inner().members.into_iter().map(describe)).join(", ")
        }
        Err(status) => format!("{:?}", status.code()),
    }
}

async fn status(channel: &Channel) -> Result<String> {
    let status = MaintenanceClient::new(channel.clone()).status(StatusRequest {}).await?.into_inner();
    let header = status.header.ok_or("no header")?;
    let terms = (status.raft_term, header.raft_term);
    Ok(format!("member {}, leader {}, terms {terms:?}, {:?}", header.member_id, status.leader, status.errors))
}

fn get(serializable: bool) -> RangeRequest {
    RangeRequest { key: "port".into(), serializable, ..RangeRequest::default() }
}

async fn read(channel: &Channel, serializable: bool) -> String {
    match KvClient::new(channel.clone()).range(get(serializable)).await {
        Ok(response) => String::from_utf8_lossy(&response.into_inner().kvs[0].value).into_owned(),
        Err(status) => format!("{:?}", status.code()),
    }
}

async fn node() -> Result {
    let (mut publisher, hub) = Builder::new().start_revision(5).spawn()?;
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), |_: SnapshotRequest| {
        let mut snapshot = Snapshot::at(5);
        snapshot.extend([("port", "80")]);
        Ok::<_, std::io::Error>(snapshot)
    })?;
    tokio::spawn(async move { driver.run_async().await });
    mirror.wait_for_async(5).await?;

    let leader = Arc::new(Mutex::new(Leader::HasCommitted(5)));
    let calls = Arc::new(AtomicU64::new(0));
    let barrier = {
        let (leader, calls) = (Arc::clone(&leader), Arc::clone(&calls));
        move || {
            let (leader, hub) = (*leader.lock().unwrap(), hub.clone());
            calls.fetch_add(1, SeqCst);
            async move {
                match leader {
                    Leader::HasCommitted(index) => hub.wait_for_async(index).await?,
                    Leader::Refuses => return Err("no majority".into()),
                    Leader::IsSilent => pending().await,
                };
                Ok(())
            }
        }
    };
    let mut identity = Identity::default();
    identity.member_id = 1;
    let builder = Etcd::for_mirror(mirror).identity(identity);
    let etcd = builder.read_barrier(Duration::from_secs(3), barrier).build();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr()?))?;
    tokio::spawn(etcd.clone().serve_on(listener, async |stream| Ok(stream), pending(), Duration::ZERO));
    let channel = endpoint.connect().await?;

    etcd.set_cluster([4, 2, 1].map(member), Some(2), 7);
    println!("members: {}", members(&channel).await);
    println!("status: {}", status(&channel).await?);
    for id in [2, 9] {
        let refused = ClusterClient::new(channel.clone()).member_remove(MemberRemoveRequest { id }).await;
        println!("removing {id}: {:?}", refused.map(drop).map_err(|status| status.code()));
    }
    etcd.set_cluster(vec![member(1), member(2)], None, 8);
    println!("during an election: {}; reads {}", status(&channel).await?, read(&channel, false).await);
    etcd.set_cluster([], Some(2), 9);
    println!("without members: {}", members(&channel).await);
    etcd.set_cluster([1, 2].map(member), Some(2), 9);

    *leader.lock().unwrap() = Leader::HasCommitted(8);
    let before = calls.load(SeqCst);
    println!("serializable: {}, barriers: {}", read(&channel, true).await, calls.load(SeqCst) - before);
    let waiting = tokio::spawn({
        let channel = channel.clone();
        async move { read(&channel, false).await }
    });
    while calls.load(SeqCst) == before {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    publisher.publish_transactions([(8, [Change::put("port", "81")])])?;
    println!("after its barrier: {}", waiting.await?);

    *leader.lock().unwrap() = Leader::Refuses;
    println!("a failed barrier: {}", read(&channel, false).await);
    let success = vec![RequestOp { request: Some(Request::RequestRange(get(false))) }];
    let txn = KvClient::new(channel.clone()).txn(TxnRequest { success, ..TxnRequest::default() }).await;
    println!("in a transaction: {:?}", txn.map(drop).map_err(|status| status.code()));
    *leader.lock().unwrap() = Leader::IsSilent;
    println!("a stuck barrier: {}", read(&channel, false).await);
    *leader.lock().unwrap() = Leader::HasCommitted(8);
    println!("the next read: {}", read(&channel, false).await);

    etcd.set_has_leader(false);
    println!("cut off: {}", status(&channel).await?);
    println!("its reads: {}, {}", read(&channel, false).await, read(&channel, true).await);
    Ok(())
}

pub fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(node()).unwrap();
}
