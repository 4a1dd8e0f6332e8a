//! A snapshot on its way to a client.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use flume::SendTimeoutError;
use flume::r#async::RecvStream;
use futures_core::Stream;
use kvwatch_etcd::{SnapshotFile, StoreError};
use redb5::Database;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::whole::Backup;
use crate::error::{catch, run_blocking};

/// The bytes of a part.
const PART: usize = 256 * 1024;
/// The parts that wait for a slow client.
const PARTS: usize = 2;
/// The snapshots that are made at a time; others wait. Each has keys in memory.
const SNAPSHOTS: usize = 2;
/// How long a client may read nothing while other snapshots wait for its turn.
const CONTENDED_PAUSE: Duration = Duration::from_secs(5);
/// How long it may read nothing otherwise. The data file cannot reuse the pages of its snapshot meanwhile.
const LONGEST_PAUSE: Duration = Duration::from_secs(600);

/// The turns that snapshots take.
pub(crate) struct Turns {
    permits: Arc<Semaphore>,
    waiting: AtomicUsize,
}

impl Default for Turns {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(SNAPSHOTS)),
            waiting: AtomicUsize::new(0),
        }
    }
}

impl Turns {
    async fn take(&self) -> Result<OwnedSemaphorePermit, StoreError> {
        struct Waiting<'w>(&'w AtomicUsize);

        impl Drop for Waiting<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }

        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = Waiting(&self.waiting);
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        permit.map_err(|_| StoreError::Closed)
    }

    /// Sends a part, unless the client has left or pauses for too long.
    fn send(&self, parts: &flume::Sender<Bytes>, mut part: Bytes) -> Result<(), StoreError> {
        let start = Instant::now();
        loop {
            part = match parts.send_timeout(part, CONTENDED_PAUSE) {
                Ok(()) => return Ok(()),
                Err(SendTimeoutError::Disconnected(_)) => return Err(StoreError::Closed),
                Err(SendTimeoutError::Timeout(part)) => part,
            };
            let paused = start.elapsed();
            if self.waiting.load(Ordering::Relaxed) > 0 || paused >= LONGEST_PAUSE {
                tracing::warn!(
                    ?paused,
                    "cancelled a snapshot that its client does not read"
                );
                return Err(StoreError::Busy);
            }
        }
    }
}

/// Makes a snapshot of the newest state, part by part as the client takes them. It ends with
/// [`StoreError::Busy`] if the client stops reading.
pub(crate) async fn stream(
    database: Arc<Database>,
    turns: Arc<Turns>,
) -> Result<SnapshotFile, StoreError> {
    let permit = turns.take().await?;
    let (backup, permit) = run_blocking(move || Ok((Backup::of(&database)?, permit))).await?;
    if let Some(warning) = backup.warning() {
        tracing::warn!("{warning}");
    }
    let bytes = backup.bytes();
    let (sender, parts) = flume::bounded(PARTS);
    let (fail, failure) = oneshot::channel();
    tokio::task::spawn_blocking(move || {
        if let Err(error) = catch(|| write(backup, |part| turns.send(&sender, part))) {
            // If the client has left, nobody needs to know.
            drop(fail.send(error));
        }
        drop((sender, permit));
    });
    let parts = parts.into_stream();
    Ok(SnapshotFile::new(bytes, Parts { parts, failure }))
}

fn write(backup: Backup, send: impl Fn(Bytes) -> Result<(), StoreError>) -> Result<(), StoreError> {
    let mut part = BytesMut::with_capacity(PART);
    backup.write(&mut |mut bytes| {
        while !bytes.is_empty() {
            let (next, rest) = bytes.split_at(bytes.len().min(PART - part.len()));
            part.extend_from_slice(next);
            bytes = rest;
            if part.len() == PART {
                send(part.split().freeze())?;
                part.reserve(PART);
            }
        }
        Ok(())
    })?;
    send(part.freeze())
}

struct Parts {
    parts: RecvStream<'static, Bytes>,
    /// Set before `parts` ends.
    failure: oneshot::Receiver<StoreError>,
}

impl Stream for Parts {
    type Item = Result<Bytes, StoreError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let part = ready!(Pin::new(&mut self.parts).poll_next(cx)).map(Ok);
        Poll::Ready(part.or_else(|| self.failure.try_recv().ok().map(Err)))
    }
}
