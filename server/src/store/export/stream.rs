//! A snapshot on its way to a client.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use flume::r#async::RecvStream;
use futures_core::Stream;
use kvwatch_etcd::{SnapshotFile, StoreError};
use tokio::sync::oneshot;

use super::turns::Turns;
use super::whole::Backup;
use crate::error::{catch, run_blocking};
use crate::store::data_file::DataFile;

/// The bytes of a part.
const PART: usize = 256 * 1024;
/// The parts that wait for a slow client.
const PARTS: usize = 2;

/// Makes a snapshot of the newest state, part by part as the client takes them. It ends with
/// [`StoreError::Busy`] if the client stops reading, or is too slow while others wait.
pub(crate) async fn stream(
    database: Arc<DataFile>,
    turns: Arc<Turns>,
) -> Result<SnapshotFile, StoreError> {
    let turn = turns.take().await?;
    let (backup, mut turn) = run_blocking(move || Ok((Backup::of(&database)?, turn))).await?;
    if let Some(warning) = backup.warning() {
        tracing::warn!("{warning}");
    }
    let bytes = backup.bytes();
    let (sender, parts) = flume::bounded(PARTS);
    let (fail, failure) = oneshot::channel();
    tokio::task::spawn_blocking(move || {
        if let Err(error) = catch(|| write(backup, |part| turn.send(&sender, part))) {
            // If the client has left, nobody needs to know.
            drop(fail.send(error));
        }
        drop((sender, turn));
    });
    let parts = parts.into_stream();
    Ok(SnapshotFile::new(bytes, Parts { parts, failure }))
}

fn write(
    backup: Backup,
    mut send: impl FnMut(Bytes) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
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
