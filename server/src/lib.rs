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

#![forbid(unsafe_code)]

mod args;
mod backup;
mod bolt;
mod checkpoint;
mod clean;
mod commands;
mod config;
mod connection;
mod counts;
mod defragment;
mod disk;
mod durations;
mod error;
#[cfg(test)]
mod faults;
mod figures;
mod files;
mod flags;
mod format;
mod hash;
mod http;
mod journal;
mod known_format;
mod listen_address;
mod listener;
mod log;
mod login;
mod open_error;
mod options;
mod own_certificate;
mod program;
mod progress;
mod proxy;
mod queue;
mod recovery;
mod remedy;
mod replay;
mod restore;
mod row;
mod scrub;
mod serve;
mod services;
mod snapshot;
mod socket_file;
mod sockets;
mod space;
mod staged;
mod store;
mod tables;
mod text_file;
mod transaction;
mod ui;
mod unknown_method;
mod untouched;
mod upkeep;
mod used;
mod users;
mod writer;
mod writer_state;
mod writes;

pub use self::args::{Args, ServerOptions};
pub use self::error::AnyError;
pub use self::flags::{AutoCompaction, HttpOptions, LoginOptions, UiOptions, UpkeepOptions};
pub use self::listen_address::{InvalidAddress, ListenAddress};
pub use self::open_error::OpenError;
pub use self::options::StoreOptions;
pub use self::program::main;
pub use self::scrub::{Scrubbed, scrub};
pub use self::serve::serve;
pub use self::store::Store;
