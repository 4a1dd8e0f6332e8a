//! The etcd source on `kvwatch-server`, which reports the progress of watches as old etcds do not.

use std::slice;
use std::time::Duration;

use fastrand::Rng;
use kvwatch::source::Source;
use kvwatch_etcd::source::SourceHandle;
use kvwatch_etcd::wire::etcdserverpb::DeleteRangeRequest;
use kvwatch_tests::etcd::{Client, ServerProcess, patient_source};
use kvwatch_tests::link::Link;
use tokio::runtime::Runtime;

use super::shared::{Lease, Shared};
use super::table::{Commit, padding};
use super::{Proven, engine};
use crate::http::runtime;

static SERVER: Shared<ServerProcess> = Shared::new();

pub(crate) struct Etcd {
    _handle: SourceHandle,
    /// Runs only the follower, which may freeze.
    _following: Runtime,
    client: Client,
    link: Link,
    runtime: Runtime,
    lease: Lease<ServerProcess>,
}

impl Proven for Etcd {
    const BOUND: Duration = Duration::from_secs(1);
    const HAS_SCHEMA: bool = false;

    fn follow(_: &mut Rng) -> (Self, Vec<Source>) {
        let lease = SERVER.lease(|| ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]));
        let following = runtime();
        let runtime = runtime();
        let client = runtime.block_on(Client::connect(lease.server.address()));
        let link = runtime.block_on(Link::to(lease.server.address()));
        let source = patient_source([link.url()])
            .prefix(format!("{}/", lease.table))
            .builder(engine)
            .silence(Self::BOUND / 3)
            .stale_after(Self::BOUND);
        let (_, handle, driver) = following.block_on(source.connect()).unwrap();
        following.spawn(driver.run());
        let sources = vec![handle.source()];
        (
            Self {
                _handle: handle,
                _following: following,
                client,
                link,
                runtime,
                lease,
            },
            sources,
        )
    }

    fn commit(&mut self, commit: Commit) {
        let key = |id| format!("{}/{id}", self.lease.table);
        match commit {
            Commit::Put(row) => {
                let value = serde_json::to_string(&row).unwrap() + &padding();
                self.runtime
                    .block_on(self.client.put(&key(row.id), &value))
                    .unwrap();
            }
            Commit::Delete(id) => {
                let delete = DeleteRangeRequest {
                    key: key(id).into(),
                    ..DeleteRangeRequest::default()
                };
                self.runtime
                    .block_on(self.client.kv().delete_range(delete))
                    .unwrap();
            }
            migration => unreachable!("etcd has no schema for {migration:?}"),
        }
    }

    fn links(&self) -> &[Link] {
        slice::from_ref(&self.link)
    }
}
