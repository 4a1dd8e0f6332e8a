//! Counts and times what is written.

use std::future::Future;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use kvwatch::{Change, EventKind};
use kvwatch_etcd::StoreError;
use prometheus::{Histogram, HistogramOpts, exponential_buckets};

/// The writes of a store since its start.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    pending: AtomicU64,
    failed: AtomicU64,
    puts: AtomicU64,
    deletes: AtomicU64,
}

impl Writes {
    /// Counts a write until it is answered, or its caller stops waiting.
    pub(crate) async fn count<T>(
        &self,
        write: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.pending.fetch_add(1, Relaxed);
        let _pending = Pending(&self.pending);
        let answer = write.await;
        if answer.is_err() {
            self.failed.fetch_add(1, Relaxed);
        }
        answer
    }

    /// Counts the changes of a committed transaction.
    pub(crate) fn count_changes(&self, changes: &[Change]) {
        let is_put = |change: &&Change| change.kind() == EventKind::Put;
        let puts = changes.iter().filter(is_put).count();
        self.puts.fetch_add(puts as u64, Relaxed);
        let deletes = changes.len() - puts;
        self.deletes.fetch_add(deletes as u64, Relaxed);
    }

    /// The numbers of puts and of deletes.
    pub(crate) fn changes(&self) -> [u64; 2] {
        [&self.puts, &self.deletes].map(|count| count.load(Relaxed))
    }

    pub(crate) fn pending(&self) -> u64 {
        self.pending.load(Relaxed)
    }

    pub(crate) fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }
}

/// One write that waits.
struct Pending<'a>(&'a AtomicU64);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// How long the disk takes, in seconds.
#[derive(Debug)]
pub(crate) struct Durations {
    pub(crate) syncs: Histogram,
    pub(crate) commits: Histogram,
}

impl Default for Durations {
    fn default() -> Self {
        // With etcd's names and buckets.
        let histogram = |name: &str, help: &str| {
            let buckets = exponential_buckets(0.001, 2.0, 14);
            let options = buckets.map(|buckets| HistogramOpts::new(name, help).buckets(buckets));
            options
                .and_then(Histogram::with_opts)
                .expect("the options are valid")
        };
        Self {
            syncs: histogram(
                "etcd_disk_wal_fsync_duration_seconds",
                "Seconds to write a commit to the journal, and to sync it.",
            ),
            commits: histogram(
                "etcd_disk_backend_commit_duration_seconds",
                "Seconds to commit to the data file, and to sync it when the journal is full.",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn counts_waiting_and_failed_writes() {
        let writes = Writes::default();
        let mut waits = Box::pin(writes.count(pending::<Result<(), _>>()));
        assert!(waits.as_mut().now_or_never().is_none());
        assert_eq!((writes.pending(), writes.failed()), (1, 0));
        // A caller may stop waiting.
        drop(waits);
        assert_eq!((writes.pending(), writes.failed()), (0, 0));
        assert!(writes.count(ready(Ok(()))).await.is_ok());
        let failed = writes.count(ready(Err::<(), _>(StoreError::Busy))).await;
        assert!(failed.is_err());
        assert_eq!((writes.pending(), writes.failed()), (0, 1));
    }
}
