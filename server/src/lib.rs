//! A single-node server for etcd's clients, on a redb file.
//!
//! To run it, start `kvwatch-server --data DIR`. `kvwatch-server --help` lists its options.
//!
//! To embed it in a program or a test, use this library:
//!
//! - [`ServerOptions::serve`] runs the whole server, or, with `upstream`, a watch proxy in front of an etcd
//!   cluster.
//! - [`Store`] is the store alone, for the services of [`kvwatch_etcd`]. It keeps every version of every key
//!   until it is compacted, and leases.
//!
//! A write is answered once it is on disk. After a crash, every answered write is there, and clients resume
//! their watches. [`serve`] and [`Args`] are the older forms of [`ServerOptions`].
//!
//! # The path of a put
//!
//! ```text
//!   net/connection             accepts the client, with TLS if the address has it
//!   net/http/gate              checks the origin, the host and the kind of the request
//!   kvwatch_etcd               decodes it, checks limits and permissions, and makes an operation of it
//!   store/writer/queue         gathers the operations that wait, for one commit
//!   store/writer/transaction   gives the put its revision, and writes its rows to store/tables
//!   store/journal              appends the commit and syncs it: the put is now durable
//!   store/writer               shows it to readers, publishes it to watchers, and responds
//!   store/writer/checkpoint    later syncs the data file, so that the journal can start over
//! ```
//!
//! Each module imports only from the lines below it:
//!
//! ```text
//!   cli                the program and its commands
//!   serve              puts a server or a proxy together
//!   ui, metrics        the live page, and /metrics
//!   net                sockets, TLS and HTTP
//!   auth               users, certificates and JWTs
//!   config             options, from flags, variables and files
//!   snapshot           backup, check and restore
//!   store              the data
//!   bolt               the file format of etcd's snapshots
//!   error, progress    errors, and the progress of long commands
//! ```

#![forbid(unsafe_code)]

mod auth;
mod bolt;
mod cli;
mod config;
mod error;
mod metrics;
mod net;
mod progress;
mod serve;
mod snapshot;
mod store;
mod ui;

pub use self::cli::main;
pub use self::config::{
    Args, AutoCompaction, HttpOptions, InvalidAddress, ListenAddress, LoginOptions, ServerOptions,
    UiOptions, UpkeepOptions,
};
pub use self::error::AnyError;
pub use self::serve::serve;
pub use self::store::scrub::{Scrubbed, scrub};
pub use self::store::{OpenError, Store, StoreOptions};
