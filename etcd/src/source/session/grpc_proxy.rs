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
//! The proxy shares a watch only between equal ranges. In both cases, the source therefore watches a
//! [range of its own](own_range). Otherwise it shares, because the proxy exists to take load off etcd.

use bytes::Bytes;
use kvwatch::Revision;
use tonic::Status;

use crate::keys::End;
use crate::source::connection::Connection;
use crate::wire::etcdserverpb::RangeRequest;

/// Half of etcd's batch. The other half is for the writes that arrive while the watch opens.
const MAX_SHARED_BACKLOG: Revision = 500;
/// The source's own range differs only in keys that contain so many `0xff` bytes in a row.
const PADDING_BYTES: usize = 1024;

/// Whether the proxy may serve the source's watch together with others.
#[derive(Clone, Copy)]
pub(super) enum Sharing {
    Allowed,
    /// Unshared until the cursor has reached this revision, which ends the backlog. Each reopening thus follows real
    /// progress. A response's header cannot replace it: etcd sends the store's revision there, but our server the last event's.
    From(Revision),
    /// Unshared until the next watch. The shared watch has stalled, and nothing tells when its last client has left.
    Never,
}

impl Sharing {
    /// Decides for a watch whose new events begin at revision `unread`. `has_stalled` tells whether it replaces a stalled watch.
    pub(super) async fn choose(
        connection: &Connection,
        unread: Revision,
        has_stalled: bool,
    ) -> Result<Self, Status> {
        if !connection.is_grpc_proxy {
            return Ok(Self::Allowed);
        }
        if has_stalled {
            return Ok(Self::Never);
        }
        // The last probe may be from before a long listing.
        let revision = connection.revision().await?;
        if revision.saturating_sub(unread) > MAX_SHARED_BACKLOG {
            return Ok(Self::From(revision));
        }
        Ok(Self::Allowed)
    }

    /// The `key` and `range_end` for the watch.
    pub(super) async fn range(self, connection: &Connection) -> (Bytes, Bytes) {
        match self {
            Self::Allowed => connection.source_range().to_wire(),
            Self::From(_) | Self::Never => own_range(connection).await,
        }
    }
}

/// A range that has the source's keys, but that no other client watches, if permissions allow.
async fn own_range(connection: &Connection) -> (Bytes, Bytes) {
    let range = connection.source_range();
    let (start, _) = range.to_wire();
    let end = match range.end() {
        End::Key => [&start, &b"\0"[..]].concat().into(),
        End::Before(end) => end.clone(),
        End::Unbounded => Bytes::new(),
    };
    // A narrower range needs no further permission.
    if let Some(lower_end) = just_below(&end) {
        return (start, lower_end);
    }
    // The end cannot move without dropping a key. Move the start instead, if the user may read that range.
    if let Some(lower_start) = just_below(&start) {
        let count = RangeRequest {
            key: lower_start.clone(),
            range_end: end.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        if connection.range(count).await.is_ok() {
            return (lower_start, end);
        }
    }
    // For a single key, this form still avoids the usual watch. But two sources that catch up at once may share it.
    (start, end)
}

/// A random bound so close below `bound` that no real key lies between them. For example, `k0` becomes `k/`,
/// [padding](PADDING_BYTES) and a number. An empty `bound` stands for the end of all keys.
///
/// `None` if a key comes directly before `bound`, as `a` does before `a\0`.
fn just_below(bound: &[u8]) -> Option<Bytes> {
    let mut lower = bound.to_vec();
    if let Some(last) = lower.last_mut() {
        *last = last.checked_sub(1)?;
    }
    lower.extend([u8::MAX; PADDING_BYTES]);
    lower.extend(fastrand::u64(..).to_be_bytes());
    Some(lower.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lower_bound_is_random_and_skips_no_key() {
        let lower = just_below(b"k0").unwrap();
        assert!(lower > b"k/\xff\xff\xff"[..] && lower < b"k0"[..]);
        assert_ne!(just_below(b"k0"), Some(lower));
        assert!(just_below(b"").unwrap() > b"\xff\xff\xff"[..]);
        assert_eq!(just_below(b"k\0"), None);
    }
}
