//! The requests that share one key in the line of a lock or an election.
//!
//! A client that retries with the same lease gets the same key, perhaps before the server has noticed the end of its
//! first request. That request must not delete the key under the retry, or two clients would hold the lock.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

/// The keys that requests of this server work with.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claims(Arc<Mutex<HashMap<Bytes, Weak<RwLock<Shared>>>>>);

/// Each request reads it, and the deletion of the key writes it.
#[derive(Debug)]
struct Shared {
    claims: Claims,
    key: Bytes,
    /// The revisions that created the newest key that has waited, and the newest one that a client has got.
    waited: AtomicI64,
    granted: AtomicI64,
}

/// While it exists, no other request deletes its key.
#[derive(Debug)]
pub(crate) struct Claim(OwnedRwLockReadGuard<Shared>);

impl Claims {
    /// Claims a key. Waits for a deletion that has begun.
    pub(crate) async fn claim(&self, key: &Bytes) -> Claim {
        Claim(self.share(key).read_owned().await)
    }

    fn share(&self, key: &Bytes) -> Arc<RwLock<Shared>> {
        let mut by_key = self.0.lock();
        let known = by_key.entry(key.clone()).or_default();
        known.upgrade().unwrap_or_else(|| {
            let shared = Arc::new(RwLock::new(Shared {
                claims: self.clone(),
                key: key.clone(),
                waited: AtomicI64::new(0),
                granted: AtomicI64::new(0),
            }));
            *known = Arc::downgrade(&shared);
            shared
        })
    }
}

impl Claim {
    /// Notes that no client holds the key that this revision created.
    pub(crate) fn wait(&self, created: i64) {
        self.0.waited.fetch_max(created, Ordering::Relaxed);
    }

    /// Notes that a client gets that key.
    pub(crate) fn grant(&self, created: i64) {
        self.0.granted.fetch_max(created, Ordering::Relaxed);
    }

    /// Ends the claim. The last one returns the revision of a key that no client has got, and a guard that keeps new
    /// claims waiting until that key is deleted.
    pub(crate) fn release(self) -> Option<(i64, impl Send + use<>)> {
        let shared = Arc::clone(OwnedRwLockReadGuard::rwlock(&self.0));
        drop(self);
        let mut shared = shared.try_write_owned().ok()?;
        let waited = std::mem::take(shared.waited.get_mut());
        (waited > *shared.granted.get_mut()).then_some((waited, shared))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let mut by_key = self.claims.0.lock();
        let known = by_key.get(&self.key);
        if known.is_some_and(|known| known.strong_count() == 0) {
            by_key.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test]
    async fn only_the_last_request_deletes_an_ungranted_key() {
        let (claims, key) = (Claims::default(), Bytes::from("l/7"));
        for is_granted in [false, true] {
            let (first, retry) = (claims.claim(&key).await, claims.claim(&key).await);
            first.wait(5);
            if is_granted {
                retry.grant(5);
            }
            assert!(retry.release().is_none());
            let deleted = first.release().map(|(created, _)| created);
            assert_eq!(deleted, (!is_granted).then_some(5));
            assert!(claims.0.lock().is_empty());
        }
    }

    #[tokio::test]
    async fn a_retry_waits_for_the_deletion() {
        let (claims, key) = (Claims::default(), Bytes::from("l/7"));
        let first = claims.claim(&key).await;
        first.wait(5);
        let deleting = first.release();
        let mut retry = pin!(claims.claim(&key));
        let mut cx = Context::from_waker(Waker::noop());
        assert!(retry.as_mut().poll(&mut cx).is_pending());
        drop(deleting);
        assert!(retry.await.release().is_none());
    }
}
