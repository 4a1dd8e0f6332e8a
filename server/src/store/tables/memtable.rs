//! Recent versions, which wait in memory until they are merged into [`VERSIONS`](super::VERSIONS) in key order.
//!
//! A put into a large table copies and writes a whole page. A merge writes that page once for many puts. Until
//! then, each memtable has a table of its own in the data file, in the order of the revisions, so that the file
//! is complete after any commit. No query reads that table.

use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use parking_lot::RwLock;
use redb5::{ReadTransaction, ReadableTable, TableDefinition, TableError};
use smallvec::SmallVec;

use super::failed;

/// Revision and position in its transaction to key and value, which is that of [`VERSIONS`](super::VERSIONS).
pub(crate) type Stored = TableDefinition<'static, (Revision, u32), (&'static [u8], &'static [u8])>;

/// The rows of [`Memtables::active`].
pub(crate) const ACTIVE: Stored = TableDefinition::new("active memtable");
/// The rows of [`Memtables::frozen`].
pub(crate) const FROZEN: Stored = TableDefinition::new("frozen memtable");

/// The memory of a version besides its key and its value.
const ENTRY_BYTES: usize = 140;

/// A key and a revision. A search compares short keys without following a pointer.
pub(crate) type Name = (SmallVec<[u8; 24]>, Revision);

pub(crate) fn name((key, revision): (&[u8], Revision)) -> Name {
    (SmallVec::from_slice(key), revision)
}

/// The memtables of a data file. Each exists as long as its table does.
#[derive(Clone, Default)]
pub(crate) struct Memtables {
    /// Takes new versions.
    pub(crate) active: Option<Arc<Memtable>>,
    /// Is being merged, so its versions may be in the table of versions too.
    pub(crate) frozen: Option<Arc<Memtable>>,
}

impl Memtables {
    pub(crate) fn load(transaction: &ReadTransaction) -> Result<Self, StoreError> {
        Ok(Self {
            active: Memtable::load(transaction, ACTIVE)?.map(Arc::new),
            frozen: Memtable::load(transaction, FROZEN)?.map(Arc::new),
        })
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        self.active.iter().chain(&self.frozen)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.active.is_none() && self.frozen.is_none()
    }
}

/// Versions by key and revision. None is ever removed, so a reader needs no copy: it ignores later revisions.
#[derive(Default)]
pub(crate) struct Memtable(RwLock<Content>);

#[derive(Default)]
struct Content {
    versions: BTreeMap<Name, Bytes>,
    /// The hashes of the keys. Most lookups find nothing, and a search of the tree misses the CPU's cache often.
    keys: HashSet<u32>,
    bytes: usize,
    oldest: Option<Revision>,
}

impl Content {
    fn hash(&self, key: &[u8]) -> u32 {
        self.keys.hasher().hash_one(key) as u32
    }

    fn insert(&mut self, name: Name, value: Bytes) {
        self.bytes += ENTRY_BYTES + name.0.len() + value.len();
        self.oldest = Some(self.oldest.unwrap_or(Revision::MAX).min(name.1));
        self.keys.insert(self.hash(&name.0));
        self.versions.insert(name, value);
    }
}

impl Memtable {
    fn load(transaction: &ReadTransaction, table: Stored) -> Result<Option<Self>, StoreError> {
        let table = match transaction.open_table(table) {
            Err(TableError::TableDoesNotExist(_)) => return Ok(None),
            table => table.map_err(failed)?,
        };
        let mut content = Content::default();
        for row in table.iter().map_err(failed)? {
            let (position, version) = row.map_err(failed)?;
            let (key, value) = version.value();
            let name = name((key, position.value().0));
            content.insert(name, Bytes::copy_from_slice(value));
        }
        Ok(Some(Self(RwLock::new(content))))
    }

    pub(crate) fn insert(&self, version: (&[u8], Revision), value: Bytes) {
        self.0.write().insert(name(version), value);
    }

    /// Takes the versions of another memtable.
    pub(crate) fn absorb(&self, other: &Self) {
        let other = std::mem::take(&mut *other.0.write());
        // One buffer takes less memory than many, and is freed sooner.
        let values: Vec<&[u8]> = other.versions.values().map(|value| &value[..]).collect();
        let mut values = Bytes::from(values.concat());
        for (name, value) in other.versions {
            // Readers wait for one version at most.
            self.0.write().insert(name, values.split_to(value.len()));
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.read().versions.len()
    }

    /// An estimate of its memory.
    pub(crate) fn bytes(&self) -> usize {
        self.0.read().bytes
    }

    /// The first revision in it.
    pub(crate) fn oldest(&self) -> Option<Revision> {
        self.0.read().oldest
    }

    /// The newest version of the key of `last`, up to its revision.
    pub(crate) fn newest(&self, last: &Name) -> Option<(Name, Bytes)> {
        let content = self.0.read();
        content.keys.get(&content.hash(&last.0))?;
        let (name, value) = content.versions.range(..=last).next_back()?;
        (name.0 == last.0).then(|| (name.clone(), value.clone()))
    }

    /// Visits the versions from `start` on, until `visit` breaks. Nothing can be inserted meanwhile.
    pub(crate) fn visit<B>(
        &self,
        start: Bound<&Name>,
        mut visit: impl FnMut(&Name, &Bytes) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let content = self.0.read();
        let mut versions = content.versions.range::<Name, _>((start, Bound::Unbounded));
        versions.try_for_each(|(name, value)| visit(name, value))
    }
}
