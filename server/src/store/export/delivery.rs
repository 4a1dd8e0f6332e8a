//! Sending a snapshot without making the store wait for its client.
//!
//! While the snapshot reads the store, redb reuses no replaced page, and each put adds about three to the data file. So
//! once a client pauses, the rest of its snapshot goes into a [`Spool`] at full speed, and the read ends. Either way, a
//! snapshot is cancelled before it takes the space that writes need.

use std::path::PathBuf;

use bytes::{Bytes, BytesMut};
use flume::Sender;
use kvwatch_etcd::StoreError;

use super::spool::Spool;
use super::turns::Turn;
use super::whole::Backup;
use crate::store::disk::space::{disk_usage, has_free, needed_space};
use crate::store::disk::{DATA, Disk, is_full};

/// The bytes of a part.
const PART: usize = 256 * 1024;

/// One snapshot's way to its client.
pub(super) struct Delivery<D> {
    client: Sender<Bytes>,
    turn: Turn,
    space: Space<D>,
    spool: Option<Spool>,
}

impl<D: Disk> Delivery<D> {
    /// `directory` holds the store, on `disk`.
    pub(super) fn new(client: Sender<Bytes>, turn: Turn, disk: D, directory: PathBuf) -> Self {
        let space = Space {
            disk,
            data_bytes: disk_usage(&directory.join(DATA)),
            directory,
        };
        Self {
            client,
            turn,
            space,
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
                    .send(&self.client, part, || self.space.check_spool())?;
            }
        }
        Ok(())
    }

    /// Sends a part. A spool begins only if `needed` bytes are spare.
    fn push(&mut self, mut part: Bytes, needed: u64) -> Result<(), StoreError> {
        if self.spool.is_none() {
            self.space.check_read()?;
            let Some(unsent) = self.turn.offer(&self.client, part)? else {
                return Ok(());
            };
            part = unsent;
            if self.turn.may_spool() && self.space.has_spare(needed) {
                self.spool = Spool::create_in(&self.space.directory).ok();
            }
        }
        let Some(spool) = &mut self.spool else {
            return self
                .turn
                .send(&self.client, part, || self.space.check_read());
        };
        self.space.check_spool()?;
        if let Err(error) = spool.push(&part) {
            // The system does not report every limit, such as a user's quota. Writes need this space back at once.
            self.turn.forbid_spools();
            return Err(if is_full(&error) {
                no_space()
            } else {
                StoreError::failed(error)
            });
        }
        // Sending also notices a client that has left.
        while (!self.client.is_full() || self.client.is_disconnected())
            && let Some(part) = spool.pop().map_err(StoreError::failed)?
        {
            self.turn
                .send(&self.client, part, || self.space.check_spool())?;
        }
        Ok(())
    }
}

/// The disk that a snapshot shares with writes.
struct Space<D> {
    disk: D,
    directory: PathBuf,
    /// The size of the data file when the delivery began.
    data_bytes: u64,
}

impl<D: Disk> Space<D> {
    /// Whether so many bytes are free, beside enough for the next checkpoint and for writes after it.
    fn has_spare(&self, bytes: u64) -> bool {
        has_free(&self.disk, bytes + 2 * needed_space(&self.disk))
    }

    /// Fails if the spool must give its space back.
    fn check_spool(&self) -> Result<(), StoreError> {
        self.has_spare(0).then_some(()).ok_or_else(no_space)
    }

    /// Fails if the read of the store must end. Without writes it takes no space, so a full store can be backed up.
    fn check_read(&self) -> Result<(), StoreError> {
        if self.has_spare(0) || disk_usage(&self.directory.join(DATA)) <= self.data_bytes {
            return Ok(());
        }
        Err(no_space())
    }
}

fn no_space() -> StoreError {
    tracing::warn!(
        "cancelled a snapshot, because writes need the disk's space: free some, or request it again"
    );
    StoreError::Full
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::{env, fs, thread};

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
            Err(StoreError::Full)
        ));
        assert_eq!(client.recv().unwrap(), "a");
        assert!(matches!(delivery.flush(), Err(StoreError::Full)));
        assert!(delivery.spool.is_none());
    }

    #[tokio::test]
    async fn growth_on_a_full_disk_ends_the_read() {
        let directory = tempfile::tempdir().unwrap();
        let disk = MemoryDisk::default();
        disk.leave(0);
        let turn = Arc::new(Turns::default()).take().await.unwrap();
        let (sender, _client) = flume::unbounded();
        let mut delivery = Delivery::new(sender, turn, disk, directory.path().to_owned());
        delivery.push("a".into(), 0).unwrap();
        fs::write(directory.path().join(DATA), [1; BLOCK]).unwrap();
        assert!(matches!(
            delivery.push("b".into(), 0),
            Err(StoreError::Full)
        ));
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
