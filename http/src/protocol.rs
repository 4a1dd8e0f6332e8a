//! Version 1 of the protocol, without I/O. `docs/browser/reference/http.md` specifies it.

#[cfg(feature = "client")]
pub(crate) mod decode;
pub(crate) mod digests;
#[cfg(feature = "server")]
pub(crate) mod encode;
mod proof;
pub(crate) mod query;
#[cfg(feature = "client")]
mod sse;

pub(crate) use proof::{Liveness, PROOF_INTERVAL, Proof};

pub(crate) const VERSION: u32 = 1;
pub(crate) const PATH: &str = "/v1/watch";
