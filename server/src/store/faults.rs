//! Tests on a disk that fails, loses power, or returns what was never written.
//!
//! [`MemoryDisk`] stands below redb and the journal. It keeps the log of their writes, from which
//! [`after_power_failure`](MemoryDisk::after_power_failure) makes what a real disk may hold.

mod cached_file;
mod cached_folder;
mod damage;
mod errors;
mod failed_sync;
mod full_disk;
mod migration;
mod model;
mod power;
pub(crate) mod upkeep;

use std::collections::BTreeSet;
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;

use fastrand::Rng;
use kvwatch::Revision;
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
use kvwatch_etcd::wire::etcdserverpb::lease_server::Lease as _;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, PutRequest, RequestOp, TxnRequest,
};
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_etcd::{Etcd, KeyRange, Operation, ReadTransaction, StoreError};
use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use self::cached_file::CachedFile;
use self::cached_folder::{Access, CachedFolder, Content};
use super::Store;
use super::disk::Disk;
use super::open_error::OpenError;
use super::options::StoreOptions;
use super::view::ReadView;
use crate::error::catch;

/// A file takes room on the disk in blocks of so many bytes, once something is written there.
pub(crate) const BLOCK: usize = 4096;

/// A disk in memory. Its clones are the same disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryDisk(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// What the disk held at first.
    start: CachedFolder,
    folder: CachedFolder,
    log: Vec<Access>,
    failing: Option<Failing>,
    /// The number of syncs so far.
    syncs: usize,
    /// Which syncs fail, by their number, and how.
    failing_syncs: Option<Failing>,
    /// The blocks of each file that have room on the disk.
    blocks: BTreeSet<(String, usize)>,
    /// The most blocks that the disk has room for, if there is an end.
    max_blocks: Option<usize>,
    /// The disk does not tell that.
    hides_room: bool,
}

/// Which accesses fail, by their number, and how.
#[derive(Clone, Debug)]
struct Failing {
    accesses: Range<usize>,
    kind: io::ErrorKind,
}

impl MemoryDisk {
    fn of(files: Content) -> Self {
        let folder = CachedFolder::of(files);
        let state = State {
            start: folder.clone(),
            folder,
            ..State::default()
        };
        Self(Arc::new(Mutex::new(state)))
    }

    fn content(&self) -> Content {
        self.0.lock().folder.content()
    }

    /// The number of accesses so far.
    fn accesses(&self) -> usize {
        self.0.lock().log.len()
    }

    /// The file that the access with this number was for.
    fn accessed_file(&self, at: usize) -> String {
        self.0.lock().log[at].file().to_owned()
    }

    fn fail(&self, failing: Option<Failing>) {
        self.0.lock().failing = failing;
    }

    fn fail_once(&self, access: usize, kind: io::ErrorKind) {
        let accesses = access..access + 1;
        self.fail(Some(Failing { accesses, kind }));
    }

    /// Syncs fail, by their number from now on.
    fn fail_syncs(&self, syncs: Range<usize>, kind: io::ErrorKind) {
        let mut state = self.0.lock();
        let accesses = state.syncs + syncs.start..state.syncs.saturating_add(syncs.end);
        state.failing_syncs = Some(Failing { accesses, kind });
    }

    /// Other programs leave room for so many bytes.
    pub(crate) fn leave(&self, bytes: u64) {
        let mut state = self.0.lock();
        state.max_blocks = Some(state.blocks.len() + (bytes as usize).div_ceil(BLOCK));
    }

    /// Does not tell how much room is left.
    fn hide_room(&self) {
        self.0.lock().hides_room = true;
    }

    /// The disk as the server leaves it if it is killed now.
    pub(crate) fn after_kill(&self) -> Self {
        let state = self.0.lock();
        let left = State {
            start: state.folder.clone(),
            folder: state.folder.clone(),
            blocks: state.blocks.clone(),
            max_blocks: state.max_blocks,
            ..State::default()
        };
        Self(Arc::new(Mutex::new(left)))
    }

    /// What the disk may hold if the power fails after the first `accesses` accesses. Everything that
    /// was synced is there. Of the rest, each sector may be.
    fn after_power_failure(&self, accesses: usize, rng: &mut Rng) -> Self {
        let state = self.0.lock();
        let folder = if accesses == state.log.len() {
            state.folder.clone()
        } else {
            let mut folder = state.start.clone();
            for access in &state.log[..accesses] {
                folder.apply(access);
            }
            folder
        };
        Self::of(folder.after_power_failure(rng))
    }

    /// Logs an access and applies it, unless it is to fail.
    fn access(&self, access: Access) -> io::Result<()> {
        let mut state = self.0.lock();
        if let Some(kind) = state.failure(&access) {
            // It counts, so that a limited number fails.
            let seed = state.log.len() as u64;
            state.apply(access.failed(seed));
            return Err(kind.into());
        }
        match &access {
            Access::Write(name, offset, data) => {
                state.allocate(name, *offset..offset + data.len())?;
            }
            Access::SetLength(name, length) => {
                let end = length.div_ceil(BLOCK);
                let is_kept = |block: &(String, usize)| block.0 != *name || block.1 < end;
                state.blocks.retain(is_kept);
            }
            _ => {}
        }
        state.apply(access);
        Ok(())
    }
}

impl State {
    fn apply(&mut self, access: Access) {
        self.folder.apply(&access);
        self.log.push(access);
    }

