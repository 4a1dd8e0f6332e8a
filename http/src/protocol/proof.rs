//! What a server tells about the age of a client's data.

use std::time::Duration;

/// The header in which a client asks for proofs between heartbeats.
pub(crate) const PROOF_INTERVAL: &str = "kvwatch-proof-interval";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Proof {
    /// The server's monotonic time since the request arrived.
    pub(crate) time: Duration,
    /// The age at that time. `None` if the client has reached no newer proof.
    pub(crate) age: Option<Duration>,
    pub(crate) stale_after: Duration,
}

/// The status of the server's source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    Live,
    /// Stale, although nothing has failed.
    Behind,
    Stale,
}
