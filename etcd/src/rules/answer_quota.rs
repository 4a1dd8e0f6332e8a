//! The memory of answers, from the first key that is read until the client has received the last.
//!
//! | an answer | counts |
//! | --- | --- |
//! | is small | nowhere |
//! | fits [`Limits::answer_bytes_in_total`] | there |
//! | has the *turn*, which only one has | against [`Limits::answer_bytes_alone`] |
//!
//! Counting never waits. An answer that fits nowhere fails, and returns its bytes. A read may then
//! [wait](AnswerPermit::wait) and start over, unless stalled clients have what it needs. Waiting reads start over one
//! at a time, so they cannot fail each other, and they never keep other requests from the free bytes.
//! A write cannot wait, so it may exceed the total by [`Limits::answer_bytes_for_writes`].

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use std::{mem, ptr};

use parking_lot::Mutex;
use tokio::sync::{AcquireError, Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

use crate::error::RequestError;
use crate::limits::Limits;
use crate::wire::mvccpb::KeyValue;

/// Bytes that every answer may have, however many others are on their way. The answer to 128 puts in a
/// transaction has 17 KiB.
const ALWAYS_GIVEN: usize = 20 * 1024;

/// A client is stalled once it has taken no part of its answer for this long.
const STALLED_AFTER: Duration = Duration::from_secs(5);
const STALL_CHECK: Duration = Duration::from_millis(250);

/// The bytes of all answers of a server.
#[derive(Debug)]
pub(crate) struct AnswerQuota {
    bytes: AtomicUsize,
    freed: Notify,
    /// Held by the one read that starts over.
    retry: Arc<Semaphore>,
    turn: Arc<Semaphore>,
    sending: Mutex<Sending>,
}

/// The answers that wait for their clients, each with the time at which its client last took a part.
#[derive(Debug, Default)]
struct Sending {
    /// These have their bytes too, and are known by the address of their permit.
    counted: HashMap<usize, (Instant, usize)>,
    with_turn: Option<Instant>,
}

impl Default for AnswerQuota {
    fn default() -> Self {
        Self {
            bytes: AtomicUsize::new(0),
            freed: Notify::new(),
            retry: Arc::new(Semaphore::new(1)),
            turn: Arc::new(Semaphore::new(1)),
            sending: Mutex::default(),
        }
    }
}

impl AnswerQuota {
    fn try_take(&self, bytes: usize, limit: usize) -> bool {
        let add = |total: usize| total.checked_add(bytes).filter(|total| *total <= limit);
        self.bytes.fetch_update(Relaxed, Relaxed, add).is_ok()
    }

    /// Waits until so many bytes are free, and no other read starts over.
    async fn wait_for_bytes(
        &self,
        needed: usize,
        limit: usize,
    ) -> Result<OwnedSemaphorePermit, AcquireError> {
        let fits = || needed <= limit.saturating_sub(self.bytes.load(Relaxed));
        loop {
            // Created before the check, so that it misses no release.
            let freed = self.freed.notified();
            if fits() {
                let retry = Arc::clone(&self.retry).acquire_owned().await?;
                if fits() {
                    return Ok(retry);
                }
            }
            freed.await;
        }
    }

    /// Waits until stalled clients leave no place for so many bytes.
    async fn wait_for_stall(&self, needed: usize, limits: &Limits) {
        while self.can_provide(needed, limits) {
            sleep(STALL_CHECK).await;
        }
    }

    fn can_provide(&self, needed: usize, limits: &Limits) -> bool {
        let now = Instant::now();
        let is_stalled = |taken: Instant| now - taken >= STALLED_AFTER;
        let sending = self.sending.lock();
        if needed <= limits.answer_bytes_alone && !sending.with_turn.is_some_and(is_stalled) {
            return true;
        }
        let stalled = sending
            .counted
            .values()
            .filter(|(taken, _)| is_stalled(*taken));
        let stalled: usize = stalled.map(|(_, bytes)| bytes).sum();
        needed <= limits.answer_bytes_in_total.saturating_sub(stalled)
    }
}

/// The kind of request that an answer belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Read,
    Write,
}

/// The bytes of one answer, returned on drop.
#[derive(Debug)]
pub(crate) struct AnswerPermit {
    quota: Arc<AnswerQuota>,
    limits: Arc<Limits>,
    /// The most that this answer may have by itself.
    most: usize,
    purpose: Purpose,
    held: Mutex<Held>,
}

// Stores catch the panics of queries and operations. A permit is valid after any of its steps.
impl RefUnwindSafe for AnswerPermit {}

#[derive(Debug, Default)]
struct Held {
    /// The size of the answer so far.
    used: usize,
    /// The largest size at which it has failed.
    needed: usize,
    share: Share,
}

/// What an answer has taken from the quota. Returning it wakes other tasks, so it leaves the lock first.
#[derive(Debug, Default)]
struct Share {
    bytes: usize,
    retry: Option<OwnedSemaphorePermit>,
    turn: Option<OwnedSemaphorePermit>,
    is_sending: bool,
}

impl AnswerPermit {
    /// For a call that returns each key once, and so no more than the store has.
    pub(crate) fn of_call(
        quota: &Arc<AnswerQuota>,
        limits: &Arc<Limits>,
        purpose: Purpose,
    ) -> Arc<Self> {
        Self::new(quota, limits, purpose, usize::MAX)
    }

