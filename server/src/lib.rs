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
//! their watches.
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
//!
//! # The files
//!
//! | file | contents | verification |
//! | --- | --- | --- |
//! | `kvwatch.redb` | every version of every key, the revision log, leases, and the number of the last commit | every page at startup; at each read, a checksum over the record, its key and its revision |
//! | `kvwatch.journal` | the commits since the last checkpoint of the data file | a checksum per frame; two marks, on separate pages, that name the latest commits |
//!
//! ## Commits and recovery
//!
//! A commit writes one frame and one mark, and syncs once. Zeros follow the frame, so that leftovers from an earlier pass
//! over the journal are never read as a frame. At startup, the server replays the frames that the data file lacks. An
//! interrupted recovery can be repeated.
//!
//! A checkpoint makes the data file durable and resets the journal. It happens when the journal is full. redb reuses
//! replaced pages only after a durable commit, so it also happens during and after a compaction, when redb has
//! written out an eighth of the file, after 768 commits, and after a snapshot or a copy has begun to read.
//!
//! An incomplete frame is either a torn write or later corruption. The marks tell the two apart, because only the last
//! commit can have been in progress. If acknowledged writes are missing, the server refuses to start. `--accept-loss`
//! overrides that: all earlier revisions become compacted and are never reused, so clients that saw more must list again.
//!
//! After a failed sync, Linux marks the cached pages as clean, and later syncs succeed without writing them. A recovery
//! that trusted the cache would treat those commits as durable and reset the journal. To prevent that, startup syncs both
//! files and drops their cached pages before reading them. Anything missing on disk then shows, and is still in the
//! journal, which is reset only after a successful sync of the data file in the same run.
//!
//! If ext4 had no space for new pages, it may refuse to read them until it is remounted. The server reports this and does
//! not start. macOS and some BSDs have no call that drops the cache. On those systems, reboot after a failed sync before
//! you restart the server.
//!
//! ## Upkeep
//!
//! The data file orders versions by key, so that the server needs no index in memory. In a large store, a scattered put
//! therefore copies a page, and so does the removal of the version that it replaced.
//!
//! After a compaction, the writer removes rows in key order, in 5 ms steps between the commits of writes. Under load the
//! steps get longer: each written version pays for removing two. If the disk is nearly full or a page is damaged, the
//! removal stalls and is retried. Only a physical compaction waits for it, and then fails with the reason.
//!
//! A defragmentation leaves compacted rows out of its copy. Meanwhile, large commits get a third of the writer's time,
//! so that the copy can catch up with them.
//!
//! ## Format versions
//!
//! Both files carry a format version: the data file in its state table, and the journal after each mark, with a separate
//! checksum. Files without a version are in format 1. The server refuses an unknown format before it writes anything. redb
//! writes to a file as soon as it opens it, so those writes stay in memory until the format is known. `scrub` never
//! flushes them.
//!
//! ## Failures
//!
//! | failure | result |
//! | --- | --- |
//! | an operation fails, or reads a corrupt record | its caller gets an error, and other operations continue |
//! | the disk is full | writes fail with etcd's no-space error. Reads continue, also after a restart, and writes succeed again once there is free space |
//! | any other I/O error | every caller gets a response, `Status` reports the cause, and the process exits with a non-zero status. The next start has every acknowledged write, even after a power failure. Writes that failed with the error may or may not be present |
//!
//! redb serves no reads after a failed write. The server therefore stops writing when the free space falls below the amount
//! that redb may buffer: the length of the data file, capped at 15 MiB, plus a 4 MiB margin. An operation that changes more
//! than that is written through, so the server rechecks the free space for each MiB, and again before a large commit grows
//! the journal. It refuses such an operation while there is still space for others.
//!
//! On a full disk, the server checks the free space every second and confirms it with a test write, because a quota may
//! not be visible. If it starts on a full disk, the pages that recovery changes stay in memory until there is free space.
//!
//! ## Large operations
//!
//! - A commit groups waiting writes until their effects take 16 MiB of memory. Until it is written, each change takes
//!   about 300 bytes and three copies of its key and value.
//! - If an operation deletes more than 64 MiB, watches get the remaining deletes without previous values.
//! - An expired lease with more than about 9,000 keys is revoked in parts, under several revisions, so that other writes
//!   can run in between. If the server stops midway, the lease comes back with its remaining keys, like
//!   any lease after a restart.
//! - A snapshot is a bbolt file, whose first page names its last. One scan in key order gives an upper bound for the page
//!   count, and the unused pages, about 3 %, become free pages. The server then reads the versions in batches sorted by
//!   key, and writes them in revision order. Keys from before the compaction take up to 64 MiB, and a batch the rest of
//!   128 MiB.
//!
//! The server's unit tests run redb and the journal on a simulated disk. They cover 500 corrupted stores, 200 power
//! failures that keep an arbitrary part of the unsynced data, a power failure at each access during recovery, 500 stores
//! that lose the pages of a failed sync and then power, an I/O error at each access while 64 clients write, and a disk that
//! other programs fill.
//!
//! # Decisions
//!
//! | choice | instead of | reason | `make bench-etcd W=` |
//! | --- | --- | --- | --- |
//! | a cache of encoded events | encoding for each watch | encoding an event costs far more than copying its bytes | `streams10` |
//! | a journal that is filled with zeros in advance | a durable redb commit per write | a commit becomes one sync of already allocated blocks | `latency` |
//! | puts go straight to their table | memtables, or an index of all keys in memory | each compaction forces memtables to merge, and an index grows with the store and slows the start | `--steady` |
//! | a cache of 24 MiB | a larger one | the system caches the file too, and changed pages cost free space and time at shutdown | `--steady` |
//! | the caller commits a lone small write | handing it to the writer thread | this saves a thread handoff | `latency` |
//! | one runtime thread per core (`--threads`) | a single thread | a single thread has lower latency for a lone event, but lower throughput in a fan-out | |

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
    AutoCompaction, HttpOptions, InvalidAddress, ListenAddress, LoginOptions, ServerOptions,
    UiOptions, UpkeepOptions,
};
pub use self::error::AnyError;
pub use self::store::scrub::{Scrubbed, scrub};
pub use self::store::{OpenError, Store, StoreOptions};
