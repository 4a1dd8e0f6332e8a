//! The guards through which a watched table changes after the call that returns them.

use std::borrow::Borrow;
use std::fmt;

use redb::{AccessGuard, AccessGuardMut, StorageError, Value};

use crate::key::WatchKey;
use crate::recorder::{KeyRecorder, Operation, TableRecorder};

/// A value that can be replaced: from [`WatchedTable::get_mut`](crate::WatchedTable::get_mut).
pub struct ValueMut<'a, V: Value + 'static> {
    guard: AccessGuardMut<'a, V>,
    recorder: KeyRecorder<'a>,
}

impl<'a, V: Value + 'static> ValueMut<'a, V> {
    pub(crate) fn new(guard: AccessGuardMut<'a, V>, recorder: KeyRecorder<'a>) -> Self {
        Self { guard, recorder }
    }

    /// The current value.
    #[must_use]
    pub fn value(&self) -> V::SelfType<'_> {
        self.guard.value()
    }

    /// Replaces the value, and records the change.
    ///
    /// # Errors
    /// As redb.
    pub fn insert<'v>(&mut self, value: impl Borrow<V::SelfType<'v>>) -> Result<(), StorageError> {
        self.recorder.all.change(|| {
            let value = value.borrow();
            let old = V::as_bytes(&self.guard.value()).as_ref().to_vec();
            self.guard.insert(value)?;
            self.recorder.push_after::<V>(Some(value), Some(&old));
            Ok(())
        })
    }
}

impl<V: Value + 'static> fmt::Debug for ValueMut<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value().fmt(f)
    }
}

/// An iterator that removes rows, and records each: from
/// [`WatchedTable::extract_if`](crate::WatchedTable::extract_if).
#[must_use = "rows are removed only while it is iterated"]
pub struct ExtractIf<'a, K: WatchKey, V: Value + 'static, F>
where
    F: for<'f> FnMut(K::SelfType<'f>, V::SelfType<'f>) -> bool,
{
    pub(crate) rows: redb::ExtractIf<'a, K, V, F>,
    pub(crate) recorder: TableRecorder<'a>,
    /// redb removes the last rows only when the iterator is dropped.
    pub(crate) _operation: Operation<'a>,
}

type Extracted<'a, K, V> = Result<(AccessGuard<'a, K>, AccessGuard<'a, V>), StorageError>;

impl<'a, K: WatchKey, V: Value + 'static, F> ExtractIf<'a, K, V, F>
where
    F: for<'f> FnMut(K::SelfType<'f>, V::SelfType<'f>) -> bool,
{
    /// Finishes the removals, as dropping the iterator does.
    ///
    /// # Errors
    /// As redb.
    pub fn close(self) -> Result<(), StorageError> {
        self.rows.close()
    }

    fn extract(
        &mut self,
        next: impl FnOnce(&mut redb::ExtractIf<'a, K, V, F>) -> Option<Extracted<'a, K, V>>,
    ) -> Option<Extracted<'a, K, V>> {
        self.recorder.all.change(|| {
            let row = next(&mut self.rows)?;
            match &row {
                Ok((key, old)) => self.recorder.key::<K>(&key.value()).push(None, Some(old)),
                Err(_) => self.recorder.all.fail(),
            }
            Some(row)
        })
    }
}

impl<'a, K: WatchKey, V: Value + 'static, F> Iterator for ExtractIf<'a, K, V, F>
where
    F: for<'f> FnMut(K::SelfType<'f>, V::SelfType<'f>) -> bool,
{
    type Item = Extracted<'a, K, V>;

    fn next(&mut self) -> Option<Self::Item> {
        self.extract(Iterator::next)
    }
}

impl<K: WatchKey, V: Value + 'static, F> DoubleEndedIterator for ExtractIf<'_, K, V, F>
where
    F: for<'f> FnMut(K::SelfType<'f>, V::SelfType<'f>) -> bool,
{
    fn next_back(&mut self) -> Option<Self::Item> {
        self.extract(DoubleEndedIterator::next_back)
    }
}

impl<K: WatchKey, V: Value + 'static, F> fmt::Debug for ExtractIf<'_, K, V, F>
where
    F: for<'f> FnMut(K::SelfType<'f>, V::SelfType<'f>) -> bool,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExtractIf").finish_non_exhaustive()
    }
}
