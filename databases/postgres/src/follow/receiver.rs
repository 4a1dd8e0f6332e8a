//! The reading of the replication stream.
//!
//! It confirms all that it has received, also while its queue is full. The slot is temporary, so nothing is ever read
//! from it again, and the server need not keep its log.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{MissedTickBehavior, interval};

use super::decoder::{Decoder, Encoders};
use super::description::Description;
use super::transaction::{MAX_BYTES, Transaction};
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::pgoutput::Frame;

pub(super) const QUEUE_BYTES: usize = 1 << 20;
const TICK: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Batch {
    pub(super) transactions: Vec<Transaction>,
    /// Every commit up to this position in the log is in this batch or an earlier one.
    pub(super) passed: u64,
    /// The stream's [churn](super::traffic) since the last batch.
    pub(super) churn_bytes: usize,
    /// The memory of the transactions.
    bytes: usize,
}

/// The transactions that were received and are not published yet.
#[derive(Default)]
pub(super) struct Queue {
    batch: Mutex<Batch>,
    advanced: Notify,
    emptied: Notify,
}

impl Queue {
    pub(super) fn take(&self) -> Batch {
        let mut batch = self.batch.lock();
        if batch.bytes >= QUEUE_BYTES {
            self.emptied.notify_one();
        }
        let empty = Batch {
            passed: batch.passed,
            ..Batch::default()
        };
        std::mem::replace(&mut batch, empty)
    }

    /// Whether any waiting transaction meets the condition.
    pub(super) fn has(&self, condition: impl Fn(&Transaction) -> bool) -> bool {
        self.batch.lock().transactions.iter().any(condition)
    }

    pub(super) fn passed(&self) -> u64 {
        self.batch.lock().passed
    }

    /// Waits for a transaction or a queue's worth of churn, or until the stream has passed `position`. Cancel safe.
    pub(super) async fn ready(&self, position: u64) {
        let is_ready = |batch: &Batch| {
            !batch.transactions.is_empty()
                || batch.churn_bytes >= QUEUE_BYTES
                || batch.passed >= position
        };
        while !is_ready(&self.batch.lock()) {
            self.advanced.notified().await;
        }
    }

    fn count_churn(&self, bytes: usize) {
        let mut batch = self.batch.lock();
        batch.churn_bytes += bytes;
        if batch.churn_bytes >= QUEUE_BYTES {
            drop(batch);
            self.advanced.notify_one();
        }
    }

    fn advance(&self, position: u64, transaction: Option<Transaction>) {
        let mut batch = self.batch.lock();
        batch.passed = batch.passed.max(position);
        batch.bytes += transaction.as_ref().map_or(0, |it| it.bytes);
        batch.transactions.extend(transaction);
        drop(batch);
        self.advanced.notify_one();
    }
}

/// Fills the queue until the stream fails.
pub(super) async fn receive(
    mut stream: Connection,
    mut descriptions: watch::Receiver<Arc<Description>>,
    queue: &Queue,
) -> Result<Infallible, Error> {
    let mut decoder = Decoder::new(MAX_BYTES);
    loop {
        let description = Arc::clone(&descriptions.borrow_and_update());
        let encoders = decoder.describe(
            &description.round.tables,
            &description.enums,
            description.generation,
        );
        receive_until_described(&mut stream, &mut decoder, encoders, &descriptions, queue).await?;
    }
}

/// Returns before the first message that follows a new description.
async fn receive_until_described(
    stream: &mut Connection,
    decoder: &mut Decoder,
    mut encoders: Encoders<'_>,
    descriptions: &watch::Receiver<Arc<Description>>,
    queue: &Queue,
) -> Result<(), Error> {
    let mut silence = Duration::ZERO;
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while !descriptions.has_changed().unwrap_or(false) {
        while stream.has_message()? {
            match stream.take()? {
                (b'd', data) => match Frame::parse(data)? {
                    Frame::Data(data) => {
                        if let Some(transaction) = decoder.push(&mut encoders, data)? {
                            // A streamed transaction arrives even if it has touched no watched table.
                            let is_relevant =
                                transaction.has_relation || !transaction.writes.is_empty();
                            queue.advance(transaction.end, is_relevant.then_some(transaction));
                        }
                    }
                    Frame::Keepalive {
                        position,
                        wants_reply,
                    } => {
                        queue.advance(position, None);
                        if wants_reply {
                            stream.confirm(queue.passed(), false).await?;
                        }
                    }
                },
                (b'c' | b'C', _) => return Err(stream.shuts_down()),
                _ => {}
            }
        }
        queue.count_churn(decoder.traffic.take_churn());
        let is_full = queue.batch.lock().bytes >= QUEUE_BYTES;
        tokio::select! {
            biased;
            _ = ticks.tick() => {
                // Counting ticks, rather than time, leaves out the time in which this thread was busy.
                silence += if is_full { Duration::ZERO } else { TICK };
                if silence > stream.timeout {
                    return Err(stream.silent());
                }
                stream.confirm(queue.passed(), !is_full).await?;
            }
            () = queue.emptied.notified(), if is_full => {}
            filled = stream.fill(), if !is_full => {
                filled?;
                silence = Duration::ZERO;
            }
        }
    }
    Ok(())
}
