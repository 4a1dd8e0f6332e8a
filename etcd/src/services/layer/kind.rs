//! What the path of a request tells about its messages.

/// How the layer treats the body of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Any number of messages. Also every request that etcd's services do not decode in this process.
    Stream,
    /// One message, which counts until the response begins.
    Single,
    /// One message, which counts until its handler drops the request's extensions. The store bounds the writes
    /// that wait, and a login keeps only a few bytes.
    Brief,
    /// A [`Brief`](Self::Brief) message whose operations count too.
    Txn,
}

impl Kind {
    pub(super) fn of(path: &str) -> Self {
        const PACKAGES: [&str; 3] = ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."];
        match path {
            "/etcdserverpb.Watch/Watch" | "/etcdserverpb.Lease/LeaseKeepAlive" => Self::Stream,
            "/etcdserverpb.KV/Put"
            | "/etcdserverpb.KV/DeleteRange"
            | "/etcdserverpb.Auth/Authenticate" => Self::Brief,
            "/etcdserverpb.KV/Txn" => Self::Txn,
            _ if PACKAGES.iter().any(|package| path.starts_with(package)) => Self::Single,
            _ => Self::Stream,
        }
    }
}
