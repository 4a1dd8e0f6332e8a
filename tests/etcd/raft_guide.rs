//! The node of `docs/library/raft.md`, as its gRPC clients see it.

use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use kvwatch::mirror::Snapshot;
use kvwatch::{Backoff, Builder, Change, Hub, Mirror, Publisher, Revision, Selector};
use kvwatch_etcd::wire::etcdserverpb::{Member, RangeRequest, WatchCreateRequest};
use kvwatch_etcd::{Etcd, HubStore, Identity};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, until_answered};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tonic::{Code, Status};

type Error = Box<dyn std::error::Error + Send + Sync>;

include!("../support/snippets/apply_task.rs");
include!("../support/snippets/start_node.rs");
include!("../support/snippets/node_services.rs");

#[derive(Clone)]
struct Database(Arc<Mutex<Snapshot>>);

impl Database {
    async fn commit(&mut self, entries: &[(Revision, Vec<Change>)]) -> Result<(), Error> {
        let mut state = self.0.lock().unwrap();
        for (index, changes) in entries {
            state.apply(*index, changes);
        }
        Ok(())
    }

    async fn install(&mut self, index: Revision) -> Result<(), Error> {
        let mut snapshot = Snapshot::at(index);
        snapshot.insert_copy("a", "installed");
        *self.0.lock().unwrap() = snapshot;
        Ok(())
    }

    fn read(&self) -> Result<Snapshot, Error> {
        Ok(self.0.lock().unwrap().clone())
    }
}

async fn get(client: &Client) -> Result<bytes::Bytes, Status> {
    let request = RangeRequest {
        key: "a".into(),
        ..RangeRequest::default()
    };
    let response = client.kv().range(request).await?.into_inner();
    let header = response.header.unwrap();
    assert_eq!((header.cluster_id, header.member_id), (7, 2));
    Ok(response.kvs[0].value.clone())
}

#[test]
fn guide_shows_these_services() {
    let services = include_str!("../support/snippets/node_services.rs");
    assert!(include_str!("../../docs/library/raft.md").contains(services));
}

#[tokio::test]
async fn follower_serves_only_current_reads() {
    let database = Database(Arc::new(Mutex::new(Snapshot::at(5))));
    let (publisher, hub) = Builder::new().epoch(7).start_revision(5).spawn().unwrap();
    let (raft, committed) = mpsc::channel(16);
    tokio::spawn(apply(publisher, database.clone(), committed));
    let leader_index = Arc::new(AtomicU64::new(5));
    let index = Arc::clone(&leader_index);
    let read_index = move || std::future::ready(Ok(index.load(SeqCst)));
    let (_hub, mirror) = hand_out(hub, database, read_index()).await.unwrap();
    let etcd = services(2, mirror, read_index);
    let members = [1, 2, 3].map(|id| Member {
        id,
        name: format!("node-{id}"),
        ..Member::default()
    });
    etcd.set_cluster(members, Some(1), 4);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let without_tls = async |stream| Ok(stream);
    let server = etcd.clone();
    tokio::spawn(server.serve_on(listener, without_tls, pending(), HANG));
    let client = Client::connect(&address).await;
    let request = WatchCreateRequest {
        key: "a".into(),
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(request).await.unwrap();
    assert!(watch.next().await.unwrap().created);

    let entries = vec![(6, vec![]), (7, vec![Change::put("a", "1")])];
    leader_index.store(7, SeqCst);
    raft.send(Committed::Entries(entries)).await.unwrap();
    assert_eq!(until_answered(async || get(&client).await).await, "1");
    assert_eq!(watch.next().await.unwrap().events.len(), 1);

    // The node has fallen behind its leader, and must not return the old value.
    leader_index.store(40, SeqCst);
    assert_eq!(get(&client).await.unwrap_err().code(), Code::Unavailable);
    raft.send(Committed::Snapshot(40)).await.unwrap();
    let value = until_answered(async || get(&client).await).await;
    assert_eq!(value, "installed");
    assert!(watch.next().await.unwrap().compact_revision > 0);

    etcd.set_has_leader(false);
    assert_eq!(get(&client).await.unwrap_err().code(), Code::Unavailable);
}
