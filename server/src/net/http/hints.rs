//! Explanations in the log for requests that older releases of etcd allow.
//!
//! Clients compare the text of these errors, so the response cannot explain them.

use std::sync::LazyLock;

use kvwatch::LogPause;
use kvwatch_etcd::RequestError;
use parking_lot::Mutex;
use tonic::{Code, Status};

/// Logs why a request was refused, if an older etcd would have served it.
pub(crate) fn log_hint(path: &str, status: &Status) {
    static PAUSES: LazyLock<Mutex<[LogPause; 3]>> = LazyLock::new(Mutex::default);
    let is_denied = status.code() == Code::PermissionDenied;
    let (nth, hint) = match path {
        "/etcdserverpb.KV/Compact" if is_denied => (
            0,
            "Compact was refused: it needs the role root, or write access to every key",
        ),
        "/etcdserverpb.Maintenance/Alarm" if is_denied => (
            1,
            "Alarm was refused: a change needs the role root, or write access to every key",
        ),
        "/etcdserverpb.Cluster/MemberList"
            if status.message() == RequestError::UserEmpty.message() =>
        {
            (
                2,
                "MemberList was refused: it needs a login. Patroni logs in for it from release 4.1.1 on",
            )
        }
        _ => return,
    };
    let is_due = PAUSES.lock()[nth].is_over();
    if is_due {
        tracing::warn!("{hint}");
    }
}
