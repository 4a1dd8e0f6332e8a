//! A snapshot on its way to a client.

use std::iter;
use std::path::PathBuf;
use std::sync::Arc;

use kvwatch::Revision;
use kvwatch_etcd::{SnapshotFile, StoreError};
use tokio::sync::oneshot;
use tonic::codegen::tokio_stream::{self, StreamExt as _};

use super::delivery::Delivery;
use super::turns::Turns;
use super::whole::Backup;
use crate::error::{catch, run_blocking};
use crate::store::data_file::DataFile;
use crate::store::disk::Folder;

/// The parts that wait in memory for a slow client.
const PARTS: usize = 2;

/// Makes a snapshot of the newest state, part by part, and returns it with its revision. It ends with
/// [`StoreError::Busy`] if the client stops reading, or is too slow while others wait.
pub(crate) async fn stream(
    database: Arc<DataFile>,
    turns: Arc<Turns>,
    directory: PathBuf,
) -> Result<(SnapshotFile, Revision), StoreError> {
    let turn = turns.take().await?;
    let (backup, turn) = run_blocking(move || Ok((Backup::of(&database)?, turn))).await?;
    if let Some(warning) = backup.warning() {
        tracing::warn!("{warning}");
    }
    let bytes = backup.bytes();
    let revision = backup.revision();
    let (sender, parts) = flume::bounded(PARTS);
    let (fail, mut failure) = oneshot::channel::<StoreError>();
    tokio::task::spawn_blocking(move || {
        let mut delivery = Delivery::new(sender, turn, Folder::existing(&directory), directory);
        if let Err(error) = catch(|| delivery.write(backup)).and_then(|()| delivery.flush()) {
            // If the client has left, nobody needs to know.
            drop(fail.send(error));
        }
        drop(delivery);
    });
    // The failure is sent before `parts` ends, and is read only afterwards.
    let failure = iter::from_fn(move || failure.try_recv().ok().map(Err));
    let parts = parts.into_stream().map(Ok);
    let file = SnapshotFile::new(bytes, parts.chain(tokio_stream::iter(failure)));
    Ok((file, revision))
}
