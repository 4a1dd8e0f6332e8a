//! The etcd source, behind a link that fails, on a real etcd.

use std::path::PathBuf;
use std::time::Duration;

use fastrand::Rng;
use kvwatch::source::Source;
use kvwatch::{Bookmark, Change, Hub, Revision};
use kvwatch_etcd::source::{Cursor, EtcdSource, SourceCache, SourceEnd, SourceHandle};
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest,
};
use kvwatch_tests::etcd::{Client, Cluster, patient_source, put_in_txn, until_answered};
use kvwatch_tests::eventually;
use kvwatch_tests::link::Link;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::options::{Options, pick};
use crate::outages::http::{break_link, mend_link};
use crate::outages::{Followed, Outage};
use crate::runner::note;
use crate::store::{Feature, MAIN, PREFIX, State, Store};

pub(crate) struct Etcd {
    followers: [Option<(SourceHandle, JoinHandle<SourceEnd>)>; 2],
    /// The epoch and the cursor that each process has stored.
    cursors: [Option<(u64, Cursor)>; 2],
    /// Whether etcd was compacted or restored since each process started. If not, its cursor must hold.
    is_doubtful: [bool; 2],
    client: Client,
    link: Link,
    is_cut: bool,
    runtime: Runtime,
    cluster: Cluster,
    backup: PathBuf,
    rng: Rng,
}

fn address(cluster: &Cluster) -> String {
    cluster.endpoints()[0].replace("http://", "")
}

/// Connects, and waits until etcd serves.
async fn connect(cluster: &Cluster) -> Client {
    let client = Client::connect(&address(cluster)).await;
    until_answered(async || client.revision().await).await;
    client
}

fn operation(change: &Change) -> RequestOp {
    let key = change.key().clone();
    let Some(value) = change.value() else {
        let delete = DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        };
        let request = Some(Request::RequestDeleteRange(delete));
        return RequestOp { request };
    };
    put_in_txn(key, value.clone())
}

impl Etcd {
    fn handle(&self, process: usize) -> &SourceHandle {
        &self.followers[process].as_ref().expect("it runs").0
    }

    fn txn(&self, success: Vec<RequestOp>) -> Result<(), tonic::Status> {
        let txn = TxnRequest {
            success,
            ..TxnRequest::default()
        };
        self.runtime.block_on(self.client.kv().txn(txn)).map(drop)
    }

    /// Waits for the end of a follower, and stores its cursor.
    fn join(&mut self, process: usize) {
        if let Some((handle, driver)) = self.followers[process].take() {
            // An aborted task returns an error.
            drop(self.runtime.block_on(driver));
            self.cursors[process] = handle.cursor().map(|cursor| (handle.hub().epoch(), cursor));
        }
    }
}

impl Store for Etcd {
    const FEATURES: &[Feature] = &[
        Feature::Kill,
        Feature::Backups,
        Feature::LiveBackup,
        Feature::PartialMirrors,
        Feature::LiveRestore,
        Feature::Trim,
        Feature::SecondFollower,
        Feature::OtherWriters,
    ];

    fn create(rng: Rng) -> Self {
        let arguments = [
            "--max-txn-ops=1000",
            "--heartbeat-interval=10",
            "--election-timeout=100",
        ];
        let cluster = Cluster::start_with(&[&arguments]);
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        Self {
            followers: [None, None],
            cursors: [None, None],
            is_doubtful: [false; 2],
            client: runtime.block_on(connect(&cluster)),
            link: runtime.block_on(Link::to(&address(&cluster))),
            is_cut: false,
            runtime,
            cluster,
            backup: PathBuf::new(),
            rng,
        }
    }

    fn start(&mut self, process: usize, options: &Options, bookmarks: &[Bookmark]) -> Hub {
        self.settle();
        let caches = [SourceCache::Nothing, SourceCache::Keys, SourceCache::Values];
        let (cache, engine) = (pick(&mut self.rng, caches), options.clone());
        note(format_args!("  cache {cache:?}"));
        let mut source = patient_source([self.link.url()])
            .prefix(PREFIX)
            .cache(cache)
            .prev_value(options.prev_values)
            .builder(move || engine.engine())
            .backoff(Duration::from_millis(5), Duration::from_millis(50))
            .silence(Duration::from_secs(1));
        if let Some((epoch, cursor)) = self.cursors[process] {
            let own = bookmarks.iter().filter(|bookmark| bookmark.epoch == epoch);
            source = source.resume(cursor, own.copied());
        }
        let (hub, handle, driver) = self.runtime.block_on(source.connect()).unwrap();
        let is_doubtful = std::mem::take(&mut self.is_doubtful[process]);
        match self.cursors[process] {
            Some((epoch, _)) => assert!(is_doubtful || hub.epoch() == epoch, "it does not resume"),
            None => assert_eq!(handle.cursor(), None),
        }
        self.followers[process] = Some((handle, self.runtime.spawn(driver.run())));
        hub
    }

