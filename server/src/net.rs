//! The network, from a socket to a request, whatever service is behind it.
//!
//! ```text
//!   listener      serves connections until the server stops
//!     sockets       binds the addresses
//!     session       serves one connection, until it is unused or silent
//!     connection    accepts a client, and waits for its handshake
//!       tls           certificates, and their rotation and revocation
//!     http          checks each request, and routes it to gRPC or to plain HTTP
//! ```

pub(crate) mod connection;
pub(crate) mod http;
pub(crate) mod listener;
pub(crate) mod session;
mod socket_file;
pub(crate) mod sockets;
pub(crate) mod tls;
