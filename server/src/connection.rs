//! Connections, from the listener to the HTTP server.
//!
//! ```text
//!   accept       takes connections from a listener, and goes on after every error
//!     incoming     the listener: TCP or a unix socket
//!     handshake    TLS and the first bytes of HTTP, within a deadline
//!       tls          the certificates, read again when they change
//!         pem              their files
//!         client_verifier  the certificates of clients
//!           revocation       the lists of revoked ones
//!       stream       Connection: the bytes between a client and the HTTP server
//!         entrance     what an address serves
//! ```

mod accept;
mod client_verifier;
mod entrance;
mod handshake;
mod incoming;
mod log_pause;
mod pem;
mod revocation;
mod stream;
mod tls;

pub(crate) use self::accept::accept;
pub(crate) use self::entrance::{Entrance, Peer, Serves};
pub(crate) use self::handshake::Handshake;
pub(crate) use self::incoming::Incoming;
pub(crate) use self::log_pause::LogPause;
pub(crate) use self::stream::{Connection, Traffic};
pub(crate) use self::tls::Tls;
