//! Copies that release the gRPC message that a key or value arrived in.
//!
//! Decoded `Bytes` share their message's buffer. Keeping a 10-byte key could keep a 4 MiB response in memory.

use bytes::Bytes;

/// Prepares bytes for a published change. The hub's history copies short bytes itself but shares long ones, so only
/// long ones are copied here.
pub(super) fn detached(bytes: &Bytes) -> Bytes {
    const MAX_COPIED: usize = 512;
    if bytes.len() > MAX_COPIED {
        own(bytes)
    } else {
        bytes.clone()
    }
}

/// Copies bytes of any length, for the source to keep.
pub(super) fn own(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
