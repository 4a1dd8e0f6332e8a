//! Connections, from the listener to the HTTP server.
//!
//! ```text
//!   accept       takes connections from a listener, and refuses them while the process is full
//!     incoming     the listener: TCP or a unix socket
//!     handshake    TLS and the first bytes of HTTP, within a deadline
//!       stream       Connection: the bytes between a client and the HTTP server
//!         entrance     what an address serves
//! ```

mod accept;
mod entrance;
mod handshake;
mod incoming;
mod stream;

pub(crate) use self::accept::accept;
pub(crate) use self::entrance::{Entrance, Peer, Serves};
pub(crate) use self::handshake::Handshake;
pub(crate) use self::incoming::Incoming;
pub(crate) use self::stream::{Connection, Traffic};
