//! What the path of a request tells about its messages.

/// How the layer treats the body of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Any number of messages. Also a request for a service that is not etcd's.
    Stream,
    /// Any number of messages, which a proxy passes on.
    Forwarded,
    /// One message, which counts until the response begins.
    Single,
    /// One message, which counts until its handler drops the request's extensions. The store bounds the writes
    /// that wait, and a login keeps only a few bytes.
    Brief,
    /// A [`Brief`](Self::Brief) message whose operations count too.
    Txn,
}

/// Whether the path is one of the JSON gateway.
#[cfg(feature = "gateway")]
pub(super) fn is_json(path: &str) -> bool {
    path.starts_with("/v3/") || path.starts_with("/v3beta/")
}

impl Kind {
    pub(super) fn has_one_message(self) -> bool {
        matches!(self, Self::Single | Self::Brief | Self::Txn)
    }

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