    /// Why the next access fails, if it does.
    fn failure(&mut self, access: &Access) -> Option<io::ErrorKind> {
        let of = |failing: &Option<Failing>, number| {
            let failing = failing.as_ref()?;
            failing.accesses.contains(&number).then_some(failing.kind)
        };
        let failure = of(&self.failing, self.log.len());
        if !access.is_sync() {
            return failure;
        }
        self.syncs += 1;
        failure.or(of(&self.failing_syncs, self.syncs - 1))
    }

    /// Takes the blocks for bytes of a file, one by one until none is left.
    fn allocate(&mut self, name: &str, bytes: Range<usize>) -> io::Result<()> {
        for block in bytes.start / BLOCK..bytes.end.div_ceil(BLOCK) {
            let is_new = self.blocks.insert((name.to_owned(), block));
            if is_new && self.max_blocks.is_some_and(|most| self.blocks.len() > most) {
                self.blocks.remove(&(name.to_owned(), block));
                return Err(io::ErrorKind::StorageFull.into());
            }
        }
        Ok(())
    }
}

impl Disk for MemoryDisk {
    type File = MemoryFile;

    fn open(&self, name: &str) -> io::Result<MemoryFile> {
        let name = name.to_owned();
        let mut state = self.0.lock();
        if state.folder.file(&name).is_none() {
            state.apply(Access::Create(name.clone()));
        }
        let disk = self.clone();
        Ok(MemoryFile { disk, name })
    }

    fn drop_cache(&self, name: &str) -> io::Result<()> {
        self.access(Access::DropCache(name.to_owned()))
    }

    fn sync_names(&self) -> io::Result<()> {
        self.access(Access::SyncNames)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.access(Access::Remove(name.to_owned()))
    }

    fn length(&self, name: &str) -> u64 {
        let state = self.0.lock();
        let file = state.folder.file(name);
        file.map_or(0, |file| file.content().len() as u64)
    }

    fn free(&self) -> Option<u64> {
        let state = self.0.lock();
        let most = state.max_blocks.filter(|_| !state.hides_room);
        let free = most?.saturating_sub(state.blocks.len());
        Some((free * BLOCK) as u64)
    }
}

#[derive(Debug)]
pub(crate) struct MemoryFile {
    disk: MemoryDisk,
    name: String,
}

impl StorageBackend for MemoryFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.disk.length(&self.name))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let state = self.disk.0.lock();
        let file = state.folder.file(&self.name);
        let file = file.map(CachedFile::content).unwrap_or_default();
        let from = usize::try_from(offset).ok().and_then(|at| file.get(at..));
        let from = from.and_then(|rest| rest.get(..out.len()));
        let found = from.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof));
        out.copy_from_slice(found?);
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        Ok(self
            .disk
            .access(Access::SetLength(self.name.clone(), length as usize))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.disk.access(Access::Sync(self.name.clone()))?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.disk.access(Access::Write(
            self.name.clone(),
            offset as usize,
            data.to_vec(),
        ))?;
        Ok(())
    }
}

/// Opens the store on a disk.
pub(crate) fn open(disk: &MemoryDisk) -> Result<Store, OpenError> {
    open_with(disk, &StoreOptions::default())
}

fn open_with(disk: &MemoryDisk, options: &StoreOptions) -> Result<Store, OpenError> {
    Store::open_on(disk.clone(), Path::new("memory"), options)
}

pub(crate) fn put(key: &str, value: &str) -> Operation {
    let request = PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    };
    Operation::put(request).expect("a valid put")
}

pub(crate) async fn grant(store: &Arc<Store>, id: i64, ttl: i64) {
    let etcd = Etcd::builder(store.hub(), Arc::clone(store)).build();
    let request = tonic::Request::new(LeaseGrantRequest { ttl, id });
    etcd.lease_grant(request).await.expect("a new lease");
}

/// Compacts a store, and waits until the space is free.
pub(crate) async fn compact(store: &Arc<Store>, revision: i64) {
    let etcd = Etcd::builder(store.hub(), Arc::clone(store)).build();
    let compaction = CompactionRequest {
        revision,
        physical: true,
    };
    let compacted = etcd.compact(tonic::Request::new(compaction)).await;
    compacted.expect("it is not compacted yet");
}

/// Puts all these keys in one transaction. They keep their values if `ignore_value` is set.
pub(crate) fn put_all(keys: Range<usize>, ignore_value: bool) -> tonic::Request<TxnRequest> {
    let put = |nth: usize| RequestOp {
        request: Some(Request::RequestPut(PutRequest {
            key: nth.to_string().into(),
            ignore_value,
            ..PutRequest::default()
        })),
    };
    tonic::Request::new(TxnRequest {
        success: keys.map(put).collect(),
        ..TxnRequest::default()
    })
}

fn assert_keys_are_counted(store: &Store) {
    let snapshot = ReadView::of(&store.database()).unwrap();
    let (all, mut keys) = (KeyRange::all(), 0);
    let read = snapshot.scan(&all, snapshot.revision(), &mut |_| {
        keys += 1;
        ControlFlow::Continue(())
    });
    read.unwrap();
    assert_eq!(snapshot.count(&all, snapshot.revision()).unwrap(), keys);
}

/// Reads a key as it is now, or was at a revision.
pub(crate) fn get(
    store: &Store,
    key: &str,
    revision: Option<Revision>,
) -> Result<Option<KeyValue>, StoreError> {
    catch(|| {
        let snapshot = ReadView::of(&store.database())?;
        let revision = revision.unwrap_or(snapshot.revision());
        snapshot.get(&key.to_owned().into(), revision)
    })
}
