//! One suite for every source of events: seeded random histories, judged by the same rules.
//!
//! 1. Each watcher gets what the promises say: see [`kvwatch_tests::checker`].
//! 2. At rest, every mirror and typed receiver equals the database.
//! 3. Resuming from any bookmark that was ever handed out gives the rest, a lag or a refusal. A source
//!    that has kept everything must give the rest.
//! 4. At rest, no thread is busy. No thread ever panics.
//!
//! To add a source, implement [`source::Source`] in a file of its own, and add a test below.
//!
//! | variable | effect |
//! | --- | --- |
//! | `HISTORIES` | the number of histories per source |
//! | `SEED` | the first seed. Without `HISTORIES`, only this history runs |
//! | `PATIENCE` | the seconds after which a wait fails |
//!
//! A seed decides the operations and the options. It does not decide how threads are scheduled.

#[cfg(feature = "etcd")]
mod etcd;
mod files;
mod fjall;
mod history;
#[cfg(feature = "etcd")]
mod http;
mod ledger;
mod options;
mod plain;
mod process;
mod redb;
mod replica;
mod runner;
mod source;
mod sqlite;
mod threads;
mod watch;

use runner::run;

const OF_PUBLISHERS: &[&str] = &[
    "resumed",
    "lagged",
    "healed",
    "compacted",
    "other epoch",
    "rolled back",
];
const OF_DATABASES: &[&str] = &["resumed", "compacted", "other epoch"];

#[test]
fn blocking_publisher() {
    run::<plain::Plain<false>>(300, OF_PUBLISHERS);
}

#[test]
fn async_publisher() {
    run::<plain::Plain<true>>(300, OF_PUBLISHERS);
}

#[test]
fn redb_alone() {
    run::<redb::Redb<false>>(80, OF_DATABASES);
}

/// Only on Linux can two handles in one process share a file.
#[cfg(target_os = "linux")]
#[test]
fn redb_shared() {
    run::<redb::Redb<true>>(80, OF_DATABASES);
}

#[test]
fn log_on_fjall() {
    run::<fjall::Fjall>(40, OF_DATABASES);
}

#[test]
fn sqlite() {
    run::<sqlite::Sqlite>(80, OF_DATABASES);
}

#[cfg(feature = "etcd")]
#[test]
fn etcd_source() {
    run::<etcd::Etcd>(4, &["resumed"]);
}

/// The tests over HTTP share the link that fails with those of etcd.
#[cfg(feature = "etcd")]
#[test]
fn http_client() {
    run::<http::Http<false>>(12, &["resumed"]);
}

#[cfg(feature = "etcd")]
#[test]
fn http_relay() {
    run::<http::Http<true>>(8, &["resumed"]);
}
