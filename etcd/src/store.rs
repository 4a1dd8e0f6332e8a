//! The store that the services read and write.
//!
//! ```text
//!   client ─▶ service ─▶ Operation ─▶ Store::write ─▶ Operation::run(WriteTransaction) ─▶ Answer
//!                        Query ─────▶ Store::read ──▶ Query::run(ReadTransaction) ─────▶ Answer
//! ```
//!
//! [`Query`] and [`Operation`] know etcd's rules: conditions, sorting, limits, errors. The store gives them a
//! view to read from and a transaction to write into, and decides when and on which thread they run.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::LazyLock;

use bytes::Bytes;
use futures_core::Stream;
use kvwatch::{EventRef, Revision};
use prost::Message;

use crate::error::StoreError;
use crate::leases::Leases;
use crate::rules::{Answer, Operation, Query};
use crate::system::SystemRecords;
use crate::wire::mvccpb::Event;

/// A store that etcd's clients can read and write.
///
/// [`write`](Self::write) publishes each change to the hub once it is durable and readable, under the store's
/// own revisions. Clients expect that an empty store is at revision 1
/// ([`Builder::last_commit`](kvwatch::Builder::last_commit)), and that each write adds 1.
///
/// If the store keeps a log of its changes, give it to the hub with
/// [`Builder::replay`](kvwatch::Builder::replay). Watches can then start at any revision that is not
/// compacted.
///
/// When a client cancels a call, the returned future is dropped. The operation may run nevertheless.
///
/// ```
/// use std::sync::Mutex;
///
/// # use std::collections::BTreeMap;
/// # use bytes::Bytes;
/// # use kvwatch::{Builder, Change, Revision};
/// # use kvwatch_etcd::{KeyRange, ReadTransaction, Visitor, WriteTransaction, record};
/// # use kvwatch_etcd::wire::{etcdserverpb::PutRequest, mvccpb::KeyValue};
/// use kvwatch::{EventRef, Publisher};
/// use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError, wire::mvccpb::Event};
///
/// # #[derive(Clone, Default)]
/// # struct Map {
/// #     revision: Revision,
/// #     keys: BTreeMap<Bytes, KeyValue>,
/// #     changes: Vec<Change>,
/// # }
/// # impl ReadTransaction for Map {
/// #     fn revision(&self) -> Revision {
/// #         self.revision
/// #     }
/// #     fn scan(&self, keys: &KeyRange, _: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
/// #         let mut keys = self.keys.range::<[u8], _>(keys.bounds());
/// #         let _ = keys.try_for_each(|(_, kv)| visit(kv.clone()));
/// #         Ok(())
/// #     }
/// # }
/// # impl WriteTransaction for Map {
/// #     fn put(&mut self, kv: KeyValue, _: Option<KeyValue>) -> Result<(), StoreError> {
/// #         self.changes.push(Change::put(kv.key.clone(), kv.value.clone()));
/// #         self.keys.insert(kv.key.clone(), kv);
/// #         Ok(())
/// #     }
/// #     fn delete(&mut self, old: KeyValue) -> Result<(), StoreError> {
/// #         self.keys.remove(&old.key);
/// #         self.changes.push(Change::delete(old.key));
/// #         Ok(())
/// #     }
/// # }
/// /// `Map` is as in the example of `WriteTransaction`, and knows its revision.
/// struct Shared(Mutex<(Map, Publisher)>);
///
/// impl Store for Shared {
///     async fn read(&self, query: Query) -> Result<Answer, StoreError> {
///         query.run(&self.0.lock().unwrap().0)
///     }
///
///     async fn write(&self, operation: Operation) -> Result<Answer, StoreError> {
///         let (map, publisher) = &mut *self.0.lock().unwrap();
///         // If the operation fails, `map` stays as it is.
///         let mut next = map.clone();
///         let answer = operation.run(&mut next)?;
///         if !next.changes.is_empty() {
///             let published = publisher.publish_transaction(next.changes.drain(..));
///             next.revision = published.map_err(StoreError::failed)?;
///         }
///         *map = next;
///         Ok(answer)
///     }
///
///     fn event(&self, event: EventRef<'_>) -> Event {
///         // `Map` publishes plain values. If a store publishes `record::encode(&kv)`, call `record::event`.
///         record::plain_event(event)
///     }
/// }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// #     let (publisher, hub) = Builder::new().start_revision(1).spawn()?;
/// #     let mut watcher = hub.watch("a")?;
/// #     let map = Map { revision: 1, ..Map::default() };
/// #     let store = Shared(Mutex::new((map, publisher)));
/// #     let put = PutRequest { key: "a".into(), ..PutRequest::default() };
/// #     let _answer = store.write(Operation::put(put)?).await?;
/// #     assert_eq!(watcher.recv()?.revision(), 2);
/// #     Ok(())
/// # }
/// ```
pub trait Store: Send + Sync + 'static {
    /// Runs `query` on a view of the store that contains every write answered before.
    ///
    /// # Errors
    /// If the store cannot be read, or is shut down.
    fn read(&self, query: Query) -> impl Future<Output = Result<Answer, StoreError>> + Send;

    /// Runs `operation` in a transaction of its own, in order with all other operations. Returns its answer
    /// once the transaction is durable and published.
    ///
    /// Nothing of an operation may remain if [`Operation::run`] fails. Several operations may share one
    /// commit, each under a revision of its own.
    ///
    /// # Errors
    /// If the store cannot be written, is busy, or is shut down.
    fn write(
        &self,
        operation: Operation,
    ) -> impl Future<Output = Result<Answer, StoreError>> + Send;

    /// Converts a published event to etcd's. A put has its whole [`KeyValue`](crate::wire::mvccpb::KeyValue).
    /// A delete has only its key and, as `mod_revision`, its revision. `prev_kv` is set if the event has a
    /// previous value.
    ///
    /// May be called for each event and each watch that receives the event, so it should not read the store.
    ///
    /// If `mod_revision` is more than 1 above the event's revision, the watch fails instead of sending the event. That
    /// catches most plain values that were read as records.
    ///
    /// Call [`record::plain_event`](crate::record::plain_event) here if the store publishes plain values. Watches then
    /// get no `create_revision`, `version` and lease. To send those too, publish [records](crate::record), and call
    /// [`record::event`](crate::record::event). A store with a form of its own decodes it:
    ///
    /// ```
    /// use bytes::Bytes;
    /// use kvwatch::{EventKind, EventRef, PrevValue};
    /// use kvwatch_etcd::Store;
    /// use kvwatch_etcd::wire::mvccpb::{Event, KeyValue, event::EventType};
    /// use prost::Message;
    /// # use kvwatch::{Builder, Change};
    /// # use kvwatch_etcd::{Answer, Operation, Query, StoreError};
    ///
    /// /// A store that publishes each `KeyValue` as protobuf.
    /// struct Protobuf;
    ///
    /// impl Store for Protobuf {
    ///     fn event(&self, event: EventRef<'_>) -> Event {
    ///         let decode = |value: Bytes| KeyValue::decode(value).expect("a `KeyValue`");
    ///         let deleted = || KeyValue {
    ///             key: event.key_bytes(),
    ///             mod_revision: event.revision().cast_signed(),
    ///             ..KeyValue::default()
    ///         };
    ///         let kind = match event.kind() {
    ///             EventKind::Put => EventType::Put,
    ///             EventKind::Delete => EventType::Delete,
    ///         };
    ///         Event {
    ///             r#type: kind.into(),
    ///             kv: Some(event.value_bytes().map_or_else(deleted, decode)),
    ///             prev_kv: match event.prev_value_bytes() {
    ///                 PrevValue::Value(value) => Some(decode(value)),
    ///                 PrevValue::Absent | PrevValue::Unavailable => None,
    ///             },
    ///         }
    ///     }
    ///     // ..
    /// #     async fn read(&self, _: Query) -> Result<Answer, StoreError> {
    /// #         Err(StoreError::Unsupported)
    /// #     }
    /// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> {
    /// #         Err(StoreError::Unsupported)
    /// #     }
    /// }
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// # let kv = KeyValue { key: "a".into(), version: 3, ..KeyValue::default() };
    /// # publisher.publish_transaction([Change::put("a", kv.encode_to_vec()), Change::delete("a")])?;
    /// # assert_eq!(Protobuf.event(watcher.recv()?.as_ref()).kv, Some(kv));
    /// # assert_eq!(Protobuf.event(watcher.recv()?.as_ref()).kv.unwrap().mod_revision, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    fn event(&self, event: EventRef<'_>) -> Event;

    /// Appends the result of [`event`](Self::event) to `bytes`, encoded as protobuf.
    ///
    /// A store that can encode without building an [`Event`] saves allocations.
    /// [`record::encode_event`](crate::record::encode_event) does it for stores that publish records.
    fn encode_event(&self, event: EventRef<'_>, bytes: &mut Vec<u8>) {
        let event = self.event(event);
        bytes.reserve(event.encoded_len());
        event.encode_raw(bytes);
    }

    /// Returns the leases of the store. Default: none.
    fn leases(&self) -> &Leases {
        static NONE: LazyLock<Leases> = LazyLock::new(Leases::default);
        &NONE
    }

    /// Returns the system records of the store. Default: none.
    fn system_records(&self) -> &SystemRecords {
        static NONE: LazyLock<SystemRecords> = LazyLock::new(SystemRecords::default);
        &NONE
    }

    /// Returns the size of the store. Default: unknown, which `Status` reports as one byte.
    fn size(&self) -> Size {
        Size::default()
    }

    /// Returns the newest state as a file that etcd's tools restore, for `Snapshot`. Writes go on meanwhile.
    /// Default: unsupported.
    ///
    /// Set the file's revision with [`SnapshotFile::with_revision`], so that clients can watch from there.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn snapshot(&self) -> impl Future<Output = Result<SnapshotFile, StoreError>> + Send {
        async { Err(StoreError::Unsupported) }
    }

    /// Returns etcd's hash of the keys at a revision, for `HashKV`. `None` stands for the newest one. Default:
    /// unsupported.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn hash_keys(
        &self,
        revision: Option<Revision>,
    ) -> impl Future<Output = Result<KeysHash, StoreError>> + Send {
        let _ = revision;
        async { Err(StoreError::Unsupported) }
    }

    /// Returns a hash of the whole store, for `Hash`. Default: unsupported.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn hash_all(&self) -> impl Future<Output = Result<u32, StoreError>> + Send {
        async { Err(StoreError::Unsupported) }
    }

    /// Returns [`hash_all`](Self::hash_all) and the revision of the hashed state, for the header of `Hash`.
    ///
    /// Default: no revision. The header then has the hub's revision from before the call, which may be older
    /// than the hashed state.
    ///
    /// ```
    /// use kvwatch_etcd::{Store, StoreError};
    ///
    /// /// Returns `None` if the stores are not known to be at the same revision.
    /// async fn are_equal(a: &impl Store, b: &impl Store) -> Result<Option<bool>, StoreError> {
    ///     let (hash_a, revision_a) = a.hash_all_with_revision().await?;
    ///     let (hash_b, revision_b) = b.hash_all_with_revision().await?;
    ///     Ok((revision_a.is_some() && revision_a == revision_b).then_some(hash_a == hash_b))
    /// }
    /// ```
    ///
    /// # Errors
    /// If the store cannot be read.
    fn hash_all_with_revision(
        &self,
    ) -> impl Future<Output = Result<(u32, Option<Revision>), StoreError>> + Send {
        async { Ok((self.hash_all().await?, None)) }
    }

    /// Gives space on disk back that the store does not use, for `Defragment`. Other calls go on meanwhile.
    /// Default: unsupported.
    ///
    /// # Errors
    /// If the store cannot be written.
    fn defragment(&self) -> impl Future<Output = Result<(), StoreError>> + Send {
        async { Err(StoreError::Unsupported) }
    }

    /// Measures the bytes in use, for a quota that [`size`](Self::size) exceeds. Default: those of `size`.
    ///
    /// # Errors
    /// If the store cannot be read.
    fn used(&self) -> impl Future<Output = Result<u64, StoreError>> + Send {
        let used = self.size().used;
        async move { Ok(used) }
    }

    /// Returns the current faults of the store, one sentence each. `Status` shows them to operators. Default:
    /// none.
    fn errors(&self) -> Vec<String> {
        Vec::new()
    }
}

