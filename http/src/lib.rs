//! Any [`kvwatch`] hub over HTTP, for browsers, scripts and other Rust processes.
//!
//! | feature | start with | gives |
//! | --- | --- | --- |
//! | `server` | `Feed` | a read-only axum router that sends the state and then every change, as server-sent events |
//! | `client` | `HttpSource` | a local [`Hub`](kvwatch::Hub) that follows such a router, across its restarts |
//!
//! [The reference](https://github.com/kvwatch/kvwatch/blob/main/docs/browser/reference/http.md) specifies the protocol and the limits.

#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(feature = "server")]
#[doc(hidden)]
pub mod admission;
#[cfg(feature = "client")]
mod client;
#[cfg(feature = "page")]
#[doc(hidden)]
pub mod page;
#[cfg(any(feature = "client", feature = "server"))]
mod protocol;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "page")]
#[doc(hidden)]
pub mod systemd;
#[cfg(any(feature = "client", feature = "page"))]
#[doc(hidden)]
pub mod text_file;
#[cfg(feature = "client")]
#[doc(hidden)]
pub mod trust;

#[cfg(feature = "server")]
#[doc(inline)]
pub use admission::raise_open_file_limit;
#[cfg(feature = "client")]
pub use client::{Client, ClientError, HttpSource, StateReader};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use server::{Database, Quota, terms};
#[cfg(feature = "server")]
pub use server::{Feed, Grant, Listener};