    /// For a transaction, which can read a key many times.
    pub(crate) fn of_txn(
        quota: &Arc<AnswerQuota>,
        limits: &Arc<Limits>,
        purpose: Purpose,
    ) -> Arc<Self> {
        Self::new(quota, limits, purpose, limits.txn_answer_bytes)
    }

    fn new(
        quota: &Arc<AnswerQuota>,
        limits: &Arc<Limits>,
        purpose: Purpose,
        most: usize,
    ) -> Arc<Self> {
        Arc::new(Self {
            quota: Arc::clone(quota),
            limits: Arc::clone(limits),
            most,
            purpose,
            held: Mutex::default(),
        })
    }

    /// Counts a key that the answer returns, with its value.
    pub(crate) fn add(&self, kv: &KeyValue) -> Result<(), RequestError> {
        self.add_bytes(size(&kv.key, &kv.value))
    }

    pub(crate) fn add_bytes(&self, bytes: usize) -> Result<(), RequestError> {
        let mut held = self.held.lock();
        held.used += bytes;
        let used = held.used;
        if used > self.most {
            return Err(RequestError::AnswerTooLarge);
        }
        let share = &mut held.share;
        if used <= ALWAYS_GIVEN.max(share.bytes) {
            return Ok(());
        }
        let total = self.limits.answer_bytes_in_total;
        let limit = match self.purpose {
            Purpose::Read => total,
            Purpose::Write => total.saturating_add(self.limits.answer_bytes_for_writes),
        };
        if share.turn.is_none() && self.quota.try_take(used - share.bytes, limit) {
            share.bytes = used;
            return Ok(());
        }
        let turn = share.turn.take().or_else(|| self.try_turn(used));
        if turn.is_some() && used <= self.limits.answer_bytes_alone {
            let left = mem::replace(
                share,
                Share {
                    turn,
                    ..Share::default()
                },
            );
            drop(held);
            self.give_back(left);
            return Ok(());
        }
        // The bytes return at once, so that the reads beside this one do not fail too.
        let left = Share {
            turn,
            ..mem::take(share)
        };
        held.needed = held.needed.max(used);
        drop(held);
        self.give_back(left);
        Err(RequestError::TooManyRequests)
    }

    fn try_turn(&self, used: usize) -> Option<OwnedSemaphorePermit> {
        if used > self.limits.answer_bytes_alone {
            return None;
        }
        Arc::clone(&self.quota.turn).try_acquire_owned().ok()
    }

    /// Notes a key that the answer does not return after all.
    pub(super) fn remove(&self, kv: &KeyValue) {
        self.held.lock().used -= size(&kv.key, &kv.value);
    }

    /// Waits until an answer that has failed is worth another read. It holds nothing meanwhile.
    pub(crate) async fn wait(&self) -> Result<(), RequestError> {
        self.release();
        let needed = self.held.lock().needed;
        let limits = &*self.limits;
        let turn = Arc::clone(&self.quota.turn).acquire_owned();
        let (retry, turn) = tokio::select! {
            biased;
            Ok(retry) = self.quota.wait_for_bytes(needed, limits.answer_bytes_in_total) => (Some(retry), None),
            Ok(turn) = turn, if needed <= limits.answer_bytes_alone => (None, Some(turn)),
            () = self.quota.wait_for_stall(needed, limits) => return Err(RequestError::TooManyRequests),
        };
        self.held.lock().share = Share {
            retry,
            turn,
            ..Share::default()
        };
        Ok(())
    }

    /// Ends the counting, and returns what the answer does not need.
    ///
    /// From here on, the answer stalls unless it moves. That holds even if its caller never comes to fetch it.
    pub(crate) fn end(&self, is_complete: bool) {
        if !is_complete {
            return self.release();
        }
        let mut held = self.held.lock();
        let bytes = held.share.bytes.saturating_sub(held.used);
        held.share.bytes -= bytes;
        held.needed = 0;
        let retry = held.share.retry.take();
        drop(held);
        self.give_back(Share {
            bytes,
            retry,
            ..Share::default()
        });
        self.note_sending();
    }

    /// Notes that the answer waits for its client, which has taken all earlier parts.
    pub(crate) fn note_sending(&self) {
        let share = &mut self.held.lock().share;
        if share.turn.is_some() {
            self.quota.sending.lock().with_turn = Some(Instant::now());
        } else if share.bytes > 0 {
            let entry = (Instant::now(), share.bytes);
            self.quota
                .sending
                .lock()
                .counted
                .insert(self.address(), entry);
        } else {
            return;
        }
        share.is_sending = true;
    }

    /// Returns what was counted so far, because there is no such answer any more.
    pub(crate) fn release(&self) {
        let mut held = self.held.lock();
        held.used = 0;
        let share = mem::take(&mut held.share);
        drop(held);
        self.give_back(share);
    }

    fn give_back(&self, share: Share) {
        if share.is_sending {
            let mut sending = self.quota.sending.lock();
            sending.counted.remove(&self.address());
            sending.with_turn.take_if(|_| share.turn.is_some());
        }
        if share.bytes > 0 {
            self.quota.bytes.fetch_sub(share.bytes, Relaxed);
            self.quota.freed.notify_waiters();
        }
        // The next read that starts over must see these bytes.
        drop(share);
    }

    fn address(&self) -> usize {
        ptr::from_ref(self).addr()
    }
}

impl Drop for AnswerPermit {
    fn drop(&mut self) {
        self.release();
    }
}

/// The memory that a key of an answer takes, with its value.
pub(super) fn size(key: &[u8], value: &[u8]) -> usize {
    size_of::<KeyValue>() + key.len() + value.len()
}
