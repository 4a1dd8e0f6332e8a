//! Previous values that the source reads itself, in batches.
//!
//! A *previous value* is a key's value just before an event. etcd 3.4 copies its write buffer for each previous
//! value that a watch sends. *Bulk writes*, which change many keys at once, enlarge that buffer, and the watch
//! falls minutes behind. During bulk writes, the source therefore watches without previous values. It reads them in
//! *batches*, each of which is one read-only transaction.
//!
//! For example, revision 9 overwrites 300 keys. The source reads those keys at revision 8, in three batches.

use std::time::{Duration, Instant};

use kvwatch::Revision;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::answers::{is_compacted, is_too_large};
use super::connection::Connection;
use super::machine::revision_of;
use crate::wire::etcdserverpb::request_op::Request;
use crate::wire::etcdserverpb::response_op::Response;
use crate::wire::etcdserverpb::{RangeRequest, RequestOp, WatchResponse};
use crate::wire::mvccpb::{Event, KeyValue};

/// A transaction with this many events is a bulk write.
const BULK_TRANSACTION: usize = 32;
/// A response with this many events also counts as a bulk write.
const BULK_RESPONSE: usize = 2_000;
/// A watch that starts this many revisions back may begin with bulk writes.
const BULK_DISTANCE: Revision = 100;
/// After this time without bulk writes, etcd sends previous values again, which saves a round trip.
const BULK_TIMEOUT: Duration = Duration::from_secs(10);
/// The time without batches after one has failed.
const RETRY: Duration = Duration::from_secs(30);
/// etcd's default limit on the operations of a transaction.
const BATCH: usize = 128;
const CONCURRENT_BATCHES: usize = 8;

/// Detects bulk writes.
#[derive(Debug, Default)]
pub(super) struct Bulk {
    /// When the last bulk write was seen.
    last: Option<Instant>,
    /// When a batch last failed.
    failed: Option<Instant>,
}

impl Bulk {
    /// Notes how many revisions a new watch is behind.
    pub(super) fn note_distance(&mut self, revisions: Revision) {
        if revisions >= BULK_DISTANCE {
            self.last = Some(Instant::now());
        }
    }

    /// Checks the events of a watch response for a bulk write.
    pub(super) fn note_events(&mut self, events: &[Event], cursor: Revision) {
        // A new watch repeats the last transaction, which is no new bulk write.
        let is_known = |event: &Event| revision_of(event) <= cursor;
        let events = &events[events.partition_point(is_known)..];
        let mut transactions = events.chunk_by(|a, b| revision_of(a) == revision_of(b));
        if events.len() >= BULK_RESPONSE || transactions.any(|it| it.len() >= BULK_TRANSACTION) {
            self.last = Some(Instant::now());
        }
    }

    /// Leaves previous values to etcd for a while. A full etcd refuses transactions, but serves watches.
    pub(super) fn note_failure(&mut self) {
        self.failed = Some(Instant::now());
    }

    /// Whether batches are worthwhile now: a bulk write is recent, and no batch has failed recently.
    pub(super) fn is_on(&self) -> bool {
        self.last.is_some_and(|last| last.elapsed() < BULK_TIMEOUT)
            && self.failed.is_none_or(|failed| failed.elapsed() > RETRY)
    }
}

/// The read of an event's previous value. `None` if the event has created its key.
fn read_before(event: &Event) -> Option<RangeRequest> {
    let kv = event.kv.as_ref().filter(|kv| kv.version != 1)?;
    Some(RangeRequest {
        key: kv.key.clone(),
        revision: kv.mod_revision - 1,
        ..RangeRequest::default()
    })
}

impl Connection {
    /// Adds previous values to events, as etcd would. Omits values that are compacted or too large.
    pub(super) async fn add_previous(&self, responses: &mut [WatchResponse]) -> Result<(), Status> {
        let events = responses.iter_mut().flat_map(|reply| &mut reply.events);
        let wanted = events.filter_map(|event| Some((read_before(event)?, &mut event.prev_kv)));
        let (reads, mut places): (Vec<_>, Vec<_>) = wanted.unzip();
        // `batches` is a stack of index ranges. Reverse it, so that the oldest events are read first.
        let starts = (0..reads.len()).step_by(BATCH).rev();
        let mut batches: Vec<_> = starts.map(|it| it..reads.len().min(it + BATCH)).collect();
        let mut running = JoinSet::new();
        loop {
            while running.len() < CONCURRENT_BATCHES
                && let Some(batch) = batches.pop()
            {
                let (connection, reads) = (self.clone(), reads[batch.clone()].to_vec());
                running.spawn(async move { (batch, connection.read_batch(reads).await) });
            }
            let Some(joined) = running.join_next().await else {
                return Ok(());
            };
            match joined.map_err(|error| Status::from_error(Box::new(error)))? {
                (batch, Ok(found)) => {
                    for (place, kv) in places[batch].iter_mut().zip(found) {
                        **place = kv;
                    }
                }
                (batch, Err(status)) => {
                    let is_missing = is_compacted(&status) || is_too_large(&status);
                    // One compacted or oversized value fails its whole batch. So does a limit on operations below
                    // `BATCH`, which etcd reports as `InvalidArgument`. Retry each half. If a single value is
                    // compacted or too large, its event keeps no previous value.
                    if batch.len() > 1 && (is_missing || status.code() == Code::InvalidArgument) {
                        let middle = batch.start.midpoint(batch.end);
                        batches.extend([middle..batch.end, batch.start..middle]);
                    } else if !is_missing {
                        return Err(status);
                    }
                }
            }
        }
    }

    async fn read_batch(&self, reads: Vec<RangeRequest>) -> Result<Vec<Option<KeyValue>>, Status> {
        let operations = reads.into_iter().map(|read| RequestOp {
            request: Some(Request::RequestRange(read)),
        });
        let responses = self.transaction(operations.collect()).await?.responses;
        let found = responses.into_iter().map(|op| match op.response {
            Some(Response::ResponseRange(mut range)) => range.kvs.pop(),
            _ => None,
        });
        Ok(found.collect())
    }
}
