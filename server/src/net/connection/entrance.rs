//! The kinds of addresses that a server listens on.

use kvwatch_etcd::ClientInfo;

/// What an address serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Serves {
    /// `--listen`: gRPC, the JSON API, health and metrics.
    Everything,
    /// `--listen` beside `--listen-client-http-urls`.
    Grpc,
    /// `--listen-client-http-urls`: everything but gRPC.
    Http,
    /// `--listen-metrics-urls`: health and metrics.
    Metrics,
    /// `--ui`.
    Ui,
}

impl Serves {
    /// The protocols that TLS offers.
    pub(super) fn protocols(self) -> &'static [&'static str] {
        match self {
            // The page checks the host of each request, which only HTTP/1.1 preserves.
            Self::Ui => &["http/1.1"],
            _ => &["h2", "http/1.1"],
        }
    }
}

/// The kind of address that a client has connected to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entrance {
    pub(crate) serves: Serves,
    pub(crate) has_tls: bool,
}

/// What each request knows about its connection.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) client: ClientInfo,
    pub(crate) entrance: Entrance,
}
