//! Avoiding the shared watches of `etcd grpc-proxy` where they lose events.
//!
//! That proxy serves all clients of a range from one watch at etcd, and merges two such watches once it takes them to be
//! at the same revision. That goes wrong in two ways:
//!
//! - etcd sends a backlog in batches of 1,000 revisions. The proxy merges after the first batch, and the client never gets
//!   the others.
//! - A watch that a compaction has cancelled stays in the proxy while any client holds it. The proxy merges every new
//!   watch into it, and all stay silent (<https://github.com/etcd-io/etcd/issues/21813>).
//!
//! The proxy shares a watch only if `range_end` is the same. In both cases, the source therefore asks for a
//! [`range_end` of its own](own_range_end). Otherwise it shares, because the proxy exists to take load off etcd.

use bytes::Bytes;
use kvwatch::Revision;
use tonic::Status;

use crate::keys::{End, KeyRange};
use crate::source::connection::Connection;

/// Half of etcd's batch. The other half is for the writes that arrive while the watch opens.
const MAX_SHARED_BACKLOG: Revision = 500;
/// A `range_end` of the source's own leaves out only keys that contain so many `0xff` bytes in a row.
const PADDING_BYTES: usize = 1024;

/// Whether the proxy may serve the source's watch together with others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sharing {
    Allowed,
    /// Not this watch. The source replaces it once it has caught up.
    AfterBacklog,
    /// Not while this watch lasts. The shared one has stalled, and nothing tells when its last client has left.
    Never,
}

impl Sharing {
    /// Decides for a watch that starts at revision `start`. `has_stalled` tells whether it replaces a stalled watch.
    pub(super) async fn choose(
        connection: &Connection,
        start: Revision,
        has_stalled: bool,
    ) -> Result<Self, Status> {
        if !connection.is_grpc_proxy {
            return Ok(Self::Allowed);
        }
        if has_stalled {
            return Ok(Self::Never);
        }
        // The last probe may be from before a long listing.
        if connection.revision().await?.saturating_sub(start) > MAX_SHARED_BACKLOG {
            return Ok(Self::AfterBacklog);
        }
        Ok(Self::Allowed)
    }
}

/// A `range_end` that no other client uses, and that needs no further permission. For example, `k0` becomes `k/`,
/// [padding](PADDING_BYTES) and a random number.
pub(super) fn own_range_end(range: &KeyRange) -> Bytes {
    let mut end = match range.end() {
        // A single key has only one other form. That avoids a cancelled watch, but two backlogs can still merge.
        End::Key => return [range.start(), &b"\0"[..]].concat().into(),
        End::Before(end) => end.to_vec(),
        End::Unbounded => Vec::new(),
    };
    match end.last_mut() {
        // Any lower end would leave out the last key of the range, such as `a` before `a\0`.
        Some(0) => return end.into(),
        Some(last) => *last -= 1,
        None => {}
    }
    end.extend([u8::MAX; PADDING_BYTES]);
    end.extend(fastrand::u64(..).to_be_bytes());
    end.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_range_has_the_same_keys() {
        let keys: [&[u8]; 9] = [
            b"a",
            b"k",
            b"k\0",
            b"k/",
            b"k/a",
            b"k/\xff\xff",
            b"k0",
            b"z",
            b"\xff\xff",
        ];
        for range in [
            KeyRange::one("k"),
            KeyRange::prefix("k/"),
            KeyRange::prefix(&b"k/\xff"[..]),
            KeyRange::from_wire("a", "k\0"),
            KeyRange::from_wire("k", "\0"),
            KeyRange::all(),
        ] {
            let own = KeyRange::from_wire(range.start().clone(), own_range_end(&range));
            for key in keys {
                assert_eq!(own.contains(key), range.contains(key), "{range:?}: {key:?}");
            }
        }
    }

    #[test]
    fn two_sources_get_different_ends() {
        for range in [KeyRange::prefix("k/"), KeyRange::all()] {
            assert_ne!(own_range_end(&range), own_range_end(&range));
        }
    }
}
