//! The entries of a watched table, which wrap those of redb.

use std::borrow::Borrow;
use std::fmt;

use redb::{AccessGuard, Key, StorageError, Value};

use crate::guards::ValueMut;
use crate::recorder::KeyRecorder;

type Result<T> = std::result::Result<T, StorageError>;

/// One key of a table: from [`WatchedTable::entry`](crate::WatchedTable::entry). It has the methods and the errors of
/// [`redb::Entry`], and records its changes.
///
/// ```
/// # use kvwatch_redb::{Options, WatchedDatabase};
/// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
/// const VISITS: TableDefinition<&str, u64> = TableDefinition::new("visits");
/// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
/// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
/// let write = database.begin_write()?;
/// let mut visits = write.open_watched_table(VISITS)?;
/// let entry = visits.entry("start page")?;
/// entry.and_modify(|count| count.insert(count.value() + 1))?.or_insert(1)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub enum Entry<'a, 'k, K: Key + 'static, V: Value + 'static> {
    /// The key exists.
    Occupied(OccupiedEntry<'a, 'k, K, V>),
    /// The key does not exist.
    Vacant(VacantEntry<'a, 'k, K, V>),
}

impl<'a, 'k, K: Key + 'static, V: Value + 'static> Entry<'a, 'k, K, V> {
    pub(crate) fn new(entry: redb::Entry<'a, 'k, K, V>, recorder: KeyRecorder<'a>) -> Self {
        match entry {
            redb::Entry::Occupied(entry) => Self::Occupied(OccupiedEntry { entry, recorder }),
            redb::Entry::Vacant(entry) => Self::Vacant(VacantEntry { entry, recorder }),
        }
    }

    /// The key.
    pub fn key(&self) -> &K::SelfType<'k> {
        match self {
            Self::Occupied(entry) => entry.key(),
            Self::Vacant(entry) => entry.key(),
        }
    }

    /// Inserts the default if the key does not exist, and returns the value.
    pub fn or_insert<'v>(self, default: impl Borrow<V::SelfType<'v>>) -> Result<ValueMut<'a, V>> {
        self.or_insert_with_key(|_| default)
    }

    /// [`or_insert`](Self::or_insert) with a default that is computed only if it is needed.
    pub fn or_insert_with<'v, F, B>(self, default: F) -> Result<ValueMut<'a, V>>
    where
        F: FnOnce() -> B,
        B: Borrow<V::SelfType<'v>>,
    {
        self.or_insert_with_key(|_| default())
    }

    /// [`or_insert`](Self::or_insert) with a default that is computed from the key.
    pub fn or_insert_with_key<'v, F, B>(self, default: F) -> Result<ValueMut<'a, V>>
    where
        F: FnOnce(&K::SelfType<'k>) -> B,
        B: Borrow<V::SelfType<'v>>,
    {
        match self {
            Self::Occupied(entry) => entry.into_mut(),
            Self::Vacant(entry) => {
                let value = default(entry.key());
                entry.insert(value)
            }
        }
    }

    /// Passes the value to `modify` if the key exists.
    pub fn and_modify<F>(mut self, modify: F) -> Result<Self>
    where
        F: FnOnce(&mut ValueMut<'_, V>) -> Result<()>,
    {
        if let Self::Occupied(entry) = &mut self {
            modify(&mut entry.get_mut()?)?;
        }
        Ok(self)
    }
}

/// An [`Entry`] whose key exists.
pub struct OccupiedEntry<'a, 'k, K: Key + 'static, V: Value + 'static> {
    entry: redb::OccupiedEntry<'a, 'k, K, V>,
    recorder: KeyRecorder<'a>,
}

impl<'a, 'k, K: Key + 'static, V: Value + 'static> OccupiedEntry<'a, 'k, K, V> {
    /// The key.
    pub fn key(&self) -> &K::SelfType<'k> {
        self.entry.key()
    }

    /// Reads the value.
    pub fn get(&self) -> Result<AccessGuard<'_, V>> {
        self.entry.get()
    }

    /// Returns the value, so that you can replace it.
    pub fn get_mut(&mut self) -> Result<ValueMut<'_, V>> {
        Ok(ValueMut::new(self.entry.get_mut()?, self.recorder))
    }

    /// [`get_mut`](Self::get_mut) for as long as the table is borrowed.
    pub fn into_mut(self) -> Result<ValueMut<'a, V>> {
        Ok(ValueMut::new(self.entry.into_mut()?, self.recorder))
    }

    /// Replaces the value, and returns the old one.
    pub fn insert<'v>(
        &mut self,
        value: impl Borrow<V::SelfType<'v>>,
    ) -> Result<AccessGuard<'_, V>> {
        self.recorder.all.change(|| {
            let old = self.entry.insert(value.borrow())?;
            self.recorder.push(Some(value.borrow()), Some(&old));
            Ok(old)
        })
    }

    /// Removes the key, and returns its value.
    pub fn remove(self) -> Result<AccessGuard<'a, V>> {
        Ok(self.remove_entry()?.1)
    }

    /// Removes the key, and returns it with its value.
    pub fn remove_entry(self) -> Result<(K::SelfType<'k>, AccessGuard<'a, V>)> {
        self.recorder.all.change(|| {
            let (key, old) = self.entry.remove_entry()?;
            self.recorder.push(None, Some(&old));
            Ok((key, old))
        })
    }
}

/// An [`Entry`] whose key does not exist.
pub struct VacantEntry<'a, 'k, K: Key + 'static, V: Value + 'static> {
    entry: redb::VacantEntry<'a, 'k, K, V>,
    recorder: KeyRecorder<'a>,
}

impl<'a, 'k, K: Key + 'static, V: Value + 'static> VacantEntry<'a, 'k, K, V> {
    /// The key.
    pub fn key(&self) -> &K::SelfType<'k> {
        self.entry.key()
    }

    /// Returns the key, and inserts nothing.
    pub fn into_key(self) -> K::SelfType<'k> {
        self.entry.into_key()
    }

    /// Inserts the key with this value.
    pub fn insert<'v>(self, value: impl Borrow<V::SelfType<'v>>) -> Result<ValueMut<'a, V>> {
        self.recorder.all.change(|| {
            let guard = self.entry.insert(value.borrow())?;
            self.recorder.push::<V>(Some(value.borrow()), None);
            Ok(ValueMut::new(guard, self.recorder))
        })
    }
}

macro_rules! debug {
    ($($type:ident)*) => { $(
        impl<K: Key + 'static, V: Value + 'static> fmt::Debug for $type<'_, '_, K, V> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_tuple(stringify!($type)).field(self.key()).finish()
            }
        }
    )* };
}

debug!(Entry OccupiedEntry VacantEntry);
