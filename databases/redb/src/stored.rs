//! Keys and values that own the bytes which redb stores.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use redb::Value;

/// A key or a value, as redb stores it.
pub struct Stored<T> {
    bytes: Bytes,
    kind: PhantomData<fn() -> T>,
}

impl<T: Value> Stored<T> {
    pub(crate) fn new(bytes: Bytes) -> Self {
        let kind = PhantomData;
        Self { bytes, kind }
    }

    pub(crate) fn of(value: &T::SelfType<'_>) -> Self {
        Self::new(Bytes::copy_from_slice(T::as_bytes(value).as_ref()))
    }

    /// The key or value.
    #[must_use]
    pub fn value(&self) -> T::SelfType<'_> {
        T::from_bytes(&self.bytes)
    }
}

impl<T> Clone for Stored<T> {
    fn clone(&self) -> Self {
        Self {
            bytes: self.bytes.clone(),
            kind: PhantomData,
        }
    }
}

impl<T: Value> fmt::Debug for Stored<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value().fmt(f)
    }
}