/// The size of a store, in bytes.
///
/// ```
/// use std::fs::File;
/// use std::io;
///
/// use kvwatch_etcd::Size;
///
/// /// The size of a store in one file, which can use `free` bytes of it again.
/// fn size(file: &File, free: u64) -> io::Result<Size> {
///     let allocated = file.metadata()?.len();
///     let used = allocated - free;
///     Ok(Size { allocated, used })
/// }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The space that the store takes on disk.
    pub allocated: u64,
    /// The part of it that is in use.
    pub used: u64,
}

/// A file on its way to a client, in parts: a database of etcd, with the SHA-256 of it at the end.
///
/// ```
/// use bytes::Bytes;
/// use kvwatch_etcd::{SnapshotFile, StoreError};
///
/// /// A file that was written before.
/// fn stored(parts: Vec<Bytes>) -> SnapshotFile {
///     let bytes = parts.iter().map(|part| part.len() as u64).sum();
///     SnapshotFile::new(bytes, futures::stream::iter(parts.into_iter().map(Ok)))
/// }
/// # let _ = stored(Vec::new());
/// ```
pub struct SnapshotFile {
    /// The length of the whole file.
    pub(crate) bytes: u64,
    pub(crate) parts: Parts,
    pub(crate) revision: Option<Revision>,
}

