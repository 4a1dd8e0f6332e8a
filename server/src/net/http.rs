//! HTTP beside gRPC, on the same port.
//!
//! ```text
//!   gate         Gate: refuses what the options or the address do not allow
//!     access       origins and hosts
//!   starting     Starting: a proxy before it has reached etcd
//!   split        HttpOrGrpc: routes each request by its `kind`
//!     pages        /version, /metrics
//!     probes       /health, /readyz, /livez
//! ```

mod access;
mod gate;
mod hints;
mod kind;
mod pages;
mod probes;
mod refusal;
mod split;
mod starting;
pub(crate) mod unknown_method;

pub(crate) use self::gate::{Gate, Rules};
pub(crate) use self::hints::log_hint;
pub(crate) use self::kind::is_grpc_health;
pub(crate) use self::pages::{pages, release_of};
pub(crate) use self::probes::{Health, Problem, Severity, WithTls, probes};
pub(crate) use self::split::HttpOrGrpc;
pub(crate) use self::starting::Starting;
