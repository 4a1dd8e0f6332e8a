//! Periodic audits, which detect diverged members and lost events.
//!
//! An *audit* lists the range at the source's revision, without values, and compares a *digest* (a hash) of those keys
//! with the digest of the keys that the source has published. For example, if the watch has lost the delete of `app/a`,
//! only the source still has that key, and the digests differ. The source treats that like a restored backup.

use std::pin::Pin;
use std::time::Duration;

use kvwatch::Revision;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::cache::{Digest, Stamp};
use super::connection::Connection;
use super::machine::Machine;
use crate::keys::KeyRange;
use crate::wire::mvccpb::KeyValue;

/// Returns whether etcd has the same keys.
type Comparison = Pin<Box<dyn Future<Output = Result<bool, Status>> + Send>>;

/// The audits of a source, one at a time.
pub(super) struct Audits {
    interval: Duration,
    next: Instant,
    /// The running audit, with its revision.
    comparison: Option<(Revision, Comparison)>,
}

impl Audits {
    pub(super) fn every(interval: Duration) -> Self {
        Self {
            interval,
            next: next_audit(interval),
            comparison: None,
        }
    }

    /// Runs audits until one finds a difference, and returns the revision of that audit.
    ///
    /// Cancel safe: the next call continues a running audit.
    pub(super) async fn difference(
        &mut self,
        machine: &Machine,
        connection: &Connection,
        range: &KeyRange,
    ) -> Revision {
        loop {
            let Some((revision, comparison)) = &mut self.comparison else {
                sleep_until(self.next).await;
                let (revision, expected) = (machine.cursor(), machine.digest());
                let (connection, range) = (connection.clone(), range.clone());
                let comparison = async move {
                    let mut found = Digest::default();
                    let add = |kv: KeyValue| found.add(&kv.key, Stamp::of(&kv));
                    connection.read_all(&range, revision, true, add).await?;
                    Ok(found == expected)
                };
                self.comparison = Some((revision, Box::pin(comparison)));
                continue;
            };
            let (revision, outcome) = (*revision, comparison.await);
            self.comparison = None;
            self.next = next_audit(self.interval);
            match outcome {
                Ok(false) => return revision,
                Ok(true) => tracing::debug!(revision, "the keys are those of etcd"),
                // A read that fails, for example after a compaction, shows no difference. The next audit tries
                // again.
                Err(error) => tracing::debug!(revision, %error, "the keys could not be compared"),
            }
        }
    }
}

/// The time of the next audit. It varies by 10 %, so that the sources of many processes do not read together.
fn next_audit(interval: Duration) -> Instant {
    Instant::now() + interval.mul_f64(0.9 + 0.2 * fastrand::f64())
}
