//! `etcdserverpb.Watch`: one stream of requests and responses, with any number of watches.
//!
//! ```text
//!   server       the service as tonic mounts it
//!   body         responses as bytes
//!     chunks       bytes that are copied or shared
//!   stream       WatchStream: requests in, responses out
//!     requests     what its client requests
//!     host         what it needs of the server behind it
//!       converted    the check of a store's events
//!     single       one watch: where its events come from
//!       receive      the events of one response
//!       options      what its create request asks for
//!     ready        which watches may have something to send
//!     progress     rounds of progress notifications
//!     signal       the stop of the server, or the loss of its leader
//!     response     responses with their events already encoded
//! ```

mod body;
mod chunks;
mod converted;
mod host;
mod options;
mod progress;
mod ready;
mod receive;
mod requests;
mod response;
mod server;
mod signal;
mod single;
mod stream;
#[cfg(test)]
mod tests;

#[cfg(feature = "proxy")]
pub(crate) use self::host::{Admission, BoxFuture, Earlier, EarlierStep, Host, Verdict};
pub use self::server::WatchServer;
#[cfg(feature = "proxy")]
pub(crate) use self::server::{answer, open_stream};
