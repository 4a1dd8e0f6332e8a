//! The revisions in the headers of responses that race with writes.

use std::pin::pin;
use std::sync::{Arc, mpsc};

use futures::{StreamExt, poll, stream};
use kvwatch::{Builder, Change, Publisher};
use kvwatch_etcd::wire::etcdserverpb::lease_client::LeaseClient;
use kvwatch_etcd::wire::etcdserverpb::maintenance_server::Maintenance as _;
use kvwatch_etcd::wire::etcdserverpb::{
    HashKvRequest, HashRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, SnapshotRequest,
};
use kvwatch_etcd::wire::v3electionpb::CampaignRequest;
use kvwatch_etcd::wire::v3electionpb::election_server::Election;
use kvwatch_etcd::wire::v3lockpb::LockRequest;
use kvwatch_etcd::wire::v3lockpb::lock_server::Lock;
use kvwatch_etcd::{Answer, Etcd, Leases, Operation, Query, SnapshotFile, Store as _, StoreError};
use parking_lot::Mutex;
use tokio::runtime;
use tokio::task::spawn_blocking;
use tonic::Request;

use super::check;
use crate::progress::Progress;
use crate::store::Store;
use crate::store::faults::{MemoryDisk, grant, open, put};

const LEASE: i64 = 7;

fn serve() -> (Arc<Store>, Etcd<Store>) {
    let store = Arc::new(open(&MemoryDisk::default()).unwrap());
    let etcd = Etcd::builder(store.hub(), Arc::clone(&store)).build();
    (store, etcd)
}

/// Writes revision 2 after `request` has started, and revision 3 after it has read the store.
fn between_writes<T>(store: &Store, request: impl Future<Output = T>) -> T {
    // A single blocking thread runs its tasks in order.
    let mut runtime = runtime::Builder::new_current_thread();
    let runtime = runtime.max_blocking_threads(1).build().unwrap();
    runtime.block_on(async {
        let (release, released) = mpsc::channel::<()>();
        spawn_blocking(move || released.recv());
        let mut request = pin!(request);
        assert!(poll!(&mut request).is_pending());
        assert!(store.write(put("before", "")).await.is_ok());
        drop(release);
        spawn_blocking(|| ()).await.unwrap();
        assert!(store.write(put("after", "")).await.is_ok());
        request.await
    })
}

#[test]
fn snapshot_header_names_its_last_revision() {
    let (store, etcd) = serve();
    let responses: Vec<_> = between_writes(&store, async {
        let snapshot = etcd.snapshot(Request::new(SnapshotRequest {})).await;
        let responses = snapshot.unwrap().into_inner();
        responses.map(Result::unwrap).collect().await
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    let blobs = responses.iter().map(|response| &response.blob[..]);
    std::fs::write(&file, Vec::from_iter(blobs).concat()).unwrap();
    let contents = check(file.path(), &Progress::default()).unwrap();
    assert!(contents.to_string().starts_with("revision 2,"));
    for response in responses {
        assert_eq!(response.header.unwrap().revision, 2);
    }
}

#[test]
fn hash_header_names_the_hashed_revision() {
    let (store, etcd) = serve();
    let response = between_writes(&store, etcd.hash(Request::new(HashRequest {})));
    assert_eq!(response.unwrap().into_inner().header.unwrap().revision, 2);
}

#[test]
fn hash_kv_header_names_the_hashed_revision() {
    let (store, etcd) = serve();
    let request = etcd.hash_kv(Request::new(HashKvRequest::default()));
    let response = between_writes(&store, request).unwrap().into_inner();
    assert_eq!(response.header.unwrap().revision, 2);
    assert_eq!(response.hash_revision, 2);
}

/// Revokes the lease at revision 3, after `request` has put its key at revision 2 and before it responds.
async fn with_lost_lease<T>(store: &Arc<Store>, request: impl Future<Output = T>) -> T {
    grant(store, LEASE, 3600).await;
    let mut request = pin!(request);
    assert!(poll!(&mut request).is_pending());
    store.hub().wait_for_async(2).await.unwrap();
    assert!(store.write(Operation::revoke(LEASE)).await.is_ok());
    request.await
}

#[tokio::test]
async fn lock_header_precedes_the_loss_of_its_key() {
    let (store, etcd) = serve();
    let request = Request::new(LockRequest {
        name: "lock".into(),
        lease: LEASE,
    });
    let response = with_lost_lease(&store, Lock::lock(&etcd, request)).await;
    assert_eq!(response.unwrap().into_inner().header.unwrap().revision, 2);
}

#[tokio::test]
async fn campaign_header_precedes_the_loss_of_its_key() {
    let (store, etcd) = serve();
    let request = Request::new(CampaignRequest {
        name: "election".into(),
        lease: LEASE,
        ..CampaignRequest::default()
    });
    let response = with_lost_lease(&store, Election::campaign(&etcd, request)).await;
    assert_eq!(response.unwrap().into_inner().header.unwrap().revision, 2);
}

/// A store that gets a write during every access, and does not report the revisions that it reads.
struct RacingStore {
    publisher: Mutex<Publisher>,
    leases: Leases,
}

impl RacingStore {
    /// Serves a store at revision 1.
    fn serve() -> Etcd<Self> {
        let (publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
        let store = Self {
            publisher: Mutex::new(publisher),
            leases: Leases::default(),
        };
        Etcd::builder(hub, Arc::new(store)).build()
    }

    fn race(&self) {
        let mut publisher = self.publisher.lock();
        let published = publisher.publish_transaction([Change::delete("key")]);
        published.unwrap();
    }
}

impl kvwatch_etcd::Store for RacingStore {
    async fn read(&self, _: Query) -> Result<Answer, StoreError> {
        Err(StoreError::Unsupported)
    }

    async fn write(&self, _: Operation) -> Result<Answer, StoreError> {
        Err(StoreError::Unsupported)
    }

    fn leases(&self) -> &Leases {
        self.race();
        &self.leases
    }

    async fn snapshot(&self) -> Result<SnapshotFile, StoreError> {
        self.race();
        Ok(SnapshotFile::new(1, stream::iter([Ok("a".into())])))
    }

    async fn hash_all(&self) -> Result<u32, StoreError> {
        self.race();
        Ok(0)
    }

    fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event {
        kvwatch_etcd::record::event(event)
    }
}

#[tokio::test]
async fn headers_precede_contents_of_an_unknown_revision() {
    let etcd = RacingStore::serve();
    let snapshot = etcd.snapshot(Request::new(SnapshotRequest {})).await;
    let part = snapshot.unwrap().into_inner().next().await.unwrap();
    assert_eq!(part.unwrap().header.unwrap().revision, 1);
    let hash = etcd.hash(Request::new(HashRequest {})).await.unwrap();
    assert_eq!(hash.into_inner().header.unwrap().revision, 2);
}

#[tokio::test]
async fn keep_alive_header_precedes_the_renewal() {
    let mut client = LeaseClient::new(RacingStore::serve().lease());
    let requests = stream::iter([LeaseKeepAliveRequest { id: LEASE }]);
    let responses = client.lease_keep_alive(requests).await.unwrap();
    let response = responses.into_inner().next().await.unwrap();
    assert_eq!(response.unwrap().header.unwrap().revision, 1);
}

#[tokio::test]
async fn lease_list_header_precedes_the_list() {
    let mut client = LeaseClient::new(RacingStore::serve().lease());
    let response = client.lease_leases(LeaseLeasesRequest {}).await.unwrap();
    assert_eq!(response.into_inner().header.unwrap().revision, 1);
}
