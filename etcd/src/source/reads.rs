//! Reads of etcd on behalf of a source's users: the current revision, and snapshots for mirrors.
//!
//! A *snapshot* holds the keys and values that a mirror selects, at one revision. For example, a source follows
//! `app/`, its hub is at revision 9, and a new mirror selects all keys. The mirror gets `app/` at revision 9, from
//! the source's cache if that has values, and otherwise from etcd.
//!
//! The reads run on the source's tokio runtime, so callers may use any executor.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, SnapshotReader, SnapshotRequest};
use kvwatch::{Revision, Selector, SelectorPart};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::Status;

use super::answers::{is_compacted, is_too_large};
use super::connection::Connection;
use super::copies::own;
use crate::keys::{End, KeyRange};
use crate::wire::mvccpb::KeyValue;

/// The most snapshots that are read at once. After a long lag, thousands of mirrors may ask.
const SNAPSHOTS: usize = 4;
/// The most attempts at a snapshot whose revision keeps getting compacted.
const ATTEMPTS: usize = 5;
/// In a request to etcd, this revision means the newest one.
const NEWEST: Revision = 0;

/// The state that all reads of a source share.
pub(super) struct Reads {
    /// The source's runtime. Callers may be on any executor.
    runtime: Handle,
    /// `None` after a failure or a reset, until a watch has proved that etcd has the hub's history.
    connection: watch::Receiver<Option<Connection>>,
    /// The cached values. `None` if the source keeps none, or if they are incomplete.
    values: watch::Receiver<Option<Snapshot>>,
    range: KeyRange,
    encode: fn(&KeyValue) -> Bytes,
    snapshots: Semaphore,
    /// The sequence number and the result of the last successful read of the revision.
    revision: Mutex<(u64, Revision)>,
    /// The number of reads of the revision that have started.
    started: std::sync::atomic::AtomicU64,
}

fn ended() -> Status {
    Status::cancelled("the source has ended")
}

impl Reads {
    /// Called within the source's runtime.
    pub(super) fn new(
        connection: watch::Receiver<Option<Connection>>,
        values: watch::Receiver<Option<Snapshot>>,
        range: KeyRange,
        encode: fn(&KeyValue) -> Bytes,
    ) -> Self {
        Self {
            runtime: Handle::current(),
            connection,
            values,
            range,
            encode,
            snapshots: Semaphore::new(SNAPSHOTS),
            revision: Mutex::default(),
            started: std::sync::atomic::AtomicU64::new(0),
        }
    }

    /// Runs `work` on the source's runtime, and aborts it if the caller is dropped. Returns `None` if the runtime
    /// has shut down.
    async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let mut tasks = JoinSet::new();
        tasks.spawn_on(work, &self.runtime);
        tasks.join_next().await?.ok()
    }

    /// Waits for this time, or until the runtime has ended.
    pub(super) async fn pause(&self, time: Duration) {
        // The timer must be created within the runtime.
        self.run(async move { sleep(time).await }).await;
    }

    /// The connection, once there is one.
    async fn connection(&self) -> Result<Connection, Status> {
        let mut connection = self.connection.clone();
        let connected = connection.wait_for(Option::is_some).await;
        let connected = connected.map_err(|_| ended())?;
        Ok(connected.clone().expect("it was waited for"))
    }

    /// The cluster's revision, by a linearizable read that begins after this call. Callers that
    /// arrive while one is under way share the next.
    pub(super) async fn revision(self: &Arc<Self>) -> Result<Revision, Status> {
        let reads = Arc::clone(self);
        let revision = self.run(async move { reads.read_revision().await });
        revision.await.unwrap_or_else(|| Err(ended()))
    }

    async fn read_revision(&self) -> Result<Revision, Status> {
        use std::sync::atomic::Ordering::SeqCst;
        // A read that is already running may miss a write that finished before this call. Only a read with a higher
        // sequence number will do, and another caller may finish one while this one waits for the lock.
        let needed = self.started.load(SeqCst) + 1;
        let mut last = self.revision.lock().await;
        if last.0 < needed {
            let this = self.started.fetch_add(1, SeqCst) + 1;
            *last = (this, self.connection().await?.revision().await?);
        }
        Ok(last.1)
    }

    async fn snapshot(&self, request: &SnapshotRequest) -> Result<Snapshot, Status> {
        let mut values = self.values.clone();
        let has_all = |values: &Snapshot| values.revision() >= request.at_least();
        // The driver shares its cached values right after it publishes, so this wait is short.
        let kept = values.wait_for(|values| values.as_ref().is_none_or(has_all));
        if let Ok(Some(values)) = kept.await.as_deref() {
            return Ok(values.clone());
        }
        // The semaphore is never closed, so this cannot fail.
        let _permit = self.snapshots.acquire().await;
        // Read at the hub's revision rather than the newest. If the mirror were ahead of the hub when a backup is
        // restored, it would keep changes that the hub never sees. The two fallbacks below take that risk, because
        // the mirror would otherwise get no snapshot at all.
        let mut revision = request.at_least();
        let mut attempts = 1;
        loop {
            match self.read_pages(request.selector(), revision).await {
                Err(status) if is_compacted(&status) && attempts < ATTEMPTS => {
                    // In a quiet range the hub's revision may be old enough to be compacted. Use the newest.
                    revision = NEWEST;
                    attempts += 1;
                }
                // A value is too large at the hub's revision, but may have been replaced since.
                Err(status) if is_too_large(&status) && revision != NEWEST => revision = NEWEST,
                outcome => return outcome,
            }
        }
    }

    /// Reads the selected keys at `revision`. If that is [`NEWEST`], all pages use the revision of the first page.
    async fn read_pages(
        &self,
        selector: &Selector,
        mut revision: Revision,
    ) -> Result<Snapshot, Status> {
        let connection = self.connection().await?;
        let keys_only = false;
        let mut entries = Vec::new();
        for part in selector.parts() {
            let Some(range) = range_of(part).intersection(&self.range) else {
                continue;
            };
            let take =
                |kv: KeyValue| entries.push((own(&kv.key), (self.encode)(&kv), kv.mod_revision));
            revision = connection
                .read_all(&range, revision, keys_only, take)
                .await?;
        }
        if revision == NEWEST {
            // The selector and the source have no key in common, so no page has supplied a revision.
            revision = connection.revision().await?;
        }
        let mut snapshot = Snapshot::at(revision);
        for (key, value, revision) in entries {
            snapshot.insert_at(key, value, revision.cast_unsigned());
        }
        Ok(snapshot)
    }
}

