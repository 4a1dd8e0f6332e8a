//! The range that keeps a source out of the shared watches of `etcd grpc-proxy`, which lose events.
//!
//! That proxy serves all clients of a range from one watch at etcd, and merges two such watches once it takes them to be
//! at the same revision. That goes wrong in two ways:
//!
//! - etcd sends a backlog in batches of 1,000 revisions. The proxy merges after the first batch, and the client never gets
//!   the others.
//! - A watch that a compaction has cancelled stays in the proxy while any client holds it. The proxy merges every new
//!   watch into it, and all stay silent (<https://github.com/etcd-io/etcd/issues/21813>).
//!
//! The proxy shares a watch only between equal ranges. Any other client can cause such a merge, so the source always
//! watches a [range of its own](own_range).

use bytes::Bytes;
use tonic::Status;

use crate::keys::End;
use crate::source::connection::Connection;
use crate::wire::etcdserverpb::RangeRequest;

/// The source's own range differs only in keys that contain so many `0xff` bytes in a row.
const PADDING_BYTES: usize = 1024;

/// A range that has the source's keys, but that no other client watches, if permissions allow.
pub(super) async fn own_range(connection: &Connection) -> Result<(Bytes, Bytes), Status> {
    let range = connection.source_range();
    let (start, _) = range.to_wire();
    let end = match range.end() {
        End::Key => [&start, &b"\0"[..]].concat().into(),
        End::Before(end) => end.clone(),
        End::Unbounded => Bytes::new(),
    };
    // A narrower range needs no further permission.
    if let Some(lower_end) = just_below(&end) {
        return Ok((start, lower_end));
    }
    // The end cannot move without dropping a key. Move the start instead, if the user may read that range.
    if let Some(lower_start) = just_below(&start) {
        let count = RangeRequest {
            key: lower_start.clone(),
            range_end: end.clone(),
            count_only: true,
            ..RangeRequest::default()
        };
        match connection.range(count).await {
            Ok(_) => return Ok((lower_start, end)),
            // The proxy passes the message on without its code.
            Err(status) if status.message().contains("permission denied") => {}
            Err(status) => return Err(status),
        }
    }
    // For a single key, this form still avoids the usual watch. But two sources of that key may share it.
    Ok((start, end))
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
