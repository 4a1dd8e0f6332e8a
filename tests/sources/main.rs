//! One suite for every source of events: seeded random histories, judged by the same rules.
//!
//! 1. Each watcher gets what the promises say: see [`kvwatch_tests::checker`].
//! 2. At rest, every mirror and typed receiver equals the database.
//! 3. Resuming from any bookmark that was ever handed out gives the rest, a lag or a refusal. A source
//!    that has kept everything must give the rest.
//! 4. At rest, no thread is busy. No thread ever panics.
//!
//! Followed stores also go through [`outages`], and those with an age through [`freshness`]. To add a store, implement
//! [`store::Store`], [`outages::Followed`] or [`freshness::Proven`] in a file of its own, and add a test.
//!
//! | variable | effect |
//! | --- | --- |
//! | `HISTORIES` | the number of histories per source |
//! | `SEED` | the first seed. Without `HISTORIES`, only this history runs |
//! | `PARALLEL` | the number of histories of [`freshness`] that run at once |
//! | `PATIENCE` | the seconds after which a wait fails |
//!
//! A seed decides the operations and the options. It does not decide how threads are scheduled.

#[cfg(feature = "etcd")]
mod etcd;
mod files;
mod fjall;
#[cfg(feature = "etcd")]
mod freshness;
mod history;
#[cfg(feature = "etcd")]
mod http;
mod ledger;
mod logged;
mod options;
mod outages;
mod plain;
mod process;
mod redb;
mod replica;
mod runner;
mod sqlite;
mod store;
mod threads;
mod watch;

use history::History;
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
    run(History::<plain::Plain<false>>::run, 300, OF_PUBLISHERS);
}

#[test]
fn async_publisher() {
    run(History::<plain::Plain<true>>::run, 300, OF_PUBLISHERS);
}

#[test]
fn redb_alone() {
    run(History::<redb::Redb<false>>::run, 80, OF_DATABASES);
}

/// Only on Linux can two handles in one process share a file.
#[cfg(target_os = "linux")]
#[test]
fn redb_shared() {
    run(History::<redb::Redb<true>>::run, 80, OF_DATABASES);
}

#[test]
fn log_on_fjall() {
    run(History::<fjall::Fjall>::run, 40, OF_DATABASES);
}

type OnFjall<const MODE: u8> = History<logged::Logged<fjall::watched::Fjall, MODE>>;

#[test]
fn concurrent_writers_on_fjall() {
    run(OnFjall::<{ logged::WRITERS }>::run, 10, logged::OUTCOMES);
}

#[test]
fn raft_on_fjall() {
    run(OnFjall::<{ logged::RAFT }>::run, 10, logged::OUTCOMES);
}

#[test]
fn invalidations_on_fjall() {
    run(OnFjall::<{ logged::LAGS }>::run, 10, &["lagged"]);
}

#[test]
fn sqlite() {
    run(History::<sqlite::Sqlite>::run, 80, OF_DATABASES);
}

#[cfg(feature = "etcd")]
#[test]
fn etcd_source() {
    run(History::<etcd::Etcd>::run, 4, &["resumed"]);
}

#[cfg(feature = "etcd")]
#[test]
fn http_client() {
    run(History::<http::Http<false>>::run, 12, &["resumed"]);
}

#[cfg(feature = "etcd")]
#[test]
fn http_relay() {
    run(History::<http::Http<true>>::run, 8, &["resumed"]);
}

#[test]
fn outages_of_the_guides_source() {
    run(outages::run::<outages::file::File>, 4, &[]);
}

#[test]
fn outages_of_sqlite() {
    run(outages::run::<outages::sqlite::Sqlite<true>>, 4, &[]);
}

#[test]
fn outages_of_read_only_sqlite() {
    run(outages::run::<outages::sqlite::Sqlite<false>>, 4, &[]);
}

#[cfg(feature = "etcd")]
#[test]
fn outages_of_etcd() {
    run(outages::run::<etcd::Etcd>, 2, &["stale"]);
}

#[cfg(feature = "etcd")]
#[test]
fn outages_of_http() {
    run(outages::run::<outages::http::Http<0>>, 3, &["stale"]);
}

#[cfg(feature = "etcd")]
#[test]
fn outages_of_two_relays() {
    run(outages::run::<outages::http::Http<2>>, 3, &["stale"]);
}

#[cfg(feature = "etcd")]
#[test]
fn outages_of_postgres() {
    run(
        outages::run::<outages::postgres::Postgres<true>>,
        2,
        &["stale"],
    );
}

#[cfg(feature = "etcd")]
#[test]
fn outages_of_polled_postgres() {
    run(
        outages::run::<outages::postgres::Postgres<false>>,
        1,
        &["stale"],
    );
}
