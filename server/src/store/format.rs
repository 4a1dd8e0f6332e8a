//! The number of the format that a store's files are in.
//!
//! The data file has it in its table of numbers, and the journal behind each mark.
//!
//! | format | adds |
//! | --- | --- |
//! | 1 | The first releases wrote it without a number. |
//! | 2 | system records |
//! | 3 | the tables of the memtables, which only earlier releases write |
//!
//! Each format only adds tables and rows. Opening a store converts it to format 2.

use bytes::{Buf, BufMut};

/// The newest format. This release reads the earlier ones too.
pub(crate) const NUMBER: u64 = 3;

/// The format that this release writes.
pub(crate) const WRITTEN: u64 = 2;

/// The checksum of a number and the bytes that follow it, for the journal's frames and marks.
pub(crate) fn checksum(number: u64, rest: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(rest);
    hasher.finalize()
}

/// Appends the number, behind a checksum of its own.
pub(crate) fn put_number(number: u64, bytes: &mut Vec<u8>) {
    bytes.put_u32_le(crc32fast::hash(&number.to_le_bytes()));
    bytes.put_u64_le(number);
}

/// Takes what [`put_number`] appended. `None` if there is no number.
pub(crate) fn take_number(mut bytes: &[u8]) -> Option<u64> {
    let sum = bytes.try_get_u32_le().ok()?;
    let number = bytes.try_get_u64_le().ok()?;
    (sum == crc32fast::hash(&number.to_le_bytes())).then_some(number)
}