fn range_of(part: SelectorPart<'_>) -> KeyRange {
    let copy = Bytes::copy_from_slice;
    match part {
        SelectorPart::Exact(key) => KeyRange::one(copy(key)),
        SelectorPart::Prefix(prefix) => KeyRange::prefix(copy(prefix)),
        SelectorPart::Range(start, end) => KeyRange::from_wire(copy(start), copy(end)),
        SelectorPart::FromKey(start) => KeyRange::from_wire(copy(start), &b"\0"[..]),
        // For any other kind of selector, read everything. The mirror drops the keys that do not match.
        _ => KeyRange::all(),
    }
}

impl KeyRange {
    /// The keys that are in both ranges, if there can be any.
    fn intersection(&self, other: &Self) -> Option<Self> {
        // `End::Key` marks a range of a single key, which the other range either contains or not.
        if self.end() == &End::Key {
            return other.contains(self.start()).then(|| self.clone());
        }
        if other.end() == &End::Key {
            return self.contains(other.start()).then(|| other.clone());
        }
        let end = match (self.end(), other.end()) {
            (End::Before(a), End::Before(b)) => a.min(b).clone(),
            (End::Before(end), _) | (_, End::Before(end)) => end.clone(),
            // Neither range has an end, which etcd writes as a zero byte.
            _ => Bytes::from_static(b"\0"),
        };
        let range = Self::from_wire(self.start().max(other.start()).clone(), end);
        (!range.is_empty()).then_some(range)
    }
}

/// Reads etcd for a [`Mirror`](kvwatch::Mirror) of a source's hub: from
/// [`SourceHandle::snapshot`](super::SourceHandle::snapshot).
///
/// A source that [keeps values](super::SourceCache::Values) answers without etcd once its driver runs.
/// Otherwise etcd is read in pages at one revision, for no more than four mirrors of a source at a time.
/// It can be polled on any executor: the reads run where the source does.
///
/// ```no_run
/// use kvwatch::Mirror;
/// use kvwatch::mirror::MirrorOptions;
/// # use kvwatch_etcd::source::SourceHandle;
///
/// # async fn mirror(source: SourceHandle) -> Result<(), Box<dyn std::error::Error>> {
/// // A mirror of numbers. Each value is decoded once.
/// let decode = |_: &[u8], value: &[u8]| str::from_utf8(value).ok()?.parse::<u16>().ok();
/// let (hub, options) = (source.hub(), MirrorOptions::new());
/// let (ports, mut driver) =
///     Mirror::watch_decoded(&hub, "app/port", options, source.snapshot(), decode)?;
/// tokio::spawn(async move { driver.run_async().await });
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct SourceReader {
    pub(super) reads: Arc<Reads>,
}

impl SnapshotReader for SourceReader {
    type Error = Status;

    fn read(
        &mut self,
        request: SnapshotRequest,
    ) -> impl Future<Output = Result<Snapshot, Status>> + Send {
        let reads = Arc::clone(&self.reads);
        async move {
            let task_reads = Arc::clone(&reads);
            let snapshot = reads.run(async move { task_reads.snapshot(&request).await });
            snapshot.await.unwrap_or_else(|| Err(ended()))
        }
    }
}

impl fmt::Debug for SourceReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceReader").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_reads_only_what_mirror_and_source_share() {
        let source = KeyRange::prefix("app/");
        let shared = |selector: Selector| {
            let parts = selector
                .parts()
                .filter_map(|part| range_of(part).intersection(&source));
            parts.collect::<Vec<_>>()
        };
        assert_eq!(shared(Selector::all()), std::slice::from_ref(&source));
        assert_eq!(
            shared(Selector::from_key("a")),
            std::slice::from_ref(&source)
        );
        assert_eq!(shared(Selector::exact("app/a")), [KeyRange::one("app/a")]);
        assert_eq!(shared(Selector::exact("b")), []);
        assert_eq!(shared(Selector::prefix("b")), []);
        let some = KeyRange::from_wire("app/k", "app0");
        assert_eq!(shared(Selector::range("app/k".."z")), [some]);
        let all = KeyRange::all();
        assert_eq!(all.intersection(&all), Some(all));
    }
}