    fn stop(&mut self, process: usize) {
        self.handle(process).close();
        self.join(process);
    }

    fn commit(&mut self, changes: &[Change], _: bool) {
        self.txn(changes.iter().map(operation).collect()).unwrap();
    }

    /// etcd refuses a transaction, and the followers lose their connections until the next rest.
    fn fail(&mut self) {
        self.txn(vec![put_in_txn("t/k0", "twice"); 2]).unwrap_err();
        self.runtime.block_on(self.link.refuse());
        self.is_cut = true;
    }

    fn revision(&mut self) -> Revision {
        let revision = self.runtime.block_on(self.client.revision());
        revision.unwrap().cast_unsigned()
    }

    fn read_all(&mut self) -> State {
        let all = RangeRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            ..RangeRequest::default()
        };
        let read = self.runtime.block_on(self.client.kv().range(all)).unwrap();
        let rows = read.into_inner().kvs.into_iter();
        rows.map(|row| (row.key, row.value)).collect()
    }

    fn source(&self, process: usize) -> Source {
        self.handle(process).source()
    }

    fn settle(&mut self) {
        if std::mem::take(&mut self.is_cut) {
            self.runtime.block_on(self.link.cut());
        }
    }

    fn kill(&mut self) {
        self.followers.iter().flatten().for_each(|it| it.1.abort());
        (0..self.followers.len()).for_each(|process| self.join(process));
        self.cluster.kill(0);
        self.cluster.restart(0);
        self.client = self.runtime.block_on(connect(&self.cluster));
    }

    fn back_up(&mut self) {
        self.backup = self.cluster.save();
    }

    fn restore(&mut self) {
        self.is_doubtful = [true; 2];
        self.cluster.restore(&self.backup);
        self.client = self.runtime.block_on(connect(&self.cluster));
    }

    fn trim(&mut self) {
        self.is_doubtful = [true; 2];
        let revision = self.revision().saturating_sub(self.rng.u64(..3));
        note(format_args!("  up to {revision}"));
        let compaction = CompactionRequest {
            revision: revision.cast_signed(),
            physical: true,
        };
        // It is refused if etcd was compacted further before.
        drop(self.runtime.block_on(self.client.kv().compact(compaction)));
    }

    /// A later process may have other options, and etcd may have compacted the value.
    fn keeps_prev_value(_: &Options, _: &Change) -> bool {
        false
    }
}

impl Followed for Etcd {
    const OUTAGES: &[Outage] = Outage::ALL;
    const IS_REMOTE: bool = true;

    fn follow(rng: Rng) -> (Self, Source) {
        let (mut etcd, second) = (Self::create(rng), Duration::from_secs(1));
        let source = || {
            EtcdSource::to([etcd.link.url()])
                .prefix(PREFIX)
                .backoff(Duration::from_millis(5), Duration::from_millis(50))
                .timeouts(second, second)
                .silence(second / 2)
        };
        let mut connected = None;
        eventually("the source connects", || {
            connected = etcd.runtime.block_on(source().connect()).ok();
            connected.is_some()
        });
        let (_, handle, driver) = connected.unwrap();
        etcd.followers[MAIN] = Some((handle, etcd.runtime.spawn(driver.run())));
        let source = etcd.source(MAIN);
        (etcd, source)
    }

    fn write(&mut self, changes: &[Change]) {
        self.commit(changes, true);
    }

    fn begin(&mut self, outage: Outage) {
        (self.runtime).block_on(break_link(&mut self.link, outage, &mut self.rng));
    }

    fn end(&mut self, _: Outage) {
        self.runtime.block_on(mend_link(&mut self.link));
    }

    fn save(&mut self) {
        self.back_up();
    }

    fn replace(&mut self) {
        self.restore();
    }
}
