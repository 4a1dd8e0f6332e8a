//! Sending a snapshot without making the store wait for its client.
//!
//! While the snapshot reads the store, redb reuses no replaced page, and each put adds about three to the data file. So
//! once a client pauses, the rest of its snapshot goes into a [`Spool`] at full speed, and the read ends.

use std::fmt::Display;
use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use flume::Sender;
use kvwatch_etcd::StoreError;

use super::spool::Spool;
use super::turns::Turn;
use super::whole::Backup;
use crate::store::disk::Disk;
use crate::store::disk::space::{has_free, needed_space};

/// The bytes of a part.
const PART: usize = 256 * 1024;

/// One snapshot's way to its client.
pub(super) struct Delivery<D> {
    client: Sender<Bytes>,
    turn: Turn,
    disk: D,
    directory: PathBuf,
    spool: Option<Spool>,
}

impl<D: Disk> Delivery<D> {
    /// `directory` is the place for a spool, on `disk`.
    pub(super) fn new(client: Sender<Bytes>, turn: Turn, disk: D, directory: PathBuf) -> Self {
        Self {
            client,
            turn,
            disk,
            directory,
            spool: None,
        }
    }

    /// Sends or spools the whole snapshot, and ends its read of the store.
    pub(super) fn write(&mut self, backup: Backup) -> Result<(), StoreError> {
        // A complete spool leaves the snapshot's size free once more, for a client that saves it on the same disk.
        let needed = 2 * backup.bytes();
        let mut part = BytesMut::with_capacity(PART);
        backup.write(&mut |mut bytes| {
            while !bytes.is_empty() {
                let (next, rest) = bytes.split_at(bytes.len().min(PART - part.len()));
                part.extend_from_slice(next);
                bytes = rest;
                if part.len() == PART {
                    self.push(part.split().freeze(), needed)?;
                    part.reserve(PART);
                }
            }
            Ok(())
        })?;
        self.push(part.freeze(), needed)
    }

    /// Waits until the client has taken the spooled parts, and frees their space.
    pub(super) fn flush(&mut self) -> Result<(), StoreError> {
        if let Some(mut spool) = self.spool.take() {
            while let Some(part) = spool.pop().map_err(StoreError::failed)? {
                self.turn
                    .send(&self.client, part, || check_space(&self.disk))?;
            }
        }
        Ok(())
    }

    /// Sends a part. A spool begins only if `needed` bytes are free beside the [`reserve`].
    fn push(&mut self, mut part: Bytes, needed: u64) -> Result<(), StoreError> {
        if self.spool.is_none() {
            let Some(unsent) = self.turn.offer(&self.client, part)? else {
                return Ok(());
            };
            part = unsent;
            if self.turn.may_spool() && has_free(&self.disk, needed + reserve(&self.disk)) {
                self.spool = Spool::create_in(&self.directory).ok();
            }
        }
        let Some(spool) = &mut self.spool else {
            return self.turn.send(&self.client, part, || Ok(()));
        };
        check_space(&self.disk)?;
        if let Err(error) = spool.push(&part) {
            // The system does not report every limit, such as a user's quota. Writes need this space back at once.
            self.turn.forbid_spools();
            return Err(cannot_spool(error));
        }
        // Sending also notices a client that has left.
        while (!self.client.is_full() || self.client.is_disconnected())
            && let Some(part) = spool.pop().map_err(StoreError::failed)?
        {
            self.turn
                .send(&self.client, part, || check_space(&self.disk))?;
        }
        Ok(())
    }
}

/// The free space that a spool leaves to writes: enough for their next checkpoint, and to continue after it.
fn reserve(disk: &dyn Disk) -> u64 {
    2 * needed_space(disk)
}

/// Fails if the spool must give its space back.
fn check_space(disk: &dyn Disk) -> Result<(), StoreError> {
    if has_free(disk, reserve(disk)) {
        return Ok(());
    }
    Err(cannot_spool("writes need the space"))
}

fn cannot_spool(cause: impl Display) -> StoreError {
    StoreError::failed(format!(
        "cannot buffer the snapshot on disk ({cause}): request it again"
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::{env, thread};

    use flume::Receiver;
    use kvwatch_etcd::Store as _;

    use super::*;
    use crate::store::export::turns::Turns;
    use crate::store::faults::upkeep::{filled, puts};
    use crate::store::faults::{BLOCK, MemoryDisk};

    async fn delivery(disk: &MemoryDisk) -> (Delivery<MemoryDisk>, Receiver<Bytes>) {
        let turn = Arc::new(Turns::default()).take().await.unwrap();
        let (sender, client) = flume::bounded(1);
        (
            Delivery::new(sender, turn, disk.clone(), env::temp_dir()),
            client,
        )
    }

    #[tokio::test]
    async fn paused_snapshot_costs_two_pages_per_put() {
        const KEYS: usize = 60_000;
        const PUTS: usize = 2000;
        let disk = MemoryDisk::default();
        let store = filled(&disk, &puts(0..KEYS, 64));
        let backup = || Backup::of(&store.database()).unwrap();
        let mut expected = Vec::new();
        let collect = &mut |bytes: &[u8]| {
            expected.extend_from_slice(bytes);
            Ok(())
        };
        backup().write(collect).unwrap();
        disk.leave(1 << 30);
        let free = disk.free().unwrap();

        let (mut delivery, client) = delivery(&disk).await;
        delivery.write(backup()).unwrap();
        let mut rng = fastrand::Rng::with_seed(1);
        for put in puts((0..PUTS).map(|_| rng.usize(..KEYS)), 64) {
            assert!(store.write(put).await.is_ok());
        }
        store.stop().unwrap();
        let grown = free.saturating_sub(disk.free().unwrap());
        assert!(grown <= (2 * PUTS * BLOCK) as u64, "{grown} bytes");

        thread::spawn(move || delivery.flush().unwrap());
        assert!(Vec::from_iter(client).concat() == expected);
    }

    #[tokio::test]
    async fn spool_gives_its_space_back_to_writes() {
        let disk = MemoryDisk::default();
        let (mut delivery, client) = delivery(&disk).await;
        for part in ["a", "b"] {
            delivery.push(part.into(), 0).unwrap();
        }
        disk.leave(needed_space(&disk));
        assert!(matches!(
            delivery.push("c".into(), 0),
            Err(StoreError::Failed(_))
        ));
        assert_eq!(client.recv().unwrap(), "a");
        assert!(matches!(delivery.flush(), Err(StoreError::Failed(_))));
        assert!(delivery.spool.is_none());
    }

    #[tokio::test]
    async fn spooling_ends_when_the_client_leaves() {
        let (mut delivery, client) = delivery(&MemoryDisk::default()).await;
        for part in ["a", "b"] {
            delivery.push(part.into(), 0).unwrap();
        }
        drop(client);
        assert!(matches!(
            delivery.push("c".into(), 0),
            Err(StoreError::Closed)
        ));
    }
}
