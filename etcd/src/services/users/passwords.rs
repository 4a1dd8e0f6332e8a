//! Hashes of passwords. They take long on purpose, so they have threads of their own.

use std::sync::{Arc, LazyLock};
use std::thread;

use bcrypt::{BcryptError, HashParts, Version};
use bytes::Bytes;
use tokio::sync::Semaphore;
use tokio::task;

use crate::error::{RequestError, StoreError};
use crate::services::logins::{FailedLogins, MAX_FAILED_LOGINS};

/// The bytes of a password that bcrypt reads.
const SIGNIFICANT_BYTES: usize = 72;

/// How many hashes are computed at a time: half of the machine's cores.
static THREADS: LazyLock<usize> = LazyLock::new(|| {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    (cores / 2).max(1)
});

/// The logins of one user.
pub(super) struct Logins {
    pub(super) failed: FailedLogins,
    /// A login needs a turn before it waits for a thread. However many logins of this user arrive, those of
    /// other users wait for one round of them at most.
    turns: Arc<Semaphore>,
}

impl Default for Logins {
    fn default() -> Self {
        // Running checks count as failed, and must not use up that limit.
        let turns = (*THREADS).min(MAX_FAILED_LOGINS / 2);
        Self {
            failed: FailedLogins::default(),
            turns: Arc::new(Semaphore::new(turns)),
        }
    }
}

/// Computes hashes.
pub(super) struct Passwords {
    cost: u32,
    free_threads: Arc<Semaphore>,
}

impl Passwords {
    pub(super) fn new(cost: u32) -> Self {
        Self {
            cost,
            free_threads: Arc::new(Semaphore::new(*THREADS)),
        }
    }

    /// Hashes a new password, as etcd's backups have it.
    pub(super) async fn hash(&self, password: String) -> Result<Bytes, StoreError> {
        let cost = self.cost;
        let hash = self.run(move || bcrypt::hash_with_result(password, cost));
        let hash: HashParts = hash.await?.map_err(StoreError::failed)?;
        Ok(hash.format_for_version(Version::TwoA).into())
    }

    /// Whether a password has this hash, unless too many were wrong just now.
    pub(super) async fn verify(
        &self,
        password: Vec<u8>,
        hash: Bytes,
        logins: &Arc<Logins>,
    ) -> Result<Result<bool, RequestError>, StoreError> {
        if let Err(refused) = logins.failed.check() {
            return Ok(Err(refused));
        }
        let turn = Arc::clone(&logins.turns).acquire_owned().await;
        let turn = turn.map_err(|_| StoreError::Closed)?;
        let logins = Arc::clone(logins);
        // Counted on the thread, because the client may go away.
        self.run(move || {
            let _turn = turn;
            logins.failed.attempt_slowly(|| matches(&password, &hash))
        })
        .await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, StoreError> {
        let free_threads = Arc::clone(&self.free_threads);
        let thread = free_threads.acquire_owned().await;
        let thread = thread.map_err(|_| StoreError::Closed)?;
        let work = task::spawn_blocking(move || {
            let done = work();
            drop(thread);
            done
        });
        work.await.map_err(|_| StoreError::Closed)
    }
}

/// The part of a password that bcrypt reads. A login that waits for its turn keeps no more.
pub(super) fn significant(password: String) -> Vec<u8> {
    let mut password = password.into_bytes();
    password.truncate(SIGNIFICANT_BYTES);
    // A copy, because an allocator may not shrink a block in place.
    password.as_slice().into()
}

/// An empty password never matches: a client that omits the field must not log in.
fn matches(password: &[u8], hash: &[u8]) -> bool {
    // bcrypt cannot tell NUL bytes from the end of a password.
    if password.iter().all(|byte| *byte == 0) {
        return false;
    }
    let hash = str::from_utf8(hash).unwrap_or_default();
    bcrypt::verify(password, hash).unwrap_or_else(|error: BcryptError| {
        tracing::error!(%error, "the hash of a password is damaged");
        false
    })
}
