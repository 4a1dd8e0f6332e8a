//! The requests that a read-only store over a hub refuses.

use tonic::{Code, Status};

/// A reason that clients may learn. It travels in [`StoreError::Failed`](crate::StoreError::Failed).
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("kvwatch: this server is read-only and has no leases: write to the store behind it")]
    ReadOnly,
    #[error(
        "kvwatch: this server only serves watches: to serve reads, start it with Etcd::for_mirror"
    )]
    NoMirror,
    #[error(
        "kvwatch: this server mirrors only some keys, and the request goes beyond them: narrow the range"
    )]
    NotMirrored,
    #[error(
        "kvwatch: the server's mirror is not up to date: try again, and check that its driver runs"
    )]
    Behind,
    #[error("kvwatch: the server does not follow its store at the moment: try again")]
    NotLive,
    /// Clients compare this message with etcd's.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// `etcdctl endpoint health` takes this message as the sign of a healthy server.
    #[error("etcdserver: permission denied")]
    HealthProbe,
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::ReadOnly | Refusal::NoMirror => Code::Unimplemented,
            Refusal::NotMirrored => Code::FailedPrecondition,
            Refusal::Behind | Refusal::NotLive => Code::Unavailable,
            Refusal::Compacted => Code::OutOfRange,
            Refusal::HealthProbe => Code::PermissionDenied,
        };
        Self::new(code, refusal.to_string())
    }
}