type Parts = Pin<Box<dyn Stream<Item = Result<Bytes, StoreError>> + Send>>;

impl SnapshotFile {
    /// A file of so many bytes. Each part becomes a message, so it should have some 64 KiB. The stream is
    /// dropped when the client leaves.
    pub fn new(
        bytes: u64,
        parts: impl Stream<Item = Result<Bytes, StoreError>> + Send + 'static,
    ) -> Self {
        let parts = Box::pin(parts);
        Self {
            bytes,
            parts,
            revision: None,
        }
    }

    /// Sets the last revision in the file, which the header of each response names.
    ///
    /// Default: the hub's revision from before the call of [`Store::snapshot`]. A watch from there skips no
    /// change, but may repeat changes that the file contains.
    ///
    /// ```
    /// use kvwatch_etcd::SnapshotFile;
    ///
    /// let parts = futures::stream::iter([Ok("file".into())]);
    /// let file = SnapshotFile::new(4, parts).with_revision(7);
    /// ```
    #[must_use]
    pub fn with_revision(mut self, revision: Revision) -> Self {
        self.revision = Some(revision);
        self
    }
}

impl fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotFile")
            .field("bytes", &self.bytes)
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

/// The answer of [`Store::hash_keys`].
///
/// ```
/// use kvwatch_etcd::KeysHash;
///
/// let hashed = KeysHash::new(0x1234, 7, 3);
/// assert_ne!(hashed, KeysHash::unreadable(7, 3));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeysHash {
    /// `None` if the revision cannot be read.
    pub(crate) hash: Option<u32>,
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
}

impl KeysHash {
    /// The CRC-32C of a store at `revision` that is compacted up to `compacted`, or 0.
    #[must_use]
    pub fn new(hash: u32, revision: Revision, compacted: Revision) -> Self {
        Self {
            hash: Some(hash),
            revision,
            compacted,
        }
    }

    /// The answer for a revision that is compacted, or in the future.
    #[must_use]
    pub fn unreadable(revision: Revision, compacted: Revision) -> Self {
        Self {
            hash: None,
            revision,
            compacted,
        }
    }
}
