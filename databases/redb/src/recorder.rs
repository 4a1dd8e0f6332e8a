//! The changes of a write transaction, as they are made.

use std::cell::{Cell, RefCell};
use std::mem::ManuallyDrop;

use kvwatch::PrevValue;
use kvwatch_log::key::KeyWriter;
use redb::{AccessGuard, Value};

use crate::error::CommitError;
use crate::key::WatchKey;
use crate::store::StoreError;

/// The changes so far.
pub(crate) struct Recorder {
    changes: RefCell<Result<kvwatch_log::Transaction, CommitError>>,
    /// The operations that have begun and not ended. Their events may differ from their changes.
    unfinished: Cell<usize>,
}

impl Recorder {
    pub(crate) fn new(changes: kvwatch_log::Transaction) -> Self {
        Self {
            changes: RefCell::new(Ok(changes)),
            unfinished: Cell::new(0),
        }
    }

    /// What was recorded, unless something went wrong.
    pub(crate) fn into_changes(self) -> Result<kvwatch_log::Transaction, CommitError> {
        if self.unfinished.get() > 0 {
            self.fail();
        }
        self.changes.into_inner()
    }

    /// Records a change that was made.
    pub(crate) fn push(&self, key: &[u8], value: Option<&[u8]>, prev: PrevValue<&[u8]>) {
        let mut changes = self.changes.borrow_mut();
        let pushed = changes
            .as_mut()
            .map(|changes| changes.push(key, value, prev));
        if let Ok(Err(too_large)) = pushed {
            *changes = Err(too_large.into());
        }
    }

    /// Records a lag for the watchers of this prefix.
    pub(crate) fn invalidate(&self, prefix: &[u8]) {
        if let Ok(changes) = &mut *self.changes.borrow_mut() {
            changes.invalidate(prefix);
        }
    }

    /// Changes a table and records the change. The commit fails if that panics, in the code of a key for example.
    pub(crate) fn change<T>(&self, change: impl FnOnce() -> T) -> T {
        let operation = ManuallyDrop::new(self.begin());
        let changed = change();
        drop(ManuallyDrop::into_inner(operation));
        changed
    }

    /// Lets the commit fail unless the result is dropped first.
    pub(crate) fn begin(&self) -> Operation<'_> {
        self.unfinished.set(self.unfinished.get() + 1);
        Operation(&self.unfinished)
    }

    /// Lets the commit fail, because what was recorded may differ from what was changed.
    pub(crate) fn fail(&self) {
        *self.changes.borrow_mut() = Err(CommitError::Database(StoreError::Interrupted));
    }
}

/// An operation that ends when this is dropped.
pub(crate) struct Operation<'a>(&'a Cell<usize>);

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

/// Records the changes of one table.
#[derive(Clone)]
pub(crate) struct TableRecorder<'a> {
    pub(crate) all: &'a Recorder,
    /// The prefix of the table, and after it the key that was written last.
    key: KeyWriter,
    prefix: usize,
}

impl<'a> TableRecorder<'a> {
    pub(crate) fn new(all: &'a Recorder, prefix: &str) -> Self {
        let (key, prefix) = (KeyWriter::after(prefix), prefix.len());
        Self { all, key, prefix }
    }

    pub(crate) fn key<K: WatchKey>(&mut self, key: &K::SelfType<'_>) -> KeyRecorder<'_> {
        self.key.truncate(self.prefix);
        K::write(key, &mut self.key);
        let (all, key) = (self.all, self.key.as_bytes());
        KeyRecorder { all, key }
    }
}

/// Records the changes of one key.
#[derive(Clone, Copy)]
pub(crate) struct KeyRecorder<'a> {
    pub(crate) all: &'a Recorder,
    /// As watchers see it.
    key: &'a [u8],
}

impl KeyRecorder<'_> {
    /// Records a put, or a delete if there is no value.
    pub(crate) fn push<V: Value + 'static>(
        self,
        value: Option<&V::SelfType<'_>>,
        old: Option<&AccessGuard<'_, V>>,
    ) {
        let old = old.map(AccessGuard::value);
        let old = old.as_ref().map(V::as_bytes);
        self.push_after::<V>(value, old.as_ref().map(AsRef::as_ref));
    }

    /// [`push`](Self::push) with the bytes of the old value.
    pub(crate) fn push_after<V: Value>(self, value: Option<&V::SelfType<'_>>, old: Option<&[u8]>) {
        let value = value.map(V::as_bytes);
        let prev = old.map_or(PrevValue::Absent, PrevValue::Value);
        self.all
            .push(self.key, value.as_ref().map(AsRef::as_ref), prev);
    }
}
