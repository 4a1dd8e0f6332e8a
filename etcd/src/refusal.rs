//! The refusals that follow from how a server is set up, and that etcd does not have.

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
    #[error(
        "kvwatch: this hub's revisions start over at each restart, so clients would miss changes. Add \
         `.last_commit(revision)` to its builder, or `.start_revision(kvwatch_etcd::clock_revision()?)` if the \
         store keeps no revision. The sources for PostgreSQL and read-only SQLite always start over, and cannot be served"
    )]
    StartsOver,
    #[error(
        "kvwatch: clients cannot resume a watch at revision 0: start a new store at revision 1, as etcd does. If Raft \
         counts the revisions, await `hub.wait_for_async(1)` before you serve"
    )]
    AtRevisionZero,
    #[error(
        "kvwatch: this node of a cluster may have old values: give its server a read_barrier, or ask for a serializable read"
    )]
    NoBarrier,
    #[error(
        "kvwatch: this server does not track create_revision and version: compare, sort or filter by mod_revision"
    )]
    Untracked,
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
            Refusal::ReadOnly | Refusal::NoMirror | Refusal::Untracked => Code::Unimplemented,
            Refusal::NotMirrored | Refusal::NoBarrier => Code::FailedPrecondition,
            Refusal::StartsOver | Refusal::AtRevisionZero => Code::FailedPrecondition,
            Refusal::Behind | Refusal::NotLive => Code::Unavailable,
            Refusal::Compacted => Code::OutOfRange,
            Refusal::HealthProbe => Code::PermissionDenied,
        };
        Self::new(code, refusal.to_string())
    }
}
